//! What the other changes of a pool have to respect of its [ownership](crate::pool_ownership).

use dunlin_model::event::EventLevel;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::pool::{FOLLOWED, Pool};
use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Invalid, Level};

use crate::draft::Draft;
use crate::{Lookup, Rejected, State};

/// Most VMs that the warning about a renamed pool names. Each has an event of its own too.
const NAMED_MAX: usize = 20;

/// Refuses an update that would change whose storage the pool is.
pub(super) fn refuse_change(stored: &Pool, pool: &Pool) -> Result<(), Rejected> {
    let way = match (stored.spec.follow, pool.spec.follow) {
        (true, false) => "`dunlin pool adopt`",
        (false, true) => "`dunlin pool forget`, and then a new pool",
        _ => return Ok(()),
    };
    Err(Invalid::new("spec.follow", "cannot be changed", way).into())
}

/// Does the update give a prepared pool another name in Ceph? Hosts use that only if they find the pool's marker there.
pub(super) fn is_renamed(state: &State, stored: &Pool, pool: &Pool) -> bool {
    let both = stored.spec.ceph.as_ref().zip(pool.spec.ceph.as_ref());
    state.level() >= Level::RENAMED_POOLS
        && stored.status.prepared_by.is_some()
        && both.is_some_and(|(old, new)| old.namespace == new.namespace)
}

/// Names the guests that have logged in to Ceph before their pool was renamed there. Ceph checks requests against the caps of that time.
pub(super) fn warn_of_rename(draft: &mut Draft, before: &Pool, pool: &Pool) {
    let Some((old, new)) = before.spec.ceph.as_ref().zip(pool.spec.ceph.as_ref()) else { return };
    if old.pool == new.pool || !is_renamed(draft.state, before, pool) {
        return;
    }
    let in_pool = draft.state.lookup::<Vm>(Lookup::InPool(pool.metadata.name.clone()));
    let running: Vec<Vm> = in_pool.filter(|vm| vm.status.host.is_some()).cloned().collect();
    let advice = format!(
        "unless the caps named pool {} at their start, stop and start them, since their disks hang",
        new.pool
    );
    for vm in &running {
        let message =
            format!("its pool {} was renamed in Ceph under running VMs: {advice}", pool.metadata.name);
        draft.event(EventLevel::Warning, "PoolRenamed", vm, message);
    }
    let names: Vec<_> = running.iter().take(NAMED_MAX).map(|vm| vm.metadata.name.as_str()).collect();
    let more = if running.len() > NAMED_MAX { " and more, which have the event PoolRenamed" } else { "" };
    if !names.is_empty() {
        draft.warn(format!("VMs ran during the rename ({}{more}): {advice}", names.join(", ")));
    }
}

/// Is the marker that this host reports one that it saw before the pool was adopted again?
pub(super) fn is_outdated(pool: &Pool, host: &Host, prepared_by: HostId) -> bool {
    pool.status.readopting && (prepared_by == FOLLOWED || host.status.phase != HostPhase::Up)
}

/// Adds to a refused deletion how the backups in the pool can stay.
pub(super) fn with_way_out(state: &State, pool: &Pool, refusal: Rejected) -> Rejected {
    let name = &pool.metadata.name;
    if state.level() < Level::POOL_OWNERSHIP || state.backups().all(|backup| backup.spec.pool != *name) {
        return refusal;
    }
    let message =
        format!("{}; `dunlin pool forget {name}` leaves its contents in the storage", refusal.message);
    Rejected { message, ..refusal }
}
