//! Drains hosts: a few migrations at a time, as many as the limits allow, until no VM is left that can move.
//!
//! ```text
//! each step: what is left -> moves under way | waits | fits nowhere | can go -> begin as many as there are slots
//! ```
//! The scheduler plans the destinations for all hosts that are being drained at this moment, just as for `--dry-run`: VMs
//! go where the cluster's policy wants them, as long as the rest still fits after that. A VM that fits nowhere does not
//! hold up the others, and moves as soon as there is room. Until then the task says which one and why.
//! Only the plan is remembered, briefly. The state has what was done, so a new leader continues where the old one stopped.

use crate::mirror::Mirror;
use dunlin_model::fnv::Fnv;
use dunlin_model::migration::{Migration, MigrationCause, MigrationPhase, MigrationSpec};
use dunlin_model::numbers::plural;
use dunlin_model::observed::SendState;
use dunlin_model::task::{DrainProgress, Task, TaskPhase};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{HostId, MigrationId, Name, TaskId, Timestamp, VmId};
use dunlin_scheduler::Snapshot;
use dunlin_scheduler::evacuate::{Evacuation, Evacuee, Misfit, depart};
use dunlin_scheduler::waves::{Step, location};
use dunlin_state::{Command, Lookup, State, Write};
use uuid::Uuid;

use super::convergence::percent;
use super::{Observed, levelling, mirror};

/// Migrations tried for one VM before a drain gives up.
pub(super) const DRAIN_TRIES_MAX: usize = 3;

/// Reasons of planned migrations that only have to wait.
const WAITS: &[&str] = &["", "Budget", "SourceDown"];
/// A migration that has found no room for this long is cancelled, ms: the plan that it came from is out of date.
const PLANNED_MAX_MS: u64 = 10_000;
/// The progress within a migration counts once that is this old, ms: each percent of a drain is a write to the log.
const SHOWN_AFTER_MS: u64 = 5_000;

/// A plan reads the whole cluster, so it is followed for this long for each full hundred VMs, ms, and [`PLANNED_MAX_MS`] at most.
const PLAN_MS_PER_100_VMS: u64 = 100;

/// What is left on a host that is being drained.
#[derive(Debug, Default)]
struct Left<'a> {
    /// Migrations under way.
    going: Vec<&'a Migration>,
    /// Migrations under way whose destination has no room for them.
    outdated: Vec<&'a Migration>,
    /// Number of VMs that start, stop, are being saved, or are migrated for another reason.
    waits: usize,
    /// For each VM that cannot leave while it runs, the reason.
    fixed: Vec<String>,
    /// VMs that could move now.
    ready: Vec<&'a Vm>,
}

impl Left<'_> {
    /// The VM with this uid, if it could move now.
    fn ready(&self, uid: VmId) -> Option<&Vm> {
        self.ready.iter().copied().find(|vm| vm.metadata.uid == uid)
    }
}

/// What drains keep from one step to the next: their plan, and the snapshot that they share with placement.
pub(super) type Kept<'a> = (&'a mut Option<Plan>, &'a mut Option<Mirror>);

/// Continues all drains by one step. They are planned together.
pub(super) fn step(
    state: &State,
    observed: &Observed,
    now: Timestamp,
    drains: &[&Task],
    (plan, mirror): Kept<'_>,
    commands: &mut Vec<Command>,
) {
    let hosts: Vec<HostId> =
        drains.iter().filter(|task| !task.status.cancel).map(|task| HostId(task.spec.uid)).collect();
    plan.take_if(|plan| plan.hosts != hosts || now >= plan.expires);
    for task in drains {
        drain_host(state, observed, now, task, ((plan, mirror), &hosts), commands);
    }
}

/// The destinations of everything on the hosts that are being drained. Computed once for all drains of a step, and only if
/// one of them has something to start.
#[derive(Debug)]
pub(super) struct Plan {
    hosts: Vec<HostId>,
    expires: Timestamp,
    evacuation: Evacuation,
}

impl Plan {
    fn new(state: &State, mut snapshot: Snapshot, now: Timestamp, drained: &[HostId]) -> Self {
        let hosts: Vec<_> = drained.iter().filter_map(|host| snapshot.find_host(*host)).collect();
        // Migrations that were started, but have no reserved room yet, count as if they had arrived: what is planned now comes after them.
        for migration in state.active_migrations().filter(|m| m.status.phase == MigrationPhase::Planned) {
            let to = migration.spec.to.as_ref().and_then(|to| snapshot.host_named(to));
            let step = snapshot.find_vm(migration.spec.vm).zip(to);
            let placed = step.and_then(|(vm, to)| Some((vm, location(&snapshot, Step { vm, to })?)));
            if let Some((vm, location)) = placed {
                snapshot.hold(vm, location);
            }
        }
        let lasts_ms = PLANNED_MAX_MS.min(snapshot.vm_slots() as u64 / 100 * PLAN_MS_PER_100_VMS);
        Self {
            hosts: drained.to_vec(),
            expires: Timestamp(now.0 + lasts_ms),
            evacuation: depart(&snapshot, &hosts, &levelling::budgets(state)),
        }
    }

    /// VMs of this host with their destinations, in the order in which they move.
    fn moves_from(&self, host: HostId) -> impl Iterator<Item = &Evacuee> {
        self.evacuation.waves.iter().flat_map(|wave| &wave.moves).filter(move |step| step.from == host)
    }

    /// How long it takes until this host is empty, s, estimated from the sizes of its VMs.
    fn lasts_s(&self, host: HostId) -> u64 {
        let waves = &self.evacuation.waves;
        let waves = waves.iter().filter(|wave| wave.moves.iter().any(|step| step.from == host));
        waves.map(|wave| wave.took_ms).sum::<u64>().div_ceil(1_000)
    }

    /// VMs of that host which fit on no other.
    fn misfits(&self, host: HostId) -> impl Iterator<Item = &Misfit> {
        self.evacuation.misfits.iter().filter(move |misfit| misfit.from == host)
    }
}

/// Continues the drain of one host by one step.
fn drain_host(
    state: &State,
    observed: &Observed,
    time: Timestamp,
    task: &Task,
    ((plan, kept), drained): (Kept<'_>, &[HostId]),
    commands: &mut Vec<Command>,
) {
    let host = HostId(task.spec.uid);
    let now = task.status.drain.unwrap_or_default();
    let percent = task.status.progress_percent;
    if task.status.cancel {
        commands.extend(report(task, TaskPhase::Cancelled, percent, "cancelled".to_owned(), now));
        return;
    }
    if state.host(host).is_none() {
        commands.extend(report(task, TaskPhase::Failed, 0, "the host was removed".to_owned(), now));
        return;
    }
    let left = look(state, time, task, host);
    for migration in &left.outdated {
        let uid = migration.metadata.uid;
        let key = format!("outdated-{uid}");
        commands.push(Command::Write { key, write: Write::CancelMigration { uid } });
    }
    let slots = slots(state, host, &left);
    let (mut begun, mut lasts_s) = (0, None);
    let mut misfits: Vec<&Misfit> = Vec::new();
    // A plan reads the whole cluster. Without a free slot it would only give the first estimate, or the VMs that fit nowhere.
    let needs_plan = slots > 0 || now.eta_s.is_none() || now.stuck > left.fixed.len() as u64;
    if !left.ready.is_empty() && needs_plan {
        let plan = &*plan.get_or_insert_with(|| {
            Plan::new(state, mirror::from_kept(kept, state, observed, time), time, drained)
        });
        let moves = begin(state, plan, task, &left, slots);
        (begun, lasts_s) = (moves.len(), Some(plan.lasts_s(host)));
        commands.extend(moves);
        misfits.extend(plan.misfits(host).filter(|misfit| left.ready(misfit.vm).is_some()));
    }
    let mut progress = progress(state, task, host, &left, begun, misfits.len());
    // Before the first VM has moved, the time is estimated from the sizes of the VMs.
    progress.eta_s = progress.eta_s.or(lasts_s).or(task.status.drain.and_then(|known| known.eta_s));
    let copied =
        left.going.iter().filter_map(|migration| copied_percent(state, observed, time, migration)).sum();
    commands.extend(conclude(task, &left, &misfits, (progress, copied)));
}

/// How far a long migration has come.
fn copied_percent(state: &State, observed: &Observed, now: Timestamp, migration: &Migration) -> Option<u64> {
    let (vm, is_long) =
        (state.vm(migration.spec.vm)?, now.millis_since(migration.metadata.created) > SHOWN_AFTER_MS);
    match &observed.host(migration.status.from?)?.vm(vm.metadata.uid)?.send {
        Some((id, SendState::Copying(progress))) if is_long && *id == migration.metadata.uid => {
            Some(percent(progress, vm.spec.mem_mib << 20))
        }
        _ => None,
    }
}

/// Starts as many migrations as the limits allow now, in the order of the plan.
fn begin(state: &State, plan: &Plan, task: &Task, left: &Left<'_>, slots: usize) -> Vec<Command> {
    let moves = plan.moves_from(HostId(task.spec.uid));
    let moves = moves.filter_map(|step| Some((left.ready(step.vm)?, step)));
    moves.take(slots).map(|(vm, step)| migrate(state, task.metadata.uid, vm, step.to_name.clone())).collect()
}

/// What the task reports after a step. It has ended when nothing is left on the host, or only VMs that cannot leave it.
fn conclude(
    task: &Task,
    left: &Left<'_>,
    misfits: &[&Misfit],
    (progress, copied_percent): (DrainProgress, u64),
) -> Option<Command> {
    if progress.left == 0 {
        let message = match progress.moved {
            1 => "nothing is left on the host; 1 VM was moved".to_owned(),
            moved => format!("nothing is left on the host; {moved} VMs were moved"),
        };
        return report(task, TaskPhase::Succeeded, 100, message, progress);
    }
    let done = (progress.moved * 100 + copied_percent) / (progress.moved + progress.left);
    let percent = u32::try_from(done).unwrap_or(100);
    let message = describe(&progress, left, misfits);
    // When only VMs are left that cannot leave, there is nothing to wait for.
    let over = left.fixed.len() as u64 == progress.left;
    let phase = if over { TaskPhase::Failed } else { TaskPhase::Running };
    report(task, phase, percent, message, progress)
}

/// Stores only what has changed. The remaining time does not count, since it changes by itself.
fn report(
    task: &Task,
    phase: TaskPhase,
    percent: u32,
    message: String,
    drain: DrainProgress,
) -> Option<Command> {
    let known = DrainProgress { eta_s: None, ..task.status.drain.unwrap_or_default() };
    let same = phase == task.status.phase
        && percent <= task.status.progress_percent
        && message == task.status.message
        && known == DrainProgress { eta_s: None, was_cordoned: known.was_cordoned, ..drain };
    let (task, drain) = (task.metadata.uid, Some(drain));
    (!same).then_some(Command::Progress { task, phase, progress_percent: percent, message, drain })
}

/// Sorts the VMs on the host.
fn look<'a>(state: &'a State, now: Timestamp, task: &Task, host: HostId) -> Left<'a> {
    let mut left = Left::default();
    // A VM that was handed over is bound to another host, but may still come back: it counts until its migration has ended.
    let elsewhere = |m: &&Migration| state.vm(m.spec.vm).is_some_and(|vm| vm.status.host != Some(host));
    let leaving = state.host_migrations(host).filter(|m| m.status.from == Some(host)).filter(elsewhere);
    left.going.extend(leaving);
    for vm in state.host_vms(host) {
        if let Some(migration) = state.migration_of(vm) {
            let ours = migration.spec.cause == MigrationCause::Drain;
            let status = &migration.status;
            let waits = status.phase == MigrationPhase::Planned && !WAITS.contains(&status.reason.as_str());
            let long = now.millis_since(migration.metadata.created) > PLANNED_MAX_MS;
            // Whoever has chosen that destination: the VM has to go somewhere.
            if waits && long && !status.cancel {
                left.outdated.push(migration);
            }
            if ours {
                left.going.push(migration);
            } else {
                left.waits += 1;
            }
            continue;
        }
        let runs = matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused);
        if !runs || vm.spec.power == Power::Stopped || vm.status.task.is_some() || shuts_down(state, vm) {
            left.waits += 1;
            continue;
        }
        let tries = failures(state, task, vm).count();
        if let Err(refusal) = state.check_movable(vm) {
            left.fixed.push(refusal.message);
        } else if tries >= DRAIN_TRIES_MAX {
            let last = last_failure(state, task, vm);
            left.fixed.push(format!("VM {} could not be moved in {tries} tries: {last}", vm.metadata.name));
        } else {
            left.ready.push(vm);
        }
    }
    left
}

/// Does a maintenance shut the VM down, instead of having it migrated?
fn shuts_down(state: &State, vm: &Vm) -> bool {
    let progress = state.maintenance().and_then(|task| task.status.maintenance.as_ref());
    progress
        .is_some_and(|progress| progress.current.iter().any(|host| host.shut_down.contains(&vm.metadata.uid)))
}

/// How many migrations may be started now, within the limits of the host and of the cluster.
fn slots(state: &State, host: HostId, left: &Left<'_>) -> usize {
    let planned = left.going.iter().filter(|m| m.status.phase == MigrationPhase::Planned).count();
    let here = state.migrations_per_host().saturating_sub(state.migrations_on(host) + planned);
    // Other planned migrations may wait for long, and use nothing until they run.
    let planned = state
        .active_migrations()
        .filter(|m| m.spec.cause == MigrationCause::Drain && m.status.phase == MigrationPhase::Planned);
    let fleet = state.migrations_per_fleet().saturating_sub(state.migrations_running() + planned.count());
    here.min(fleet)
}

fn progress(
    state: &State,
    task: &Task,
    host: HostId,
    left: &Left<'_>,
    begun: usize,
    stuck: usize,
) -> DrainProgress {
    let ours = |m: &&Migration| m.spec.cause == MigrationCause::Drain && since(task, host, m);
    let gone = |m: &&Migration| m.status.phase == MigrationPhase::Done;
    let moved = state.migrations().filter(ours).filter(gone).count() as u64;
    let (begun, stuck) = (begun as u64, (stuck + left.fixed.len()) as u64);
    let rest = (left.going.len() + left.waits + left.ready.len() + left.fixed.len()) as u64;
    let size = state.migrations_per_host().min(state.migrations_per_fleet()).max(1) as u64;
    let waves = |vms: u64| u32::try_from(vms.div_ceil(size)).unwrap_or(u32::MAX);
    let to_go = rest.saturating_sub(stuck);
    let elapsed_s = task.status.started.map_or(0, |at| state.time().millis_since(at)) / 1_000;
    DrainProgress {
        was_cordoned: false,
        moved,
        left: rest,
        stuck,
        wave: waves(moved + left.going.len() as u64 + begun),
        waves: waves(moved + to_go),
        eta_s: (moved > 0).then(|| elapsed_s * to_go / moved),
    }
}

fn describe(progress: &DrainProgress, left: &Left<'_>, misfits: &[&Misfit]) -> String {
    let DrainProgress { moved, left: rest, wave, waves, .. } = progress;
    let mut text = format!("wave {wave} of {waves}: {} moved, {rest} left", plural(*moved, "VM"));
    if left.waits > 0 {
        text.push_str(&format!(
            "; {} cannot move yet (starting, stopping, being saved or already being migrated)",
            left.waits
        ));
    }
    if let Some(first) = left.fixed.first() {
        text.push_str(&format!("; {} cannot leave: {first}", left.fixed.len()));
    }
    if let Some(first) = misfits.first() {
        let (count, vm, why) = (misfits.len(), &first.vm_name, &first.reason);
        text.push_str(&format!("; {count} fit on no other host: VM {vm}: {why}"));
    }
    text
}

fn since(task: &Task, host: HostId, migration: &Migration) -> bool {
    migration.status.from == Some(host) && migration.metadata.created >= task.metadata.created
}

/// Drain migrations of this VM that had a destination and ended without moving it, since the task began.
fn failures<'a>(state: &'a State, task: &'a Task, vm: &'a Vm) -> impl Iterator<Item = &'a Migration> {
    state.lookup::<Migration>(Lookup::About(vm.metadata.uid.0)).filter(|m| {
        m.spec.cause == MigrationCause::Drain
            && m.status.phase.is_terminal()
            && m.status.to.is_some()
            && since(task, HostId(task.spec.uid), m)
    })
}

/// Why the newest of these migrations failed.
fn last_failure(state: &State, task: &Task, vm: &Vm) -> String {
    let last = failures(state, task, vm).max_by_key(|m| (m.metadata.created, m.metadata.revision));
    last.map_or_else(String::new, |m| m.status.message.clone())
}

fn migrate(state: &State, task: TaskId, vm: &Vm, to: Name) -> Command {
    let uid = derive(task, vm);
    let short: String = vm.metadata.name.as_str().chars().take(40).collect();
    let name: Name = format!("drain-{short}-{:08x}", uid.0.as_fields().0)
        .parse()
        .expect("a word, a cut name and hex digits make a name");
    let spec = MigrationSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        to: Some(to),
        cause: MigrationCause::Drain,
        limits: state.migration_limits(vm.metadata.uid),
        grounds: None,
    };
    Command::Write { key: format!("drain-{uid}"), write: Write::CreateMigration { uid, name, spec } }
}

/// A uid without randomness, so that the same step taken twice names the same migration. The VM's revision distinguishes several tries.
fn derive(task: TaskId, vm: &Vm) -> MigrationId {
    MigrationId(uid_of(&[
        task.0.as_bytes(),
        vm.metadata.uid.0.as_bytes(),
        &vm.metadata.revision.0.to_be_bytes(),
    ]))
}

/// A uid from two hashes of the parts.
pub(super) fn uid_of(parts: &[&[u8]]) -> Uuid {
    let sum = |begun: Fnv| parts.iter().fold(begun, |sum, part| sum.with(part)).0;
    Uuid::from_u64_pair(sum(Fnv::default()), sum(Fnv(0x9ae1_6a3b_2f90_404f)))
}
