//! What the other changes of a pool have to respect of its [ownership](crate::pool_ownership).

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::pool::{FOLLOWED, Pool};
use dunlin_model::{HostId, Invalid, Level};

use crate::{Rejected, State};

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
