//! The order of starts: a VM with a start order waits for the VMs of its project that have a lower one and are coming up.
//!
//! Nothing is stored or remembered. The turn of each order follows from the times at which the VMs entered their phases, so a new
//! leader comes to the same result.

use std::collections::BTreeMap;

use dunlin_model::observed::Process;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{Name, Timestamp};
use dunlin_state::vm::START_ORDER;
use dunlin_state::{Lookup, State};

use crate::observed::{Observed, Sight};

/// How long a VM whose turn has come holds up the others without a host, and again while it starts, ms. That covers hosts that boot
/// at different speeds after a power cut; after it, the others may be of use without this VM.
const HOLD_UP_MAX_MS: u64 = 180_000;

/// The VM that keeps higher orders waiting longest.
#[derive(Clone, Copy)]
struct Obstacle<'a> {
    vm: &'a Vm,
    /// It runs, and only its delay is left.
    runs: bool,
    until: Timestamp,
}

/// For each project and order, what its VMs wait for.
pub(super) struct Turns<'a>(BTreeMap<(&'a Name, u32), Obstacle<'a>>);

impl<'a> Turns<'a> {
    /// Looks at other VMs only if one of `pending` has a start order.
    pub(super) fn new(state: &'a State, observed: &Observed, pending: &[&Vm], now: Timestamp) -> Self {
        let mut projects: BTreeMap<&Name, BTreeMap<u32, Vec<&Vm>>> = BTreeMap::new();
        if pending.iter().any(|vm| vm.spec.start_order.is_some()) {
            let ordered = state.lookup::<Vm>(Lookup::StartOrder);
            for (vm, start) in ordered.filter_map(|vm| Some((vm, vm.spec.start_order.as_ref()?))) {
                projects.entry(&vm.spec.project).or_default().entry(start.order).or_default().push(vm);
            }
        }
        let mut turns = BTreeMap::new();
        for (project, orders) in projects {
            let mut last: Option<Obstacle<'a>> = None;
            for (order, vms) in orders {
                turns.extend(last.map(|last| ((project, order), last)));
                let turn = last.map(|last| last.until).unwrap_or_default();
                let own = vms.into_iter().filter_map(|vm| obstacle(state, observed, vm, turn, now));
                last = own.chain(last).max_by_key(|obstacle| obstacle.until);
            }
        }
        Self(turns)
    }

    /// Reason and message if it is not the turn of this VM yet.
    pub(super) fn objection(&self, vm: &Vm, now: Timestamp) -> Option<(String, String)> {
        // The forecast for the failure of its host counts its priority and `after`, and nothing else.
        if vm.spec.ha.is_some() && vm.status.open_outage().is_some() {
            return None;
        }
        let obstacle = self.0.get(&(&vm.spec.project, vm.spec.start_order.as_ref()?.order))?;
        let (name, start) = (&obstacle.vm.metadata.name, obstacle.vm.spec.start_order.as_ref()?);
        (now < obstacle.until).then(|| {
            let message = if obstacle.runs {
                format!("it starts {} s after VM {name} (start order {})", start.delay_s, start.order)
            } else {
                format!("it starts after VM {name} (start order {}), which does not run yet", start.order)
            };
            (START_ORDER.to_owned(), message)
        })
    }
}

/// How long a VM keeps higher orders waiting, if its own turn comes at `turn`.
fn obstacle<'a>(
    state: &State,
    observed: &Observed,
    vm: &'a Vm,
    turn: Timestamp,
    now: Timestamp,
) -> Option<Obstacle<'a>> {
    let coming_since = match vm.status.phase {
        _ if vm.spec.power == Power::Stopped => return None,
        // It has not had its try yet.
        VmPhase::Pending if vm.status.reason == START_ORDER => Some(now),
        VmPhase::Pending | VmPhase::Starting => Some(vm.status.since),
        VmPhase::Running | VmPhase::Paused => missing_since(state, observed, vm),
        _ => return None,
    };
    let until_ms = match coming_since {
        Some(since) => since.max(turn).0 + HOLD_UP_MAX_MS,
        None => vm.status.since.0 + u64::from(vm.spec.start_order.as_ref()?.delay_s) * 1_000,
    };
    Some(Obstacle { vm, runs: coming_since.is_none(), until: Timestamp(until_ms) })
}

/// Since when no process of the VM is seen. After a power cut the state says Running until its host is back.
fn missing_since(state: &State, observed: &Observed, vm: &Vm) -> Option<Timestamp> {
    let host = state.host(vm.status.host?)?;
    let Sight::Seen(view) = observed.sight(state, host.metadata.uid) else {
        return Some(host.status.since.max(observed.since()));
    };
    let process = view.vm(vm.metadata.uid).map(|seen| &seen.process);
    process
        .is_none_or(|process| matches!(process, Process::None | Process::Ended { .. }))
        .then_some(view.since)
}
