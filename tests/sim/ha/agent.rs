//! A simple agent with its guests, by docs/life-cycle.md. It starts, ends and migrates them, takes snapshots, runs the maintenance
//! program, and gives other tasks up after a while.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_agent::lease::order::GuestProcess;
use dunlin_model::desired::{Assignment, DesiredSet, Role, SendStep};
use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::{
    ActReport, EndCause, ObservedVm, Process, ReceiveState, SendProgress, SendState,
};
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{Incarnation, MigrationId, Name, TaskId, VmId};

use super::storage::Lock;

/// How long a migration copies, ms: long enough for faults to meet it.
const COPY_MS: u64 = 6_000;
/// The same for a task.
const TASK_MS: u64 = 20_000;
/// How long a task takes that succeeds, ms.
const QUICK_TASK_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It waits for the lease daemon, and for its disk.
    Starting,
    Running,
    Incoming(MigrationId),
    Arrived(MigrationId),
    Copying(MigrationId, u64),
    AtSwitchover(MigrationId),
    Sent(MigrationId),
    Cancelled(MigrationId),
}

pub(super) struct Guest {
    pub(super) name: Name,
    pub(super) incarnation: Incarnation,
    pub(super) stage: Stage,
    pub(super) needs_guard: bool,
    pub(super) needs_lock: bool,
    pub(super) lock: Option<Lock>,
    pub(super) is_frozen: bool,
    /// Has its host been unable to renew its lease at some time?
    pub(super) was_cut_off: bool,
    pub(super) has_lost_storage: bool,
}

impl Guest {
    fn new(assignment: &Assignment, stage: Stage) -> Self {
        Self {
            name: assignment.name.clone(),
            incarnation: assignment.incarnation,
            stage,
            needs_guard: assignment.ha.is_required,
            needs_lock: assignment.spec.disks.iter().all(|disk| disk.network().is_none()),
            lock: None,
            is_frozen: false,
            was_cut_off: false,
            has_lost_storage: false,
        }
    }

    pub(super) const fn executes(&self) -> bool {
        !self.is_frozen && matches!(self.stage, Stage::Running | Stage::Copying(..) | Stage::Cancelled(_))
    }

    /// The stage after this one. `sent` has the migrations whose source has sent everything.
    fn next_stage(&self, role: &Role, sent: &mut BTreeSet<MigrationId>, now_ms: u64) -> Stage {
        match (role, self.stage) {
            (_, Stage::Incoming(id)) if sent.contains(&id) => Stage::Arrived(id),
            (Role::Run { .. }, Stage::Arrived(_) | Stage::AtSwitchover(_) | Stage::Sent(_)) => {
                Stage::Starting
            }
            (Role::Run { .. }, Stage::Copying(..) | Stage::Cancelled(_)) => Stage::Running,
            (Role::Send { migration, step, .. }, stage) => match (step, stage) {
                (SendStep::Copy, Stage::Running | Stage::Cancelled(_)) => {
                    Stage::Copying(*migration, now_ms + COPY_MS)
                }
                (SendStep::Copy, Stage::Copying(id, until_ms)) if now_ms >= until_ms => {
                    Stage::AtSwitchover(id)
                }
                (SendStep::Switch, Stage::AtSwitchover(id)) => {
                    sent.insert(id);
                    Stage::Sent(id)
                }
                (SendStep::Cancel, Stage::Running | Stage::Copying(..) | Stage::AtSwitchover(_)) => {
                    Stage::Cancelled(*migration)
                }
                _ => stage,
            },
            (_, stage) => stage,
        }
    }

    fn observed(&self, vm: VmId) -> ObservedVm {
        let progress = SendProgress::default();
        let (process, receive, send) = match self.stage {
            Stage::Starting => (Process::Starting { doing: String::new() }, None, None),
            Stage::Running => (Process::Running, None, None),
            Stage::Incoming(id) => {
                (Process::Incoming, Some((id, ReceiveState::Ready(Endpoint::default()))), None)
            }
            Stage::Arrived(id) => (Process::Incoming, Some((id, ReceiveState::Arrived)), None),
            Stage::Copying(id, _) => (Process::Running, None, Some((id, SendState::Copying(progress)))),
            Stage::AtSwitchover(id) => {
                (Process::Outgoing, None, Some((id, SendState::AtSwitchover(progress))))
            }
            Stage::Sent(id) => {
                (Process::Outgoing, None, Some((id, SendState::Sent(MigrationFigures::default()))))
            }
            Stage::Cancelled(id) => (Process::Running, None, Some((id, SendState::Cancelled(String::new())))),
        };
        ObservedVm { receive, send, ..observed(vm, &self.name, self.incarnation, process) }
    }
}

#[derive(Default)]
pub(super) struct Agent {
    pub(super) guests: BTreeMap<VmId, Guest>,
    /// The last incarnation of each VM that has ended here. It outlives a loss of power.
    journal: BTreeMap<VmId, ObservedVm>,
    /// When each task ends, and how.
    tasks: BTreeMap<TaskId, (u64, TaskPhase)>,
    /// The maintenance program has begun to reboot the machine.
    pub(super) reboots: bool,
    /// The files of CDs are gone.
    pub(super) lacks_media: bool,
    pub(super) needs_media: bool,
}

impl Agent {
    pub(super) fn report(&self) -> Vec<ObservedVm> {
        let ended = self.journal.values().filter(|ended| !self.guests.contains_key(&ended.vm)).cloned();
        self.guests.iter().map(|(vm, guest)| guest.observed(*vm)).chain(ended).collect()
    }

    pub(super) fn ended_tasks(&self, now_ms: u64) -> Vec<ActReport> {
        let ended = self.tasks.iter().filter(|(_, (at_ms, _))| now_ms >= *at_ms);
        let report = |(task, (_, phase)): (&TaskId, &(u64, TaskPhase))| ActReport {
            task: *task,
            phase: *phase,
            progress_percent: 0,
            message: phase.to_string(),
            size: (*phase == TaskPhase::Succeeded).then(SnapshotSize::default),
            backup: None,
            boot_entries: Default::default(),
        };
        ended.map(report).collect()
    }

    fn take_tasks(&mut self, set: &DesiredSet, now_ms: u64) {
        self.tasks.retain(|task, _| set.acts.iter().any(|order| order.task == *task));
        for order in &set.acts {
            self.reboots |= order.act == Act::MaintenanceProgram && !self.tasks.contains_key(&order.task);
            self.tasks.entry(order.task).or_insert(match order.act {
                Act::Snapshot { .. } | Act::DropSnapshot { .. } | Act::MaintenanceProgram => {
                    (now_ms + QUICK_TASK_MS, TaskPhase::Succeeded)
                }
                _ => (now_ms + TASK_MS, TaskPhase::Failed),
            });
        }
    }

    pub(super) fn processes(&self) -> Vec<GuestProcess> {
        let process =
            |(vm, guest): (&VmId, &Guest)| GuestProcess { vm: *vm, incarnation: guest.incarnation, pid: 1 };
        self.guests.iter().map(process).collect()
    }

    pub(super) fn lose_power(&mut self) {
        for (vm, guest) in std::mem::take(&mut self.guests) {
            self.note_guest_end(vm, &guest, EndCause::Died);
        }
    }

    pub(super) fn kill(&mut self, vm: VmId, cause: EndCause) -> Result<(), String> {
        let Some(guest) = self.guests.remove(&vm) else { return Ok(()) };
        self.note_guest_end(vm, &guest, cause);
        if guest.executes() && !guest.was_cut_off && !guest.has_lost_storage {
            return Err(format!("the healthy guest {} was killed", guest.name));
        }
        Ok(())
    }

    fn note_guest_end(&mut self, vm: VmId, guest: &Guest, cause: EndCause) {
        let ever_ran = !matches!(guest.stage, Stage::Incoming(_) | Stage::Arrived(_));
        let process = Process::Ended { cause, message: String::new(), ever_ran };
        self.journal.insert(vm, observed(vm, &guest.name, guest.incarnation, process));
    }

    fn note_end(&mut self, vm: VmId, name: &Name, incarnation: Incarnation, cause: EndCause) {
        let process = Process::Ended { cause, message: String::new(), ever_ran: cause != EndCause::Refused };
        self.journal.insert(vm, observed(vm, name, incarnation, process));
    }

    /// Takes one step towards the desired set. Guests stay as they are while their writes are `is_stalled`.
    pub(super) fn converge(
        &mut self,
        set: &DesiredSet,
        sent: &mut BTreeSet<MigrationId>,
        is_stalled: bool,
        now_ms: u64,
    ) -> Result<(), String> {
        self.take_tasks(set, now_ms);
        for assignment in &set.assignments {
            self.replace(assignment)?;
            let Some(guest) =
                self.guests.get_mut(&assignment.vm).filter(|guest| !guest.is_frozen && !is_stalled)
            else {
                continue;
            };
            (guest.incarnation, guest.needs_guard) = (assignment.incarnation, assignment.ha.is_required);
            guest.stage = guest.next_stage(&assignment.role, sent, now_ms);
            guest.lock.take_if(|_| matches!(guest.stage, Stage::Sent(_)));
        }
        Ok(())
    }

    fn misses_medium(&self, assignment: &Assignment) -> bool {
        self.lacks_media
            && !assignment.spec.cdroms.is_empty()
            && (self.needs_media || !assignment.ha.is_restart)
    }

    /// Ends a process that is not to go on, and starts one that is missing.
    fn replace(&mut self, assignment: &Assignment) -> Result<(), String> {
        let (vm, incarnation) = (assignment.vm, assignment.incarnation);
        let ends = matches!(assignment.role, Role::Hold | Role::Discard { .. });
        let is_old = |guest: &Guest| {
            guest.incarnation != incarnation && Some(guest.incarnation) != assignment.continues
        };
        if self.guests.get(&vm).is_some_and(|guest| ends || is_old(guest)) {
            self.kill(vm, EndCause::Told)?;
        }
        let has_ended = self.journal.get(&vm).is_some_and(|ended| ended.incarnation >= incarnation);
        match assignment.role {
            Role::Discard { .. } => drop(self.journal.remove(&vm)),
            _ if has_ended || self.guests.contains_key(&vm) => {}
            Role::Run { received: false, .. }
                if assignment.continues.is_none() && self.misses_medium(assignment) =>
            {
                self.note_end(vm, &assignment.name, incarnation, EndCause::Refused);
            }
            Role::Run { received: false, .. } if assignment.continues.is_none() => {
                self.guests.insert(vm, Guest::new(assignment, Stage::Starting));
            }
            Role::Receive { migration, .. } => {
                self.guests.insert(vm, Guest::new(assignment, Stage::Incoming(migration)));
            }
            Role::Hold => self.note_end(vm, &assignment.name, incarnation, EndCause::Told),
            _ => self.note_end(vm, &assignment.name, incarnation, EndCause::Died),
        }
        Ok(())
    }
}

fn observed(vm: VmId, name: &Name, incarnation: Incarnation, process: Process) -> ObservedVm {
    ObservedVm {
        vm,
        name: name.clone(),
        incarnation,
        process,
        has_volumes: false,
        pid: None,
        vnc: None,
        saved: None,
        disk_bytes: BTreeMap::new(),
        taken_mib: None,
        built: None,
        guest: None,
        resumed_at_ms: None,
        halt: None,
        firmware: None,
        receive: None,
        send: None,
        fills: Default::default(),
        unmade_disks: Default::default(),
        settings: None,
    }
}
