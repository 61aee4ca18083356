//! How many more VMs like a given one fit into the storage pools.

use dunlin_model::Name;
use dunlin_model::advice::PoolFit;
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::VmSpec;
use dunlin_state::State;

/// All storage pools in which such a VM has a disk. A pool that does not exist is left out: it counts as missing on every
/// host. So is the storage of a host, which counts as room of that host.
pub(super) fn fits(state: &State, spec: &VmSpec) -> Vec<PoolFit> {
    let needs = state.taken_of_pools(spec).into_iter().filter(|(pool, _)| !is_local(pool));
    let fit = |(pool, need_mib): (Name, u64)| {
        let left_mib = state.left_of_pool(state.pool_named(&pool)?);
        Some(PoolFit { pool, fits: left_mib / need_mib, need_mib, left_mib })
    };
    needs.filter_map(fit).collect()
}

#[cfg(test)]
mod tests {
    use dunlin_model::capabilities::{HostCapabilities, HostPool};
    use dunlin_model::cluster::BalanceMode;
    use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
    use dunlin_model::vm::{Disk, DiskSource, Vm, VmStatus};
    use dunlin_model::{Generation, Labels, Metadata, PoolId, Revision, Timestamp, VmId};
    use dunlin_state::command::ObjectWrite;
    use dunlin_state::{Command, Write};
    use uuid::Uuid;

    use super::*;
    use crate::advise::{FleetView, capacity};
    use crate::balance_tests::{Fleet, host};

    const SHARE: Uuid = Uuid::from_u128(7);

    fn card<Id>(called: &str, uid: Id) -> Metadata<Id> {
        let (labels, generation, revision) = (Labels::new(), Generation(0), Revision(0));
        Metadata { name: called.parse().unwrap(), uid, labels, generation, revision, created: Timestamp(0) }
    }

    /// A fleet with a pool of 1000 MiB, of which half is free, on two of its hosts.
    fn fleet(overcommit_percent: Option<u32>) -> Fleet {
        let mut fleet = Fleet::new(BalanceMode::Off);
        let spec = PoolSpec { path: "/srv/vms".to_owned(), overcommit_percent, ..PoolSpec::default() };
        let metadata = card("share", PoolId(Uuid::nil()));
        let pool = Pool { metadata, spec, status: PoolStatus::default() };
        fleet.write(Write::Object(ObjectWrite::Create { uid: SHARE, object: Box::new(pool.into()) }));
        for number in 1..3 {
            let seen = HostPool {
                promised_mib: 0,
                uid: PoolId(SHARE),
                prepared_by: Some(host(1)),
                total_mib: 1_000,
                free_mib: 500,
                problem: String::new(),
                discarded: Default::default(),
                lock: None,
                luns: Vec::new(),
                damage_met: None,
                backups_version: String::new(),
                leftovers: None,
                warnings: Vec::new(),
                has_barrier: false,
                is_server: false,
            };
            let known = HostCapabilities::clone(&fleet.state.host(host(number)).unwrap().status.capabilities);
            let capabilities = HostCapabilities { pools: [("share".parse().unwrap(), seen)].into(), ..known };
            fleet.ok(&Command::SetCapabilities { host: host(number), session: 1, capabilities });
        }
        fleet
    }

    /// No more VMs fit than their pool can take, however much room the hosts have: up to the pool's limit or, without one, to what is free.
    #[test]
    fn storage_limits_what_fits() {
        let check = |overcommit_percent: Option<u32>, size_mib: u64, expected: u64| {
            let fleet = fleet(overcommit_percent);
            let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(size_mib));
            let disk = Disk { pool: Some("share".parse().unwrap()), ..disk };
            let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
            let flavour = Vm {
                metadata: card("one", VmId(Uuid::nil())),
                spec: spec.into(),
                status: VmStatus::default(),
            };
            let view = FleetView {
                state: &fleet.state,
                observed: &fleet.observed,
                now: Timestamp(fleet.now),
                kept: None,
            };
            let told = capacity(&view, &flavour, 0);
            assert_eq!(told.fits, expected, "{told:?}");
            let mut limits: Vec<&str> = told.hosts.iter().map(|host| host.limit.as_str()).collect();
            limits.sort_unstable();
            assert_eq!(limits, ["DiskSpace", "DiskSpace", "StorageMissing"], "{told:?}");
        };
        check(None, 200, 2);
        check(Some(100), 200, 5);
        check(Some(100), 1_001, 0);
    }
}
