//! A host of the simulation: guest processes, what the agent keeps on disk, and the agent itself.
//!
//! It follows docs/life-cycle.md alone, not the real agent, and so checks that document as well. Guest processes survive the
//! death of the agent, but not a loss of power, which only leaves what is on disk.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::desired::{Assignment, DesiredSet, Role, SendStep};
use dunlin_model::observed::{ActReport, EndCause, ObservedVm, SavedFile};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::Power;
use dunlin_model::vm::fill::FillProgress;
use dunlin_model::{HostId, Incarnation, MigrationId, Name, Revision, SnapshotId, TaskId, VmId};

use super::Rng;

pub(super) type Said = (BTreeMap<VmId, ObservedVm>, BTreeMap<TaskId, ActReport>, Revision);

#[derive(Debug)]
pub(super) struct Host {
    pub(super) id: HostId,
    pub(super) powered: bool,
    pub(super) agent_up: bool,
    pub(super) session: Option<u64>,
    pub(super) processes: BTreeMap<VmId, Guest>,
    pub(super) disk: BTreeMap<VmId, Record>,
    pub(super) journal: BTreeMap<TaskId, ActReport>,
    /// Saves whose guest has ended: the time at which the file is complete, the task, the VM and the path of the file.
    saves: Vec<(u64, TaskId, VmId, String)>,
    /// The last desired set. It is lost when the agent dies, as is `said`.
    pub(super) set: Option<DesiredSet>,
    pub(super) said: Option<Said>,
    /// The snapshots that are on its disks.
    pub(super) kept: BTreeSet<(VmId, SnapshotId)>,
    /// Whether it has ever lost its disk and got a new one.
    pub(super) lost_disk: bool,
    pub(super) capabilities: HostCapabilities,
}

/// What the agent keeps on disk about one VM.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) highest: Incarnation,
    /// The last incarnation for which a process was started.
    pub(super) begun: Option<Incarnation>,
    /// The last incarnation that has ended and never runs here again: with the cause, a message, and whether it ever ran.
    pub(super) ended: Option<(Incarnation, EndCause, String, bool)>,
    pub(super) ever_ran: bool,
    pub(super) volumes: bool,
    pub(super) saved: Option<SavedFile>,
    pub(super) receive: Option<MigrationId>,
    pub(super) fills: BTreeMap<Name, FillProgress>,
}

/// A guest process.
#[derive(Clone, Debug)]
pub(super) struct Guest {
    pub(super) incarnation: Incarnation,
    pub(super) stage: Stage,
    pub(super) send: Option<(MigrationId, Send)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Starting {
        ready_at: u64,
    },
    Running,
    Paused,
    Incoming {
        migration: MigrationId,
        ready_at: u64,
        arrived: bool,
    },
    /// Stopped at the switch-over point, or later.
    Still,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Send {
    Copying {
        until: u64,
    },
    AtSwitchover,
    /// Told to send the rest, which is on its way.
    Passing {
        until: u64,
    },
    Sent,
    /// The stream broke: for an instant the hypervisor lets the guest run, until the driver stops it again.
    Blink,
    Holding,
    Cancelled,
}

impl Guest {
    /// Whether its vCPUs execute.
    pub(super) fn executes(&self) -> bool {
        self.stage == Stage::Running || matches!(self.send, Some((_, Send::Blink)))
    }
}

impl Host {
    pub(super) fn new(id: HostId) -> Self {
        Self {
            id,
            powered: true,
            agent_up: true,
            session: None,
            processes: BTreeMap::new(),
            disk: BTreeMap::new(),
            journal: BTreeMap::new(),
            saves: Vec::new(),
            set: None,
            said: None,
            kept: BTreeSet::new(),
            lost_disk: false,
            capabilities: super::capabilities(),
        }
    }

    /// Is the act a part of a backup? The simulation of sites carries those out, since it has the pool and the data of the disks.
    pub(super) fn leaves_to_pool(&self, act: &Act) -> bool {
        let has_pool = self.set.iter().flat_map(|set| set.pools.values()).any(|pool| pool.site.is_some());
        act.is_of_backups() || has_pool && matches!(act, Act::Snapshot { .. })
    }

    /// Ends the guest process, and records the cause for good.
    pub(super) fn end(&mut self, vm: VmId, cause: EndCause, message: &str) {
        let Some(guest) = self.processes.remove(&vm) else { return };
        if let Some(record) = self.disk.get_mut(&vm) {
            record.ended = Some((guest.incarnation, cause, message.to_owned(), record.ever_ran));
        }
    }

    pub(super) fn crash_agent(&mut self) {
        self.agent_up = false;
        self.set = None;
        self.said = None;
    }

    pub(super) fn lose_power(&mut self) {
        self.powered = false;
        self.crash_agent();
        self.processes.clear();
    }

    /// After a loss of power, the agent finds no process for an incarnation that it had started: that incarnation has ended.
    pub(super) fn find_again(&mut self) {
        for (vm, record) in &mut self.disk {
            let Some(begun) = record.begun else { continue };
            let closed = record.ended.as_ref().is_some_and(|(ended, ..)| *ended >= begun);
            if !closed && !self.processes.contains_key(vm) {
                record.ended =
                    Some((begun, EndCause::Died, "its process is gone".to_owned(), record.ever_ran));
            }
        }
    }

    pub(super) fn take_set(&mut self, set: DesiredSet) {
        if self.set.as_ref().is_none_or(|have| have.generation <= set.generation) {
            self.set = Some(set);
        }
    }

    /// Completes the files of saves whose time has come. If the agent was down meanwhile, it finds them complete.
    fn finish_saves(&mut self, now: u64) {
        let whole = self.saves.iter().filter(|(at, ..)| *at <= now).cloned().collect::<Vec<_>>();
        self.saves.retain(|(at, ..)| *at > now);
        for (_, task, vm, path) in whole {
            let Some(record) = self.disk.get_mut(&vm) else { continue };
            let incarnation = record.begun.unwrap_or_default();
            record.saved = Some(SavedFile { path, size_bytes: 1, incarnation });
            if let Some(report) = self.journal.get_mut(&task) {
                report.phase = TaskPhase::Succeeded;
            }
        }
    }

    /// Does a part of what the desired set asks for. The rest waits for later ticks, as real work does.
    pub(super) fn converge(&mut self, rng: &mut Rng, now: u64) {
        self.finish_saves(now);
        let Some(set) = self.set.clone() else { return };
        for one in &set.assignments {
            if rng.chance(70) {
                self.assign(one, rng, now);
            }
        }
        for order in &set.acts {
            if !rng.chance(50) || self.journal.contains_key(&order.task) || self.leaves_to_pool(&order.act) {
                continue;
            }
            if order.act.snapshot().is_some() {
                self.keep(order);
            } else {
                self.begin(order.task, order.vm, order.incarnation, &order.act, now);
            }
        }
        self.journal.retain(|task, _| set.acts.iter().any(|order| order.task == *task));
    }

    fn begin(&mut self, task: TaskId, vm: VmId, incarnation: Incarnation, act: &Act, now: u64) {
        let guest = self.processes.get(&vm).filter(|guest| guest.incarnation == incarnation);
        let ready = guest.is_some_and(|guest| {
            matches!(guest.stage, Stage::Running | Stage::Paused) && guest.send.is_none()
        });
        let mut phase = if ready { TaskPhase::Succeeded } else { TaskPhase::Failed };
        match act {
            Act::Shutdown { .. } if ready => self.end(vm, EndCause::GuestShutdown, "powered off"),
            Act::Save if ready => {
                self.end(vm, EndCause::Told, "saved");
                self.saves.push((now + 100, task, vm, format!("/saved/{vm}/{incarnation}")));
                phase = TaskPhase::Running;
            }
            _ => {}
        }
        let report = ActReport {
            task,
            phase,
            progress_percent: 100,
            message: "as it was found".to_owned(),
            size: None,
            backup: None,
            boot_entries: Default::default(),
        };
        self.journal.insert(task, report);
    }

    /// Ends a guest by saving it, as an agent does that cannot report it.
    pub(super) fn saved_alone(&mut self, vm: VmId, path: String) {
        self.end(vm, EndCause::Told, "saved");
        let record = self.disk.get_mut(&vm).unwrap();
        let incarnation = record.begun.unwrap_or_default();
        record.saved = Some(SavedFile { path, size_bytes: 1, incarnation });
    }

    fn assign(&mut self, one: &Assignment, rng: &mut Rng, now: u64) {
        if matches!(one.role, Role::Discard { .. } | Role::Release) {
            self.processes.remove(&one.vm);
            self.disk.remove(&one.vm);
            self.kept.retain(|(vm, _)| *vm != one.vm);
            return;
        }
        let record = self.disk.entry(one.vm).or_insert_with(|| Record {
            name: one.name.clone(),
            highest: Incarnation(0),
            begun: None,
            ended: None,
            ever_ran: false,
            volumes: false,
            saved: None,
            receive: None,
            fills: BTreeMap::new(),
        });
        if one.incarnation < record.highest {
            return;
        }
        record.highest = one.incarnation;
        match &one.role {
            Role::Run { power, restore_from, received, .. } => {
                self.run(one, *power, restore_from.as_deref(), *received, rng, now);
            }
            Role::Hold => {
                self.hold(one);
                if one.drop_saved {
                    self.disk.get_mut(&one.vm).unwrap().saved = None;
                }
            }
            Role::Receive { migration, .. } => self.receive(one, *migration, rng, now),
            Role::Send { migration, step, power, .. } => self.send(one, *migration, *step, *power, rng, now),
            Role::Adopt { power } => self.run(one, *power, None, true, rng, now),
            Role::Discard { .. } | Role::Release => {}
            Role::ReceiveFiles { .. } | Role::SendFiles { .. } => {
                unreachable!("only VMs of QEMU migrate offline")
            }
        }
    }

    fn drop_lower(&mut self, one: &Assignment) {
        let keep =
            |guest: &Guest| guest.incarnation == one.incarnation || Some(guest.incarnation) == one.continues;
        if self.processes.get(&one.vm).is_some_and(|guest| !keep(guest)) {
            self.end(one.vm, EndCause::Told, "an older incarnation");
        }
    }

    fn closed(&self, one: &Assignment) -> bool {
        let record = &self.disk[&one.vm];
        record.ended.as_ref().is_some_and(|(ended, ..)| *ended >= one.incarnation)
    }

    fn run(
        &mut self,
        one: &Assignment,
        power: Power,
        restore_from: Option<&str>,
        received: bool,
        rng: &mut Rng,
        now: u64,
    ) {
        self.drop_lower(one);
        if self.processes.contains_key(&one.vm) {
            self.carry_on(one, power, received, now);
        } else if !self.closed(one) && !received && one.continues.is_none() {
            self.start(one, restore_from, rng, now);
        }
    }

    /// Starts a process. Now and then the host refuses to.
    fn start(&mut self, one: &Assignment, restore_from: Option<&str>, rng: &mut Rng, now: u64) {
        let record = self.disk.get_mut(&one.vm).unwrap();
        if rng.chance(3) {
            record.ended = Some((one.incarnation, EndCause::Refused, "bad disk".to_owned(), false));
            return;
        }
        if let Some(file) = restore_from {
            // Removed before the guest runs, so that it is never restored twice.
            let have = record.saved.take();
            if have.as_ref().map(|saved| saved.path.as_str()) != Some(file) {
                let words = "the saved memory is not there".to_owned();
                record.ended = Some((one.incarnation, EndCause::Refused, words, false));
                return;
            }
        }
        record.begun = Some(one.incarnation);
        record.ever_ran = false;
        record.volumes = record.volumes || one.spec.has_local_disks();
        let stage = Stage::Starting { ready_at: now + rng.below(300) };
        self.processes.insert(one.vm, Guest { incarnation: one.incarnation, stage, send: None });
    }

    /// The existing process continues, and runs or is paused as asked.
    fn carry_on(&mut self, one: &Assignment, power: Power, received: bool, now: u64) {
        let record = self.disk.get_mut(&one.vm).unwrap();
        let guest = self.processes.get_mut(&one.vm).unwrap();
        if guest.incarnation != one.incarnation {
            // The guest continues here after a hand-back.
            guest.incarnation = one.incarnation;
            record.begun = Some(one.incarnation);
            guest.send = None;
            guest.stage = Stage::Paused;
        }
        match (&guest.stage, &guest.send) {
            (Stage::Incoming { arrived: true, .. }, _) if received => {
                guest.stage = Stage::Paused;
                record.receive = None;
            }
            (Stage::Starting { ready_at }, _) if *ready_at <= now => guest.stage = Stage::Paused,
            (_, Some((_, Send::Copying { .. } | Send::AtSwitchover | Send::Cancelled))) => {
                guest.send = None;
                guest.stage = Stage::Paused;
            }
            _ => {}
        }
        if matches!(guest.stage, Stage::Running | Stage::Paused) {
            record.ever_ran |= power == Power::Running;
            guest.stage = if power == Power::Running { Stage::Running } else { Stage::Paused };
        }
    }

    fn hold(&mut self, one: &Assignment) {
        let current = self.processes.get(&one.vm).is_some_and(|guest| {
            guest.incarnation == one.incarnation || Some(guest.incarnation) == one.continues
        });
        let ran = current && self.disk[&one.vm].ever_ran;
        if self.processes.remove(&one.vm).is_some() || !self.closed(one) {
            let record = self.disk.get_mut(&one.vm).unwrap();
            record.ended = Some((one.incarnation, EndCause::Told, "held".to_owned(), ran));
        }
    }

    fn receive(&mut self, one: &Assignment, migration: MigrationId, rng: &mut Rng, now: u64) {
        self.drop_lower(one);
        if self.processes.contains_key(&one.vm) || self.closed(one) {
            return;
        }
        let record = self.disk.get_mut(&one.vm).unwrap();
        record.receive = Some(migration);
        if rng.chance(3) {
            record.ended = Some((one.incarnation, EndCause::Refused, "no port".to_owned(), false));
            return;
        }
        record.begun = Some(one.incarnation);
        record.ever_ran = false;
        record.volumes = record.volumes || one.spec.has_local_disks();
        let stage = Stage::Incoming { migration, ready_at: now + rng.below(300), arrived: false };
        self.processes.insert(one.vm, Guest { incarnation: one.incarnation, stage, send: None });
    }

    fn send(
        &mut self,
        one: &Assignment,
        migration: MigrationId,
        step: SendStep,
        power: Power,
        rng: &mut Rng,
        now: u64,
    ) {
        let Some(guest) = self.processes.get_mut(&one.vm) else { return };
        if guest.incarnation != one.incarnation {
            return;
        }
        let go_on = |guest: &mut Guest| {
            guest.stage = if power == Power::Running { Stage::Running } else { Stage::Paused };
        };
        let ours = guest.send.as_ref().filter(|(id, _)| *id == migration).map(|(_, send)| send.clone());
        match (step, ours) {
            (SendStep::Copy, None) if matches!(guest.stage, Stage::Running | Stage::Paused) => {
                guest.send = Some((migration, Send::Copying { until: now + rng.below(1_500) }));
            }
            (SendStep::Switch, Some(Send::AtSwitchover)) => {
                guest.send = Some((migration, Send::Passing { until: now + rng.below(400) }));
            }
            (SendStep::Cancel, Some(Send::Copying { .. } | Send::AtSwitchover)) => {
                guest.send = Some((migration, Send::Cancelled));
                go_on(guest);
            }
            _ => {}
        }
    }
}
