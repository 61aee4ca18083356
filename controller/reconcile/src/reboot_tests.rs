//! Tests of reboots with and without a pending change.

use dunlin_model::cluster::BalanceMode;
use dunlin_model::observed::{ActReport, Report};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Power, Vm, VmPhase, VmSpec};
use dunlin_model::{Kind, Labels, TaskId, Timestamp};
use dunlin_state::{Command, Seen, Write};
use uuid::Uuid;

use super::balance_tests::{Fleet, host, vm};
use super::{desired_set, task};

const REBOOT: TaskId = TaskId(Uuid::from_u128(6));

impl Fleet {
    /// A cluster whose first VM is being rebooted, after its memory was set to `mem_mib`. It runs with 256 MiB.
    fn rebooting(mem_mib: u64) -> Self {
        let mut fleet = Self::new(BalanceMode::Off);
        let revision = fleet.first().metadata.revision;
        let spec = VmSpec { mem_mib, ..VmSpec::clone(&fleet.first().spec) };
        fleet.write(Write::UpdateVm { uid: vm(0), revision, labels: Labels::new(), spec });
        let driver =
            |fleet: &Self| fleet.state.host(host(0)).unwrap().status.capabilities.clone().into_inner();
        let mut capabilities = driver(&fleet);
        capabilities.drivers[0].powers.insert(dunlin_model::capabilities::DriverPower::Shutdown);
        fleet.ok(&Command::SetCapabilities { host: host(0), session: 1, capabilities });
        fleet.start_task(REBOOT, Act::Reboot { timeout_s: 9 });
        fleet
    }

    fn first(&self) -> &Vm {
        self.state.vm(vm(0)).unwrap()
    }

    fn start_task(&mut self, uid: TaskId, act: Act) {
        let name = act.as_str().parse().unwrap();
        let spec = TaskSpec { act, kind: Kind::Vm, uid: vm(0).0, name: "v0".parse().unwrap() };
        self.write(Write::CreateTask { uid, name, spec });
    }

    fn observe_first(&mut self, seen: Seen) {
        let incarnation = self.first().status.incarnation;
        self.ok(&Command::Observe { vm: vm(0), host: host(0), incarnation, seen });
    }

    fn bind_first(&mut self) {
        let (generation, incarnation) = (self.first().metadata.generation, self.first().status.incarnation);
        self.ok(&Command::BindVm { vm: vm(0), generation, incarnation, host: host(0), why: None });
    }

    fn report_reboot(&mut self, phase: TaskPhase) {
        let message = String::new();
        let act = ActReport {
            task: REBOOT,
            phase,
            progress_percent: 0,
            message,
            size: None,
            backup: None,
            boot_entries: Default::default(),
        };
        self.observed.take_in(host(0), 1, Report { acts: vec![act], ..Report::default() });
    }

    fn ordered(&self) -> Vec<Act> {
        let set = desired_set(&self.state, &self.observed, host(0), Timestamp(self.now)).unwrap();
        set.acts.into_iter().map(|order| order.act).collect()
    }

    /// The phase of the reboot after the leader's next step.
    fn reboot_phase(&mut self) -> TaskPhase {
        let mut commands = Vec::new();
        task::step(&self.state, &self.observed, Timestamp(self.now), (&mut None, &mut None), &mut commands);
        commands.iter().for_each(|command| self.ok(command));
        self.state.task(REBOOT).unwrap().status.phase
    }
}

/// Without a pending change the host reboots the guest in its process.
#[test]
fn an_unchanged_vm_keeps_its_process() {
    let mut fleet = Fleet::rebooting(256);
    assert_eq!(fleet.ordered(), [Act::Reboot { timeout_s: 9 }]);
    fleet.report_reboot(TaskPhase::Succeeded);
    assert_eq!(fleet.reboot_phase(), TaskPhase::Succeeded);
}

/// With one the host shuts the guest down, and the task ends when the new process runs, or cannot be started.
#[test]
fn a_changed_vm_gets_a_new_process() {
    let refused = Seen::Refused { message: "no".to_owned() };
    for (seen, end) in
        [(Seen::Running { pid: None, vnc: None }, TaskPhase::Succeeded), (refused, TaskPhase::Failed)]
    {
        let mut fleet = Fleet::rebooting(512);
        assert_eq!(fleet.ordered(), [Act::Shutdown { timeout_s: 9 }]);
        fleet.report_reboot(TaskPhase::Succeeded);
        assert!(!fleet.reboot_phase().is_terminal());
        fleet.observe_first(Seen::PoweredOff);
        let first = fleet.first();
        assert_eq!(
            (first.status.phase, first.spec.power, first.status.restarts),
            (VmPhase::Pending, Power::Running, 0)
        );
        assert_eq!((fleet.reboot_phase(), fleet.ordered()), (TaskPhase::Running, Vec::new()));
        fleet.bind_first();
        fleet.observe_first(seen);
        assert_eq!(fleet.reboot_phase(), end);
        assert!(fleet.first().status.pending.is_empty());
    }
}

/// A guest stays off if its reboot has timed out or was cancelled, or if somebody has stopped the VM meanwhile.
#[test]
fn a_reboot_that_was_overtaken_starts_nothing() {
    let overtakers: [fn(&mut Fleet); 4] = [
        |fleet| {
            fleet.report_reboot(TaskPhase::Failed);
            assert_eq!(fleet.reboot_phase(), TaskPhase::Failed);
        },
        |fleet| fleet.write(Write::CancelTask { uid: REBOOT }),
        |fleet| fleet.write(Write::SetPower { uid: vm(0), power: Power::Stopped }),
        |fleet| fleet.start_task(TaskId(Uuid::from_u128(7)), Act::Shutdown { timeout_s: 9 }),
    ];
    for overtake in overtakers {
        let mut fleet = Fleet::rebooting(512);
        overtake(&mut fleet);
        fleet.observe_first(Seen::PoweredOff);
        assert_eq!((fleet.first().status.phase, fleet.reboot_phase()), (VmPhase::Stopped, TaskPhase::Failed));
    }
}
