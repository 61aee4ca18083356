//! Chooses the waiting VMs for which the balancer tries to make room: those that the scheduler has refused, and nothing else holds back.
//!
//! A search takes milliseconds, and thousands of VMs may fit nowhere. So a plan has the first few, and a few others in turn.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::Timestamp;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_scheduler::balance::Waiting;
use dunlin_scheduler::snapshot::{Amounts, HostState};
use dunlin_scheduler::{Reason, Snapshot};
use dunlin_state::{Lookup, State};

use super::dismissals;
use crate::ha::{order, restart};
use crate::mirror;

/// Number of VMs that are in every plan, of further kinds that take turns, and of further VMs that do. Their migrations fill a wave.
const CHOSEN_MAX: usize = 4;

/// Length of a turn, ms: long enough for a few waves, or to approve the recommendations.
const TURN_MS: u64 = 5 * 60_000;

/// The VMs to make room for now. They are added to the snapshot.
pub(super) fn waiting(state: &State, snapshot: &mut Snapshot) -> Waiting {
    let now = Timestamp(snapshot.now_ms);
    let mut vms = refused(state, snapshot);
    // The room that is scattered over the hosts may be all that a restart has.
    if !vms.is_empty() && restart::is_impending(state) {
        vms.retain(|vm| order::is_restart(vm));
    }
    let mut vms = in_turn(vms, now);
    vms.retain(|vm| state.disk_task(vm).is_none() && !order::is_backing_off(vm, now));
    if vms.is_empty() {
        return Waiting::default();
    }
    let mut restarts = BTreeSet::new();
    let requests = vms.into_iter().map(|vm| {
        let mut request = mirror::start_request(state, snapshot, vm);
        mirror::close_other_cpus(state, snapshot, vm, &mut request);
        restarts.extend(request.vm.filter(|_| order::is_restart(vm)));
        request
    });
    Waiting {
        requests: requests.collect(),
        dismissed: dismissals(state, now).map(|spec| spec.vm).collect(),
        restarts,
    }
}

/// The VMs for which the scheduler has found no host, unless all free room together is too little for them. One that waits for its turn, or
/// for any obstacle, has another reason.
fn refused<'a>(state: &'a State, snapshot: &Snapshot) -> Vec<&'a Vm> {
    let mut vms: Vec<&Vm> = state.lookup(Lookup::Phase(VmPhase::Pending as usize)).collect();
    if vms.is_empty() {
        return vms;
    }
    // The reason is that of the largest group of hosts, so another one may lack only room whatever it is. With these two, one has room.
    let filters = Reason::ALL.iter().filter(|reason| !matches!(reason, Reason::SpareHosts | Reason::Unheard));
    let reasons: Vec<String> = filters.map(|reason| format!("{reason:?}")).collect();
    let (mut free, mut largest) = (Amounts::default(), Amounts::default());
    for (host, row) in snapshot.hosts().filter(|(_, row)| row.state == HostState::Up && !row.cordoned) {
        (free, largest) = (free.plus(snapshot.room(host).free), largest.most(row.total));
    }
    // A VM that migrates has room on two hosts, and will give up one.
    for held in state.active_migrations().filter_map(|m| snapshot.find_vm(m.spec.vm)) {
        free = free.plus(snapshot.profile(snapshot.vm(held).profile).amounts);
    }
    let most = free.least(largest);
    vms.retain(|vm| {
        u64::from(vm.spec.cpus) * 1_000 <= most.cpu_milli
            && vm.spec.mem_mib <= most.mem_mib + most.huge_mib
            && vm.status.migration.is_none()
            && reasons.contains(&vm.status.reason)
    });
    vms
}

/// The VMs whose turn it is, in the order in which they get a host. One VM of each kind comes before the second of any, so that many equal
/// ones that fit nowhere hold up no other.
fn in_turn(mut vms: Vec<&Vm>, now: Timestamp) -> Vec<&Vm> {
    let precedence = |vm: &&Vm| (order::rank(vm), vm.status.since, vm.metadata.uid);
    vms.sort_by_key(precedence);
    let mut counts = BTreeMap::new();
    let numbered = vms.into_iter().map(|vm| {
        let kind =
            (vm.spec.cpus, vm.spec.mem_mib, vm.status.volumes_on, &vm.spec.placement.host, &vm.status.reason);
        (*counts.entry(kind).and_modify(|count| *count += 1).or_insert(0_usize), vm)
    });
    let mut numbered: Vec<_> = numbered.collect();
    numbered.sort_by_key(|(number, _)| *number);
    let (first, rest) = numbered.split_at(numbered.len().min(CHOSEN_MAX));
    let (kinds, repeats) = rest.split_at(rest.partition_point(|(number, _)| *number == 0));
    let turn = usize::try_from(now.0 / TURN_MS).unwrap_or(0);
    let others = [kinds, repeats].into_iter().flat_map(|all| {
        let turns = all.len().div_ceil(CHOSEN_MAX).max(1);
        all.chunks(CHOSEN_MAX).nth(turn % turns).unwrap_or_default()
    });
    let mut chosen: Vec<&Vm> = first.iter().chain(others).map(|(_, vm)| *vm).collect();
    chosen.sort_by_key(precedence);
    chosen
}
