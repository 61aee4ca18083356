//! The controllers are lost, and the cluster goes on from an old backup, or from a controller that was cut off.
//!
//! There is one log, so the old controllers end when the restored one starts. Hosts that they would still have are cut off instead.

use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{HostId, VmId};
use dunlin_service::calls::adoption::{self, Adopt};
use dunlin_state::State;

use crate::controllers::{decoded, encoded};
use crate::hypervisor::Stage;
use crate::net::Node;
use crate::world::TICK_MS;
use crate::{Mutant, World};

/// Ticks without controllers, in which the hosts finish the orders that they have.
const OUTAGE_TICKS: u32 = 300;
/// Ticks after the restore in which no guest may change: before the admin adopts any, and while that is done.
const WATCHED_TICKS: u32 = 100;

/// Where the restored state comes from.
pub(crate) enum Source {
    Backup(Box<State>),
    Survivor(usize),
}

/// A guest, with all that its user would notice.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RunningGuest {
    host: HostId,
    vm: VmId,
    stage: Stage,
    reboots: u32,
    /// Tells it from a later process of the same VM.
    serial: u64,
}

impl World {
    /// Takes a backup, or chooses the controller that is cut off from now on.
    pub(crate) fn choose_source(&mut self) -> Source {
        if self.rng.chance(50) {
            return Source::Backup(Box::new(decoded(&encoded(&self.whole_log))));
        }
        let members: Vec<_> =
            (0..self.controllers.len()).filter(|c| self.controllers[*c].applied > 0).collect();
        match self.rng.pick(&members) {
            Some(survivor) => Source::Survivor(survivor),
            None => Source::Backup(Box::new(self.whole_log.clone())),
        }
    }

    /// Keeps a survivor apart from the other controllers, whatever is repaired meanwhile.
    pub(crate) fn isolate(&mut self, source: &Source) {
        let Source::Survivor(survivor) = *source else { return };
        for other in 0..self.controllers.len() {
            self.net.cut(Node::Controller(survivor), Node::Controller(other));
            self.net.cut(Node::Controller(other), Node::Controller(survivor));
        }
    }

    pub(crate) async fn restore(&mut self, source: Source) {
        let (state, outcome) = match source {
            Source::Backup(state) => (*state, "backup restored"),
            Source::Survivor(c) => match self.controllers[c].replayed(&self.log) {
                // It has lost its data since it was chosen.
                empty if empty.index() == 0 => (self.whole_log.clone(), "backup restored"),
                state => (state, "survivor promoted"),
            },
        };
        self.lose_controllers().await;
        let guests = self.agreed_guests(&state);
        self.begin_history(state);
        for tick in 0..2 * WATCHED_TICKS {
            self.harmless_faults().await;
            if tick >= WATCHED_TICKS {
                self.adopt_one();
            }
            self.tick(TICK_MS).await;
            self.check_unchanged(&guests);
        }
        (self.breaks, self.plane.lock().breaks) = (true, true);
        self.count(outcome);
    }

    async fn lose_controllers(&mut self) {
        self.calm().await;
        (0..self.controllers.len()).for_each(|c| self.crash_controller(c));
        for _ in 0..OUTAGE_TICKS {
            (0..self.hosts.len()).for_each(|host| self.boot(host));
            self.tick(TICK_MS).await;
        }
    }

    fn guests(&self) -> Vec<RunningGuest> {
        let guest = |(host, process): (HostId, crate::hypervisor::Process)| {
            let crate::hypervisor::Process { vm, stage, reboots, serial, .. } = process;
            RunningGuest { host, vm, stage, reboots, serial }
        };
        self.processes().into_iter().map(guest).collect()
    }

    /// The guests that are as the lost cluster wanted them. A deletion in the backup was never taken back, and goes on.
    fn agreed_guests(&self, backup: &State) -> Vec<RunningGuest> {
        let is_agreed = |guest: &RunningGuest| {
            let Some(vm) = self.whole_log.vm(guest.vm) else { return false };
            let wanted = match (vm.status.phase, vm.spec.power) {
                (VmPhase::Running, Power::Running) => Stage::Running,
                (VmPhase::Paused, Power::Paused) => Stage::Paused,
                _ => return false,
            };
            let is_deleted = backup.vm(guest.vm).is_some_and(|vm| vm.status.phase == VmPhase::Deleting);
            (vm.status.host, &wanted) == (Some(guest.host), &guest.stage)
                && vm.status.task.is_none()
                && !is_deleted
        };
        self.guests().into_iter().filter(is_agreed).collect()
    }

    fn begin_history(&mut self, backup: State) {
        self.note(|| format!("the cluster is restored from index {}", backup.index()));
        self.earlier_snapshots.extend(self.requests.iter().filter_map(|request| match request.write {
            dunlin_state::Write::CreateSnapshot { uid, .. } => Some(uid),
            _ => None,
        }));
        self.whole_log = match self.mutant {
            Some(Mutant::BackupIsTakenAsOrder) => backup,
            _ => backup.restored(None, dunlin_model::Timestamp(self.now())),
        };
        self.log.clear();
        // Nobody repeats a request of the lost history, and none of its answers holds.
        self.requests.iter_mut().for_each(|request| request.answer = Some(Err(())));
        (self.leader, self.checked) = (None, usize::MAX);
        self.incarnations.forget_log();
        self.tasks = crate::invariants::tasks::Tasks::default();
        self.watchers.iter_mut().for_each(|watcher| watcher.begin_at(self.whole_log.revision()));
        for controller in self.controllers.iter_mut() {
            controller.restore(&self.whole_log);
            controller.up = controller.member;
        }
        for host in 0..self.hosts.len() {
            if self.rng.chance(25) {
                (0..self.controllers.len()).for_each(|c| self.net.cut(Node::Host(host), Node::Controller(c)));
            }
        }
    }

    async fn harmless_faults(&mut self) {
        let host = self.rng.index(self.hosts.len());
        match self.rng.below(300) {
            0 | 1 => self.hang_up(host),
            2 => self.kill_agent(host).await,
            3 => self.change_leader(),
            4 => self.partition(),
            _ => {}
        }
        self.mend_some().await;
    }

    /// A restore changes no running guest, and neither does its adoption.
    fn check_unchanged(&self, before: &[RunningGuest]) {
        let now = self.guests();
        if let Some(changed) = before.iter().find(|guest| !now.contains(guest)) {
            self.fail(&format!("the restore has changed {changed:?}"));
        }
    }

    /// Now and then, the admin adopts a guest that is newer than the backup.
    pub(crate) fn adopt_one(&mut self) {
        let strangers = self.whole_log.hosts().flat_map(|host| &host.status.strangers);
        let strangers: Vec<_> = strangers.map(|guest| guest.vm).collect();
        let (Some(leader), Some(vm)) = (self.true_leader(), self.rng.pick(&strangers)) else { return };
        if !self.rng.chance(15) {
            return;
        }
        let controller = &mut self.controllers[leader];
        for host in &self.hosts {
            if let (Some(agent), Some(end)) = (&host.agent, controller.sessions.get(&host.id)) {
                controller.observed.take_unmanaged(host.id, end.session, agent.unmanaged());
            }
        }
        let request = Adopt { name: vm.to_string(), ..Adopt::default() };
        match adoption::write(&controller.state, &controller.observed, &request) {
            Ok(write) => {
                self.propose_once(leader, write);
                self.count("adoption");
            }
            Err(refusal) => self.note(|| format!("{vm} is not adopted: {}", refusal.message)),
        }
    }
}
