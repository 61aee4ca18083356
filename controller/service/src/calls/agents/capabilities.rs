//! Which changes of a host's capabilities are worth a commit.

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::local_pool::local_pool;

/// Below so much free space, MiB, every reported step counts: `doctor` is about to warn.
const LOW_SPACE_MIB: u64 = 16 << 10;

/// Not `disk_free_mib` alone, which changes with each GiB that guests write. Decisions use the free space of the pool `local`, which hosts
/// report in 64 steps, and the finer figure is stored together with those.
pub(super) fn is_worth_storing(stored: &HostCapabilities, reported: &HostCapabilities) -> bool {
    let has_steps = reported.pools.get(&local_pool()).is_some_and(|local| local.total_mib > 0);
    let is_ample = has_steps && stored.disk_free_mib.min(reported.disk_free_mib) >= LOW_SPACE_MIB;
    stored != reported
        && !(is_ample
            && *stored == HostCapabilities { disk_free_mib: stored.disk_free_mib, ..reported.clone() })
}

#[cfg(test)]
mod tests {
    use dunlin_model::PoolId;
    use dunlin_model::capabilities::HostPool;

    use super::*;

    #[test]
    fn guests_that_write_cost_a_commit_only_for_each_step_of_the_pool() {
        let host = |disk_free_gib: u64, pool_free_gib: u64| {
            let (total_mib, free_mib) = (6_400 << 10, pool_free_gib << 10);
            let local = HostPool { total_mib, free_mib, ..HostPool::new(PoolId(uuid::Uuid::nil())) };
            let (disk_free_mib, pools) = (disk_free_gib << 10, [(local_pool(), local)].into());
            HostCapabilities { disk_free_mib, pools, ..HostCapabilities::default() }
        };
        assert!(!is_worth_storing(&host(599, 500), &host(501, 500)));
        assert!(is_worth_storing(&host(599, 500), &host(499, 400)));
        assert!(is_worth_storing(&host(16, 0), &host(15, 0)));
        assert!(is_worth_storing(&host(599, 500), &HostCapabilities { cpus: 8, ..host(598, 500) }));
    }
}
