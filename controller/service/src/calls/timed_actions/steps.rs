//! What a timed action does next, and what it requests for each VM. Pure.

use std::collections::BTreeSet;

use dunlin_model::snapshot::{SNAPSHOTS_MAX, Snapshot, SnapshotPhase, SnapshotSpec, SnapshotStatus};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::timed_action::{LATE_MS_MAX, SNAPSHOT_LABEL, TimedAction, TimedRun, TimedStep};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{Kind, Metadata, Name, Object, Revision, SnapshotId, Timestamp, VmId};
use dunlin_state::command::TimedChange;
use dunlin_state::rights::Subject;
use dunlin_state::{Lookup, State};
use uuid::Uuid;

use crate::caller::{Caller, Via};
use crate::calls::writes::{Ask, Deletion};
use crate::mint;

/// How long a guest has to shut down, s. One that takes longer stays on: nobody is there to decide otherwise.
const SHUTDOWN_TIMEOUT_S: u64 = 300;
/// Longest time of a run, ms. After an hour its idempotency keys would be forgotten.
const RUN_MS_MAX: u64 = 45 * 60_000;

/// What a run does about one VM.
#[derive(Debug)]
pub(in crate::calls) enum Request {
    Write(Box<Ask>),
    /// It is in the wanted state, or no longer one of the action's.
    Nothing,
    Skip(&'static str),
}

/// The change that is due for an action.
pub(in crate::calls) fn due(state: &State, action: &TimedAction, now: Timestamp) -> Option<TimedChange> {
    let (uid, generation) = (action.metadata.uid, action.metadata.generation);
    if state.has_lost_vm(action) {
        return Some(TimedChange::Forget { action: uid });
    }
    if let Some(run) = action.running() {
        return (now.millis_since(run.began) > RUN_MS_MAX).then_some(TimedChange::End {
            action: uid,
            due: run.due,
            result: None,
        });
    }
    let (step, due) = action.next_run().filter(|(_, due)| *due <= now)?;
    // An expiry has no timetable, and is never too late.
    let last = action.spec.timetable.as_ref().map(|timetable| timetable.due_since(now));
    let until = match last {
        Some(last) if now.millis_since(last) > LATE_MS_MAX => last.max(due),
        Some(last) if due < last => Timestamp(last.0 - 1),
        _ => return Some(TimedChange::Begin { action: uid, generation, step, due }),
    };
    Some(TimedChange::Miss { action: uid, generation, step, due, until })
}

/// The caller of an action's writes.
pub(in crate::calls) fn caller(action: &TimedAction) -> Caller {
    Caller {
        subject: Ok(Subject::Timed(action.metadata.uid)),
        name: action.status.author.as_ref().map(|author| author.name.clone()).unwrap_or_default(),
        via: Via::Task,
        correlation: action.metadata.name.to_string(),
        ..Caller::nobody("")
    }
}

pub(in crate::calls) fn key(action: &TimedAction, run: &TimedRun, vm: VmId) -> String {
    mint::sha256_hex(&format!("timed {} {} {:?} {vm}", action.metadata.uid, run.due.0, run.step))
}

/// The VMs that have expired.
pub(in crate::calls) fn expired(state: &State) -> BTreeSet<VmId> {
    state
        .timed_actions()
        .filter(|action| action.has_expired())
        .filter_map(|action| action.status.vm)
        .collect()
}

pub(in crate::calls) fn request(
    state: &State,
    (action, run): (&TimedAction, &TimedRun),
    vm: VmId,
    has_expired: bool,
) -> Request {
    let is_its = |vm: &&Vm| action.spec.project.as_ref().is_none_or(|project| *project == vm.spec.project);
    let Some(vm) = state.vm(vm).filter(is_its).filter(|vm| vm.status.phase != VmPhase::Deleting) else {
        return Request::Nothing;
    };
    let (name, is_off) = (vm.metadata.uid.to_string(), vm.spec.power == Power::Stopped);
    let set_power = |power| Ask::SetPower { vm: name.clone(), power, revision: Revision(0) };
    Request::Write(Box::new(match run.step {
        TimedStep::Snapshot if state.snapshots_of(vm.metadata.uid).count() >= SNAPSHOTS_MAX => {
            return Request::Skip("it has as many snapshots as a VM can have");
        }
        TimedStep::Snapshot => snapshot(state, (action, run), vm),
        TimedStep::Start if is_off && has_expired => return Request::Skip("it has expired"),
        TimedStep::Start if is_off => set_power(Power::Running),
        TimedStep::Start | TimedStep::Warn => return Request::Nothing,
        TimedStep::Shutdown if is_off => return Request::Nothing,
        TimedStep::Shutdown if vm.spec.transient => {
            return Request::Skip("it is transient, so a shutdown would delete it");
        }
        // It waits for a host, and would start later.
        TimedStep::Shutdown if vm.status.host.is_none() => set_power(Power::Stopped),
        TimedStep::Shutdown if vm.spec.power == Power::Paused => {
            return Request::Skip("it is paused, so its guest cannot shut down");
        }
        TimedStep::Shutdown => {
            Ask::StartTask { kind: Kind::Vm, name, act: Act::Shutdown { timeout_s: SHUTDOWN_TIMEOUT_S } }
        }
        TimedStep::Delete if vm.spec.protected => return Request::Skip("it is protected"),
        TimedStep::Delete if !is_off || action.status.off_as != Some(vm.status.incarnation) => {
            return Request::Skip(
                "it did not shut down when it expired, or has been started, restored or reverted since",
            );
        }
        TimedStep::Delete if has_snapshot_in_use(state, action, vm) => {
            return Request::Skip("it was being exported, or somebody has taken a snapshot since it expired");
        }
        // The deletion would cancel a last backup or copy.
        TimedStep::Delete if is_busy(state, vm) => {
            return Request::Skip("a task or migration was at work on it");
        }
        TimedStep::Delete => {
            Ask::Delete(Deletion { revision: vm.metadata.revision, ..Deletion::of(Kind::Vm, name) })
        }
    }))
}

fn is_busy(state: &State, vm: &Vm) -> bool {
    let mut tasks = state.lookup::<Task>(Lookup::About(vm.metadata.uid.0));
    vm.status.migration.is_some()
        || vm.status.task.is_some()
        || tasks.any(|task| !task.status.phase.is_terminal())
}

/// Clients export and copy a VM from a snapshot, without a task. One by copy-before-write exists only while it is read.
fn has_snapshot_in_use(state: &State, expiry: &TimedAction, vm: &Vm) -> bool {
    let shutdown = expiry.status.runs.iter().find(|run| run.step == TimedStep::Shutdown);
    state.snapshots_of(vm.metadata.uid).any(|Snapshot { metadata, spec, .. }| {
        let is_new = shutdown.is_some_and(|run| metadata.created >= run.began);
        spec.copy_before_write || is_new && !metadata.labels.contains_key(SNAPSHOT_LABEL)
    })
}

fn snapshot(state: &State, (action, run): (&TimedAction, &TimedRun), vm: &Vm) -> Ask {
    let own = action.status.name_in_project.as_ref().unwrap_or(&action.metadata.name);
    let digits = String::from_iter(run.due.to_string().chars().filter(char::is_ascii_digit));
    let (uid, time) = (action.metadata.uid.to_string(), format!("{}-{}", &digits[..8], &digits[8..12]));
    let ending_in = |tail: &str| Name::with_tail(own.as_str(), tail).unwrap_or_else(|_| own.clone());
    // An action of the cluster and one of the VM's project may have the same name.
    let namesake = state.snapshot_of_vm(vm.metadata.uid, &ending_in(&time));
    let is_taken = namesake.is_some_and(|other| other.metadata.labels.get(SNAPSHOT_LABEL) != Some(&uid));
    let name = ending_in(&if is_taken { format!("{time}-{}", &uid[uid.len() - 4..]) } else { time });
    let spec = SnapshotSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        memory: false,
        quiesce: action.spec.quiesce && vm.spec.guest_agent.is_some() && vm.status.phase == VmPhase::Running,
        copy_before_write: false,
        description: format!("taken by the timed action {own}"),
    };
    let labels = [(SNAPSHOT_LABEL.to_owned(), uid)].into();
    let metadata = Metadata::new(name, SnapshotId(Uuid::nil()), labels);
    Ask::Create(Object::Snapshot(Snapshot { metadata, spec, status: SnapshotStatus::default() }))
}

/// How the task or snapshot that a request has made has ended. None: not yet.
pub(super) fn result_of(state: &State, (kind, uid): (Kind, Uuid)) -> Option<Result<(), String>> {
    match state.object(kind, uid).map(|object| &**object) {
        Some(Object::Task(task)) if !task.status.phase.is_terminal() => None,
        Some(Object::Task(task)) if task.status.phase != TaskPhase::Succeeded => {
            Some(Err(task.status.message.clone()))
        }
        Some(Object::Snapshot(snapshot)) if snapshot.status.phase == SnapshotPhase::Creating => None,
        Some(Object::Snapshot(snapshot)) if snapshot.status.phase == SnapshotPhase::Failed => {
            Some(Err(snapshot.status.message.clone()))
        }
        _ => Some(Ok(())),
    }
}

/// The deletions of the action's own snapshots of a VM that have failed, or are older than those that it keeps.
pub(in crate::calls) fn obsolete_snapshots(state: &State, action: &TimedAction, vm: VmId) -> Vec<Ask> {
    let is_its = state
        .vm(vm)
        .is_some_and(|vm| action.spec.project.as_ref().is_none_or(|project| *project == vm.spec.project));
    let Some(keep) = action.spec.keep.filter(|_| is_its) else { return Vec::new() };
    let uid = action.metadata.uid.to_string();
    let mut own = Vec::from_iter(
        state.snapshots_of(vm).filter(|snapshot| snapshot.metadata.labels.get(SNAPSHOT_LABEL) == Some(&uid)),
    );
    own.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.metadata.created));
    let in_phase = |phase| own.iter().filter(move |snapshot| snapshot.status.phase == phase);
    let obsolete = in_phase(SnapshotPhase::Failed).chain(in_phase(SnapshotPhase::Ready).skip(keep as usize));
    obsolete
        .map(|snapshot| Ask::Delete(Deletion::of(Kind::Snapshot, snapshot.metadata.uid.to_string())))
        .collect()
}
