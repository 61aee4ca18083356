//! What clusters that share a pool of backups tell each other there. Each writes a record of its own, and reads those of the others.
//!
//! A VM belongs to the site that has held it at the highest epoch, or else to the owner of the pool. Another site gets it in three steps:
//!
//! ```text
//!  it requests the next epoch --> the holder stops the VM and responds --> it takes the epoch, and starts the VM
//!                             \-> forced: no response for some seconds -/
//! ```

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup_plan::BackupPlan;
use crate::network::{NetworkSpec, SecurityGroupSpec};
use crate::project::ProjectSpec;
use crate::{BackupId, ClusterId, Labels, Name, Shared, TaskId, Timestamp, VmId};

/// The record of one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub name: Name,
    /// Rises with every change.
    pub sequence: u64,
    /// How far its clock is ahead of that of the storage, s.
    pub ahead_s: i64,
    /// The VMs that have changed sites, or were to.
    pub claims: BTreeMap<VmId, Claim>,
    /// What another site needs to run its VMs. Only the owner of the pool has this.
    pub inventory: Option<Shared<Inventory>>,
}

/// The VMs that a cluster backs up to the pool, and what they refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The name and the labels of each VM.
    pub vms: BTreeMap<VmId, (Name, Labels)>,
    /// Their projects.
    pub projects: BTreeMap<Name, ProjectSpec>,
    /// Their overlay networks.
    pub networks: BTreeMap<Name, NetworkSpec>,
    /// Their security groups.
    pub groups: BTreeMap<Name, SecurityGroupSpec>,
    /// The schedules of the pool.
    pub schedules: BTreeMap<Name, BackupPlan>,
}

/// What one site says of one VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    /// The last epoch that it has taken. 0: none.
    pub held: u64,
    /// The task that has taken it.
    pub taken_by: Option<TaskId>,
    /// The last epoch that it has requested. None is requested twice.
    pub requested: u64,
    /// That request, while it stands.
    pub request: Option<Request>,
    /// What it has done about the request of another site.
    pub response: Option<Response>,
}

/// A request for a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The task that has made it. It is withdrawn when that ends.
    pub task: TaskId,
    /// The VM is taken even without a response.
    pub is_forced: bool,
    /// When it was first read back from the pool, by the clock of its own site.
    pub stored: Option<Timestamp>,
}

/// The response of the site that has a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The epoch of the request.
    pub epoch: u64,
    /// When the request was read, by the clock of this site.
    pub since: Timestamp,
    /// The VM was to run until then. It is started again if the request is withdrawn.
    pub was_on: bool,
    /// None: the VM is being stopped, or backed up.
    pub outcome: Option<Handover>,
}

/// How a site has given a VM up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handover {
    /// It is off, and this backup has all its data.
    BackedUp(BackupId),
    /// It is off.
    Stopped,
    /// It cannot be handed over without loss, for this reason.
    Refused(String),
}

/// What a host does about the records in a pool, besides reading them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteOrder {
    /// The record that this host is to write. None: another host does that.
    pub record: Option<Shared<SiteRecord>>,
}

/// What a host has read of the records in a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SitesSeen {
    /// The sequence number of each other cluster's record. None: this agent has never been able to read them.
    pub sequences: Option<BTreeMap<ClusterId, u64>>,
    /// All records, from the host that writes this cluster's. It reads them after it has written that.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    pub records: Vec<Shared<SiteRecord>>,
    /// How far the clock of that host is ahead of that of the storage, s.
    pub ahead_s: i64,
    /// Why the last attempt to read or write has failed. Empty: it has not.
    pub problem: String,
}

impl SiteRecord {
    /// May this record replace `stored` in the pool? One from a cluster that was restored may know less.
    #[must_use]
    pub fn supersedes(&self, stored: &Self) -> bool {
        let knows = |(vm, claim): (&VmId, &Claim)| {
            self.claims.get(vm).is_some_and(|own| own.held >= claim.held && own.requested >= claim.requested)
        };
        self.sequence > stored.sequence && stored.claims.iter().all(knows)
    }
}
