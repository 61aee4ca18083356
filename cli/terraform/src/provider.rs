//! The provider's work in a cluster. Terraform starts one process for a plan, and another for its apply.

mod apply;
mod check;
mod connect;
mod floating;
mod groups;
mod parts;
mod read;
mod replacement;
mod requests;
mod restored;
mod rollback;
mod settle;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::Surroundings;
use dunlin_model::{Kind, Name, Object, VolumeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::connect::Cluster;
use self::settle::Waiter;
use crate::catalog::Resource;
use crate::journal::Journal;
use crate::pending::Pending;
use crate::timeouts::Timeouts;

/// What the provider takes from environment variables.
#[derive(Debug)]
pub struct Environment {
    /// The defaults of the command line.
    pub surroundings: Surroundings,
    pub project: Option<Name>,
    /// Terraform's data directory.
    pub data_dir: PathBuf,
    /// The workspace, if that is not the one selected in the data directory.
    pub workspace: Option<String>,
    /// Whether Terraform will connect with TLS.
    pub uses_tls: bool,
}

#[derive(Debug)]
pub(crate) struct Provider {
    environment: Environment,
    /// Empty while the provider's settings depend on values that are known only after apply.
    cluster: OnceLock<Cluster>,
    journal: Journal,
    seen: Mutex<Seen>,
    /// The user has interrupted Terraform.
    pub(crate) interrupted: CancellationToken,
}

/// What this process knows of other resources. Terraform plans a resource after those that it refers to.
#[derive(Debug, Default)]
struct Seen {
    /// The objects in the state.
    uids: BTreeSet<Uuid>,
    /// The same by their names.
    named: BTreeMap<(Kind, String), BTreeSet<Uuid>>,
    /// Those of them that the plan deletes, or whose names it gives to new objects.
    ending: BTreeSet<String>,
    /// The journal's entries for the objects that this process has created.
    created: Vec<Uuid>,
    /// The paths of the objects in the configuration.
    paths: BTreeSet<(Kind, String)>,
    /// Those that a dry run has found free. Terraform plans each resource again just before it applies it.
    free: BTreeSet<(Kind, String)>,
    pending: Pending,
    /// The labels and specs of the VMs whose placement was checked.
    placed: BTreeSet<String>,
    /// Project and name of the volumes in whose place VMs have restored copies.
    outdated: Vec<[Value; 2]>,
    /// The attachments and schedules that this process has created, each with its parent.
    new_parts: BTreeSet<(String, String)>,
    /// The objects that were planned with their prior state, as a tainted one is not.
    planned: BTreeSet<Uuid>,
    /// The floating addresses that new VMs, given by their paths, have taken from others.
    taken: BTreeMap<String, Vec<(Object, Ipv4Addr)>>,
    /// Name and document of the disks that were detached from each VM.
    detached: BTreeMap<Uuid, Vec<(String, Value)>>,
    /// The security groups in which deleted rules were left in force.
    with_left_rules: BTreeSet<Uuid>,
    /// A queue for the parts of each parent.
    turns: BTreeMap<String, Arc<Semaphore>>,
}

/// What Terraform stores for a resource without showing it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Private {
    /// The object as the cluster last showed it.
    baseline: Value,
    /// The values for what the configuration does not set: those of the template when the VM was made.
    base: Value,
    /// The [`digest`] of the configuration that was last applied.
    applied: String,
    /// The uid of the cluster that has the object.
    cluster: Option<Uuid>,
    /// See [`dunlin_model::volume::Volume::first_uid`]. None: it is the uid in the state.
    first_uid: Option<VolumeId>,
    is_imported: bool,
    /// For an attachment: a restore has put a copy in the place of its volume.
    is_restored: bool,
    /// For a rule: the plan replaces its group, or the one that it names. Unlike the journal, this is a part of a saved plan.
    is_group_replaced: bool,
    /// The run of Terraform that has planned the change.
    planned_by: Option<String>,
    journal_entry: Option<Uuid>,
}

/// One resource during one call. Terraform gets its state back even if the call fails.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) resource: &'static Resource,
    pub(crate) state: Value,
    pub(crate) private: Private,
    /// Summary and detail of each.
    pub(crate) warnings: Vec<(&'static str, String)>,
}

impl Provider {
    pub(crate) fn new(environment: Environment) -> Self {
        let journal = Journal::new(&environment.data_dir, environment.workspace.clone());
        let seen = Seen { pending: Pending::open(&environment.data_dir), ..Seen::default() };
        Self {
            environment,
            cluster: OnceLock::new(),
            journal,
            seen: Mutex::new(seen),
            interrupted: CancellationToken::new(),
        }
    }

    /// Notes that the state has this object.
    pub(crate) fn note_stored(&self, Instance { resource, state, .. }: &Instance) {
        let (mut seen, uid) = (self.seen(), uid_of(state));
        seen.uids.extend(uid);
        seen.named.entry((resource.kind, text(&state["name"]).to_owned())).or_default().extend(uid);
    }

    /// Terraform has ended the provider in good order, so it has got every response.
    pub(crate) fn finish(&self) {
        // After a second interrupt it may exit without saving its state.
        if !self.interrupted.is_cancelled() {
            self.seen().created.drain(..).for_each(|id| self.journal.remove(id));
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cluster(&self) -> Result<&Cluster, Failure> {
        self.cluster.get().ok_or_else(|| {
            Failure::Local("the provider's settings are not known before the apply".to_owned())
        })
    }

    fn waiter(&self, prior: &Value, planned: &Value) -> Result<Waiter<'_>, Failure> {
        let cluster = self.cluster()?;
        Ok(Waiter { fleet: &cluster.session.fleet, timeouts: Timeouts::of(prior, planned, cluster.timeout)? })
    }

    async fn or_interrupt<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let result = self.interrupted.run_until_cancelled(Box::pin(work)).await;
        result.unwrap_or_else(|| Err(Failure::Wait("interrupted".to_owned())))
    }

    fn journal_id(&self, resource: &Resource, planned: &Value) -> Uuid {
        let target = self.cluster.get().map_or("", |cluster| &cluster.target);
        self.journal.id(&format!("{target} {} {planned}", resource.kind))
    }

    /// Drops what an earlier plan has noted about a stored object.
    fn forget_plan(&self, state: &Value) {
        if let Some(uid) = uid_of(state) {
            self.journal.remove(uid);
        }
    }

    /// Drops the journal's entry for a resource that has reached the state.
    fn confirm(&self, instance: &mut Instance) {
        if let Some(id) = instance.private.journal_entry.take() {
            self.journal.remove(id);
        }
    }
}

fn digest(config: &Value) -> String {
    dunlin_pki::Sha256::hex(config.to_string().as_bytes())
}

fn uid_of(state: &Value) -> Option<Uuid> {
    text(&state["uid"]).parse().ok()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
