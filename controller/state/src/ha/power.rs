//! The power of hosts: tasks that switch it, an admin's word that it is off, and what checks of BMCs have found.

use dunlin_model::bmc::{BmcProblem, BmcStatus, PowerAction};
use dunlin_model::event::EventLevel;
use dunlin_model::ha::OutageCause;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::numbers::plural;
use dunlin_model::task::{Act, Task, TaskPhase, TaskSpec};
use dunlin_model::{ErrorCode, Generation, HostId, Kind, Level, Name, TaskId};

use super::fence;
use crate::draft::Draft;
use crate::protection::has_credible_bmc;
use crate::{Rejected, State, act, host, task};

/// A host is switched on so often after automatic fences. One that keeps failing would take VMs with it each time.
const CYCLES_MAX: usize = 3;
/// The time in which these are counted, ms.
const CYCLES_WINDOW_MS: u64 = 24 * 3_600_000;

/// Creates a task about the power of a host. The leader carries it out, except for a confirmation, which is done at once.
pub(crate) fn create(draft: &mut Draft, uid: TaskId, name: &Name, spec: &TaskSpec) -> Result<(), Rejected> {
    act::refuse_kind(spec, Kind::Host)?;
    let host = draft.take::<Host>(HostId(spec.uid))?;
    if let Some(why) = objection(draft.state, &host, &spec.act) {
        return Err(Rejected::new(ErrorCode::WrongState, format!("host {} {why}", host.metadata.name)));
    }
    task::begin(draft, uid, name, TaskSpec { name: host.metadata.name.clone(), ..spec.clone() }, None)?;
    if matches!(spec.act, Act::Power { .. }) {
        return Ok(());
    }
    let message = confirm_off(draft, host)?;
    act::progress(draft, uid, TaskPhase::Succeeded, 100, &message, None)
}

/// Takes an admin's word that a host is off, and returns what follows. The lease is revoked, in case the admin is wrong.
fn confirm_off(draft: &mut Draft, mut host: Host) -> Result<String, Rejected> {
    let (id, lease) = (host.metadata.uid, &mut host.status.lease);
    if draft.state.level() >= Level::CAREFUL_FENCING {
        let pools = draft.state.unfenced_pools(id).into_iter().cloned().collect::<Vec<_>>();
        lease.confirmed_off = lease.has_heartbeat && !pools.is_empty();
        lease.revoked_in.extend(pools);
    }
    if lease.confirmed_off {
        lease.silent_since.get_or_insert(draft.now());
        let why = match draft.state.is_drilled(&host) {
            true => "for the drill of a self-test",
            false => "an admin has insisted that it is off",
        };
        draft.event(EventLevel::Warning, "LeaseRevoked", &host, why);
        draft.put(host);
        return Ok("its lease is revoked, and its VMs are taken from it when that has run out".to_owned());
    }
    let taken = fence::powered_off(draft, host, OutageCause::ConfirmedOff)?;
    let left = draft.state.host_vms(id).count();
    Ok(format!("{} taken from the host; {left} cannot start elsewhere", plural(taken, "VM")))
}

/// Why the act is not possible, as the end of a sentence about the host.
fn objection(state: &State, host: &Host, act: &Act) -> Option<String> {
    let is_up = host.status.phase == HostPhase::Up;
    if *act == Act::ConfirmOff && host.status.lease.has_heartbeat {
        return Some(
            "is not off: its heartbeat in a storage pool goes on, so only its agent or its network has failed. \
             With --force its lease is revoked, and its highly available guests are frozen"
                .to_owned(),
        );
    }
    let Act::Power { action, force } = *act else {
        return is_up.then(|| "is Up: its agent was connected less than 20 s ago. If it has just died, try again in a moment".to_owned());
    };
    let is_other =
        |task: &&Task| matches!(task.spec.act, Act::Power { .. }) && task.spec.uid == host.metadata.uid.0;
    if host.spec.bmc.is_none() {
        Some("has no BMC: set one with `dunlin host set --bmc`, or switch it off by hand and run `dunlin host confirm-off`".to_owned())
    } else if let Some(other) = state.active_tasks().find(is_other) {
        Some(format!("is busy with task {}", other.metadata.name))
    } else if action.switches_off() && !has_credible_bmc(host) {
        Some("has a BMC that has reported the power wrongly: check it with `dunlin host power status` while the host is on".to_owned())
    } else if matches!(action, PowerAction::Off | PowerAction::Shutdown)
        && is_up
        && host.status.reserved.vms > 0
    {
        Some("has VMs: drain it first, or cut its power all the same with `dunlin host fence`".to_owned())
    } else if action.switches_off() && !force && is_next_to_go(state, host) {
        Some("runs a controller that the quorum needs, since the machine of another one is about to go; wait for that, or use --force".to_owned())
    } else {
        None
    }
}

/// Of two tasks at once the second is refused. Controllers that are down already are found when a task is carried out.
fn is_next_to_go(state: &State, host: &Host) -> bool {
    let departing: Vec<_> = state.departing_controllers().collect();
    state.level() >= Level::CAREFUL_FENCING
        && state.needs_for_quorum(host, &departing)
        && !state.needs_for_quorum(host, &[])
}

pub(super) fn seen_off(draft: &mut Draft, id: HostId, session: u64) -> Result<(), Rejected> {
    let host = host::in_session(draft, id, session)?;
    fence::powered_off(draft, host, OutageCause::PoweredOff).map(drop)
}

/// Fences a host whose power the leader has cut, and has it switched on again.
pub(super) fn cycle(draft: &mut Draft, id: HostId, session: u64, uid: TaskId) -> Result<(), Rejected> {
    seen_off(draft, id, session)?;
    let mut host = draft.take::<Host>(id)?;
    let on = Act::Power { action: PowerAction::On, force: false };
    let (obstacle, now) = (objection(draft.state, &host, &on), draft.now());
    let cycles = &mut host.status.lease.power_cycles;
    cycles.retain(|at| now.millis_since(*at) < CYCLES_WINDOW_MS);
    let limit =
        (cycles.len() >= CYCLES_MAX).then(|| format!("was fenced more than {CYCLES_MAX} times in a day"));
    if let Some(why) = obstacle.or(limit) {
        let message = format!("it {why}; check it, and run `dunlin host power on {}`", host.metadata.name);
        draft.event(EventLevel::Warning, "HostLeftOff", &host, message);
        return Ok(());
    }
    cycles.push(now);
    let (name, spec) = task::of_host(&host, uid, on);
    draft.put(host);
    create(draft, uid, &name, &spec)
}

pub(super) fn checked(
    draft: &mut Draft,
    id: HostId,
    generation: Generation,
    problem: Option<BmcProblem>,
    detail: &str,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    if host.metadata.generation != generation || host.spec.bmc.is_none() {
        let message = format!("host {} has changed since its BMC was checked", host.metadata.name);
        return Err(Rejected::new(ErrorCode::StaleRevision, message));
    }
    if host.status.bmc.as_ref().is_some_and(|before| before.problem == problem) {
        return Ok(());
    }
    match problem {
        Some(_) => draft.event(EventLevel::Warning, "BmcUnusable", &host, detail),
        None => {
            draft.event(
                EventLevel::Normal,
                "BmcReady",
                &host,
                "its BMC answers, and is that of this machine",
            );
        }
    }
    host.status.bmc = Some(BmcStatus { problem, detail: detail.to_owned(), since: draft.now() });
    draft.put(host);
    Ok(())
}
