//! The steps by which VMs leave a host that has lost their storage.
//!
//! ```text
//!  lost for long enough, and room elsewhere --> Evict
//!                                          `--> on a SAN: Preempt --> a witness bars the host --> Preempted
//! ```

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::ha::lease::{BarRequest, WitnessRequest};
use dunlin_model::host::Host;
use dunlin_model::{HostId, Name, Timestamp, VmId};
use dunlin_state::command::Eviction;
use dunlin_state::{HaChange, State};

use super::barring::Barring;
use super::{Action, Monitor};

/// The evictions from one host that need a preemption, and the pools for that.
type OnSan = (Vec<Eviction>, BTreeSet<Name>);

impl Monitor {
    pub(super) fn evict(
        &mut self,
        state: &State,
        time: Timestamp,
        may_fence: bool,
        now_ms: u64,
    ) -> Vec<Action> {
        let (mut before, mut actions, mut ending) =
            (std::mem::take(&mut self.preemptions), Vec::new(), Vec::new());
        for host in state.hosts().filter(|host| !host.status.lease.preempted_in.is_empty()) {
            let (lease, mut barred) = (&host.status.lease, BTreeSet::new());
            let vms: BTreeSet<VmId> = state.leased_vms(host.metadata.uid).map(|vm| vm.metadata.uid).collect();
            let is_needed =
                may_fence && !vms.is_empty() && lease.preempted_in.iter().any(|pool| has_lost(host, pool));
            for pool in lease.preempted_in.iter().filter(|_| is_needed) {
                let key = (host.metadata.uid, lease.epoch, pool.clone());
                let mut barring = before.remove(&key).unwrap_or_default();
                if barring.barred.is_empty() {
                    actions.extend(self.preempt(state, (host, pool), &vms, &mut barring, now_ms));
                } else {
                    barred.insert(pool.clone());
                }
                self.preemptions.insert(key, barring);
            }
            if !is_needed || barred == lease.preempted_in {
                self.lost_pools.hasten();
                ending.push((host, barred));
            }
        }
        let due = if may_fence { self.lost_pools.step(state, time, now_ms) } else { Vec::new() };
        actions.extend(changes(state, due, ending).into_iter().map(Action::Propose));
        actions
    }

    fn preempt(
        &mut self,
        state: &State,
        (host, pool): (&Host, &Name),
        vms: &BTreeSet<VmId>,
        barring: &mut Barring,
        now_ms: u64,
    ) -> Option<Action> {
        if !barring.is_due(vms, now_ms) {
            return None;
        }
        let (witness, pool_uid) = self.witness(state, (host, pool), barring.requests, now_ms)?;
        barring.begin_request(self.requests, vms.clone(), now_ms);
        let bar = Some(BarRequest { epoch: host.status.lease.epoch, vms: vms.clone() });
        let request =
            WitnessRequest { host: host.metadata.uid, pool: pool.clone(), pool_uid, revoke: Vec::new(), bar };
        Some(Action::Witness { id: self.requests, witness, request })
    }
}

fn has_lost(host: &Host, pool: &Name) -> bool {
    host.status.capabilities.pools.get(pool).is_some_and(|seen| !seen.problem.is_empty())
}

/// What to propose for the evictions that are due. `ending`: the hosts whose preemption is over, with the pools that have barred them.
fn changes(state: &State, due: Vec<Eviction>, ending: Vec<(&Host, BTreeSet<Name>)>) -> Vec<HaChange> {
    let (mut changes, mut on_san) = (Vec::new(), BTreeMap::<HostId, OnSan>::new());
    for eviction @ Eviction { vm, incarnation, lost_ms } in due {
        let Some((stored, host)) = state.vm(vm).and_then(|vm| Some((vm, vm.status.host?))) else { continue };
        let mut pools = state.preempting_pools(stored).cloned().peekable();
        if pools.peek().is_none() {
            changes.push(HaChange::Evict { vm, incarnation, lost_ms });
        } else {
            let (evictions, needed) = on_san.entry(host).or_default();
            evictions.push(eviction);
            needed.extend(pools);
        }
    }
    for (host, barred) in ending {
        let (host, epoch) = (host.metadata.uid, host.status.lease.epoch);
        let (evictions, _) = on_san.remove(&host).unwrap_or_default();
        changes.push(HaChange::Preempted { host, epoch, barred, evictions });
    }
    let begin = |(host, (_, pools)): (HostId, OnSan)| {
        let lease = &state.host(host)?.status.lease;
        lease.preempted_in.is_empty().then_some(HaChange::Preempt { host, epoch: lease.epoch, pools })
    };
    changes.extend(on_san.into_iter().filter_map(begin));
    changes
}

#[cfg(test)]
mod tests {
    use dunlin_model::PoolId;
    use dunlin_model::capabilities::{HostCapabilities, HostPool};
    use dunlin_model::cluster::BalanceMode;
    use dunlin_model::ha::lease::{GuardedGuest, LeaseDaemon};
    use dunlin_state::command::ObjectWrite;
    use dunlin_state::{Command, Write};
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::balance_tests::{Fleet, host, vm};

    const POOL: Uuid = Uuid::from_u128(70);

    fn report(fleet: &mut Fleet, number: u64, problem: &str) {
        let seen = HostPool { prepared_by: Some(host(0)), has_barrier: true, ..HostPool::new(PoolId(POOL)) };
        let seen = HostPool { total_mib: 1_024, free_mib: 1_024, problem: problem.to_owned(), ..seen };
        let known = HostCapabilities::clone(&fleet.state.host(host(number)).unwrap().status.capabilities);
        let capabilities = HostCapabilities { pools: [("san".parse().unwrap(), seen)].into(), ..known };
        fleet.ok(&Command::SetCapabilities { host: host(number), session: 1, capabilities });
    }

    /// Host 0 runs VM 10 on a SAN, and has lost its paths.
    fn fleet() -> Fleet {
        let mut fleet = Fleet::new(BalanceMode::Off);
        let metadata = json!({"name": "san", "uid": POOL, "generation": 0, "revision": 0, "created": "2026-11-23T10:00:00.123Z"});
        let pool =
            json!({"kind": "Pool", "metadata": metadata, "spec": {"san": {"wwid": "3600a"}}, "status": {}});
        fleet.write(Write::Object(ObjectWrite::Create {
            uid: POOL,
            object: serde_json::from_value(pool).unwrap(),
        }));
        for number in 0..3 {
            report(&mut fleet, number, "");
            let daemon = Some(LeaseDaemon::default());
            fleet.ok(&Command::Ha(HaChange::ConfirmLease {
                host: host(number),
                session: 1,
                epoch: 0,
                daemon,
            }));
        }
        let disk = json!({"name": "vda", "pool": "san", "source": {"empty_mib": 8}});
        let spec = json!({"mem_mib": 64, "ha": {}, "restart": "on_crash", "disks": [disk]});
        fleet.begin(10, 0, serde_json::from_value(spec).unwrap());
        let stored = fleet.state.vm(vm(10)).unwrap();
        let lease = fleet.state.wanted_lease(stored).unwrap();
        let guest = GuardedGuest { vm: vm(10), incarnation: stored.status.incarnation, lease };
        let generation = stored.metadata.generation;
        fleet.ok(&Command::Ha(HaChange::ConfirmGuest { host: host(0), epoch: 0, generation, guest }));
        report(&mut fleet, 0, "no path");
        fleet
    }

    /// A new leader works for a minute. Returns the epoch of host 0, whether that is being preempted, and whether the VM is evicted.
    fn lead(fleet: &mut Fleet, can_bar: bool) -> (u64, bool, bool) {
        let mut monitor = Monitor::new(0, false);
        for now_ms in (0..60_000).step_by(500) {
            (0..3).for_each(|number| monitor.hear(host(number), now_ms));
            for action in monitor.step(&fleet.state, Timestamp(fleet.now), now_ms) {
                match action {
                    Action::Witness { id, .. } => monitor.witnessed(id, can_bar.then_some(0), now_ms),
                    Action::Propose(change) => fleet.ok(&Command::Ha(change)),
                    Action::PowerOff(_) => panic!("the host lives"),
                }
            }
        }
        let lease = &fleet.state.host(host(0)).unwrap().status.lease;
        (lease.epoch, !lease.preempted_in.is_empty(), fleet.state.vm(vm(10)).unwrap().status.is_evicted())
    }

    #[test]
    fn a_vm_leaves_only_once_its_host_is_preempted() {
        let mut fleet = fleet();
        assert_eq!(lead(&mut fleet, false), (0, true, false));
        assert!(matches!(lead(&mut fleet, true), (1.., false, true)));
    }

    /// A witness may have revoked the old epoch on the LUN, although none has confirmed it.
    #[test]
    fn a_host_whose_paths_return_keeps_its_vm_in_a_new_epoch() {
        let mut fleet = fleet();
        lead(&mut fleet, false);
        report(&mut fleet, 0, "");
        assert_eq!(lead(&mut fleet, true), (1, false, false));
    }
}
