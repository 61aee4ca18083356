//! Checks the pool from this host. What needs the lock is done in the background, so that a wait for it does not count as an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;
use tokio::sync::Notify;
use uuid::Uuid;

use super::documents::{self, DOCUMENTS};
use super::group::Group;
use super::layout::Layout;
use super::lock::locked;
use super::lun::Lun;
use super::state::{San, State};
use super::{fencing, names, prepare, stale_guests};
use crate::pool_kinds::directory::removals::Removals;
use crate::pool_kinds::{HostView, LOOK_INTERVAL, PoolVerbs, away};

/// By default iSCSI notices a dead path within 10 s, and multipath gives up on it 5 s later.
const FAILOVER_TIME: Duration = Duration::from_secs(20);
/// A draft that nothing has had open for so long was left by an agent that was killed.
const DRAFT_IDLE_MAX: Duration = Duration::from_secs(3_600);
/// A LUN with so much room behind its last extent has grown. Less may be LVM's rounding.
const GROWTH_BYTES_MIN: u64 = 16 << 20;

/// Notified when this host's report about a pool is outdated.
pub(super) static OUTDATED: Notify = Notify::const_new();

#[async_trait]
impl PoolVerbs for San {
    fn address(&self, _: &PoolOrder) -> String {
        format!("LUN {}", self.0.group.wwid)
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    fn failover_time(&self) -> Duration {
        FAILOVER_TIME
    }

    async fn look(&self, _: HostView<'_>, order: &PoolOrder) -> HostPool {
        let own = order.clone();
        let checked = self.blocking(move |state| check(state, &own)).await;
        checked.unwrap_or_else(|error| away(order, format!("{}: {error}", self.address(order))))
    }

    /// `look` has started the removal.
    async fn purge(&self, order: &PoolOrder, _: &mut Removals) -> BTreeSet<Uuid> {
        if order.discard.is_empty() {
            return BTreeSet::new();
        }
        let owners = self.blocking(|state| owners(&state.group, &state.group.layout()?)).await;
        owners.map(|left| &order.discard - &left).unwrap_or_default()
    }
}

#[derive(Debug)]
enum Job {
    Prepare,
    /// Gets this host a slot for its lease.
    Join,
    /// Removes what belongs to deleted VMs and volumes.
    Purge,
    RemoveDraft(String),
    /// Takes in the new room of a LUN that has grown.
    Resize,
}

fn check(state: &Arc<State>, order: &PoolOrder) -> io::Result<HostPool> {
    let group = &state.group;
    let (lun, layout) = (group.lun()?, group.refresh()?);
    let not_yet = |job| start(state, job).map(|()| HostPool::new(order.uid));
    if stale_guests::is_taken(&layout, order) {
        stale_guests::cut_off(group, order)?;
    }
    if layout.tags.get("pool") != Some(order.uid) {
        if !locked(&state.upkeep).is_running {
            prepare::claim(&lun, &layout, order)?;
        }
        return not_yet(order.prepare.then_some(Job::Prepare));
    }
    let leases = fencing::leases(group, &layout)?;
    group.activate(&layout, DOCUMENTS)?;
    let has_joined = leases.has_slot(group.identity()?.host)?;
    if !has_joined && stale_guests::is_retaken(&layout, order) {
        stale_guests::cut_off(group, order)?;
    }
    if layout.has_reservations() && !state.registration.renew(group, &leases)? {
        return not_yet(None);
    }
    if !has_joined {
        return not_yet(Some(Job::Join));
    }
    if let Err(error) =
        group.open_disks().and_then(|open| if open.is_empty() { Ok(()) } else { leases.show_activity() })
    {
        tracing::warn!(wwid = group.wwid, %error, "could not mark a LUN as in use");
    }
    let mut warnings = warnings(&lun, &layout)?;
    let job = next_job(state, order, &lun, &layout)?;
    warnings.extend(start(state, job).err().map(|error| format!("cannot update the volume group: {error}")));
    Ok(HostPool {
        prepared_by: layout.tags.get("host"),
        total_mib: layout.total_bytes >> 20,
        free_mib: layout.free_bytes >> 20,
        has_barrier: layout.has_reservations(),
        warnings,
        ..HostPool::new(order.uid)
    })
}

fn warnings(lun: &Lun, layout: &Layout) -> io::Result<Vec<String>> {
    let (paths, mut warnings) = (lun.paths()?, Vec::new());
    match (paths.active.len(), paths.failed.len()) {
        (1, 0) => warnings.push("a host has only one path to the LUN".to_owned()),
        (_, 0) if !layout.has_reservations() => warnings.push(
            "SCSI reservations failed or had only one path when the pool was created, so HA needs a watchdog or a BMC".to_owned(),
        ),
        (_, 0) => {}
        (active, failed) => {
            warnings.push(format!("a host has lost {failed} of its {} paths to the LUN", active + failed));
        }
    }
    if lun.size_bytes() < layout.end_bytes() {
        warnings.push("the LUN has grown, but a host still sees its old size".to_owned());
    }
    Ok(warnings)
}

fn next_job(state: &State, order: &PoolOrder, lun: &Lun, layout: &Layout) -> io::Result<Option<Job>> {
    if lun.size_bytes() >= layout.end_bytes() + GROWTH_BYTES_MIN {
        return Ok(Some(Job::Resize));
    }
    if !order.discard.is_empty() && !owners(&state.group, layout)?.is_disjoint(&order.discard) {
        return Ok(Some(Job::Purge));
    }
    Ok(idle_draft(state, layout)?.map(Job::RemoveDraft))
}

/// The VMs and volumes that have disks or documents in the pool.
fn owners(group: &Group, layout: &Layout) -> io::Result<BTreeSet<Uuid>> {
    let host = group.identity()?.host;
    let removable = layout.volumes.keys().filter(|name| names::may_remove(host, name));
    Ok(removable.filter_map(|name| names::owner(name)).chain(documents::owners(group)?).collect())
}

fn idle_draft(state: &State, layout: &Layout) -> io::Result<Option<String>> {
    let (host, mut drafts) = (state.group.identity()?.host, BTreeMap::new());
    for name in layout.volumes.keys().filter(|name| names::is_draft(name) && names::may_remove(host, name)) {
        let is_open = state.group.is_open(name).unwrap_or(true);
        let used = locked(&state.upkeep).drafts.get(name).copied().filter(|_| !is_open);
        drafts.insert(name.clone(), used.unwrap_or_else(Instant::now));
    }
    let idle = drafts.iter().find(|(_, used)| used.elapsed() > DRAFT_IDLE_MAX).map(|(name, _)| name.clone());
    locked(&state.upkeep).drafts = drafts;
    Ok(idle)
}

/// Starts the job, unless one is running. Returns the error of the last try.
fn start(state: &Arc<State>, job: Option<Job>) -> io::Result<()> {
    let mut upkeep = locked(&state.upkeep);
    match job {
        None => upkeep.error = None,
        Some(_) if upkeep.is_running => {}
        Some(job) => {
            let state = Arc::clone(state);
            std::thread::Builder::new().spawn(move || {
                let error = run(&state, &job).err().map(|error| error.to_string());
                let mut upkeep = locked(&state.upkeep);
                match &error {
                    Some(error) => tracing::warn!(?job, error, "could not change the volume group of a pool"),
                    None => OUTDATED.notify_waiters(),
                }
                (upkeep.is_running, upkeep.error) = (false, error);
            })?;
            upkeep.is_running = true;
        }
    }
    upkeep.error.clone().map_or(Ok(()), |error| Err(io::Error::other(error)))
}

fn run(state: &State, job: &Job) -> io::Result<()> {
    let (group, host) = (&state.group, state.group.identity()?.host);
    let mut editor = if matches!(job, Job::Prepare) { group.edit_unprepared() } else { group.edit() }?;
    // Read under the lock: during the wait, another host may have prepared the pool, or a deleted VM may have been restored.
    let Some(order) = locked(&state.order).clone() else { return Ok(()) };
    match job {
        Job::Prepare => prepare::prepare(&mut editor, &order),
        Job::Join => fencing::leases(group, &editor.layout)?.add_slot(&editor, host),
        Job::RemoveDraft(name) => editor.remove(name),
        Job::Resize => editor.lvm(&["pvresize", &group.lun()?.device()]),
        Job::Purge => {
            documents::remove(&editor, |owner, _| order.discard.contains(&owner))?;
            let is_deleted =
                |name: &str| names::owner(name).is_some_and(|owner| order.discard.contains(&owner));
            editor.remove_all(|name| is_deleted(name) && names::may_remove(host, name))
        }
    }
}
