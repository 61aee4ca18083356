//! Tests of the order of starts.

use dunlin_model::cluster::BalanceMode;
use dunlin_model::vm::{Power, StartOrder, Vm, VmPhase, VmSpec};
use dunlin_model::{Labels, Timestamp};
use dunlin_state::{Command, Seen, Write};

use super::balance_tests::{Fleet, host, runs, vm};
use super::{Memory, Observed};

const HOLD_UP_MS: u64 = 180_000;

impl Fleet {
    /// Creates a VM that is to run, on a host of its own.
    fn create_in_order(&mut self, number: u64, (order, delay_s): (u32, u32), mem_mib: u64) {
        let start_order = Some(StartOrder { order, delay_s });
        let mut spec = VmSpec { power: Power::Running, start_order, ..VmSpec::new(mem_mib) };
        spec.placement.host = Some(format!("h{}", number % 3).parse().unwrap());
        let name = format!("v{number}").parse().unwrap();
        self.write(Write::CreateVm { uid: vm(number), own_uid: false, name, labels: Labels::new(), spec });
    }

    fn numbered(&self, number: u64) -> &Vm {
        self.state.vm(vm(number)).unwrap()
    }

    /// Lets time pass, and carries out what a new leader places. Returns the names of the VMs that got a host.
    fn started_after(&mut self, ms: u64) -> Vec<String> {
        self.now += ms;
        let mut started = Vec::new();
        for command in Memory::default().step(&self.state, &self.observed, Timestamp(self.now)) {
            if let Command::BindVm { vm, .. } = &command {
                started.push(self.state.vm(*vm).unwrap().metadata.name.to_string());
            }
            if matches!(command, Command::BindVm { .. } | Command::ExplainPending { .. }) {
                self.ok(&command);
            }
        }
        started
    }

    fn comes_up(&mut self, number: u64) {
        let (incarnation, seen) =
            (self.numbered(number).status.incarnation, Seen::Running { pid: None, vnc: None });
        self.ok(&Command::Observe { vm: vm(number), host: host(number % 3), incarnation, seen });
        self.hear(number % 3, vec![runs(number, incarnation.0)]);
    }
}

#[test]
fn each_order_waits_for_the_lower_ones_and_their_delay() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    fleet.create_in_order(10, (3, 0), 64);
    fleet.create_in_order(11, (2, 0), 64);
    fleet.create_in_order(13, (1, 600), 64);
    assert_eq!(fleet.started_after(0), ["v13"]);
    assert!(fleet.numbered(11).status.message.contains("after VM v13"));
    fleet.comes_up(13);
    // The delay is longer than the bound, which has not begun for the second order.
    assert!(fleet.started_after(599_999).is_empty());
    assert!(fleet.numbered(11).status.message.contains("600 s after VM v13"));
    assert_eq!(fleet.started_after(1), ["v11"]);
    fleet.comes_up(11);
    assert_eq!(fleet.started_after(0), ["v10"]);
}

#[test]
fn a_vm_that_cannot_start_holds_up_the_others_for_a_while() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    fleet.create_in_order(10, (1, 0), 1 << 20);
    fleet.create_in_order(11, (2, 0), 64);
    fleet.create_in_order(13, (3, 0), 64);
    assert!(fleet.started_after(HOLD_UP_MS - 1).is_empty());
    assert_eq!(fleet.started_after(1), ["v11"]);
    assert_eq!(fleet.numbered(10).status.phase, VmPhase::Pending);
}

#[test]
fn a_vm_that_stays_off_holds_up_nobody() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    fleet.create_in_order(10, (1, 60), 64);
    fleet.write(Write::SetPower { uid: vm(10), power: Power::Stopped });
    fleet.create_in_order(11, (2, 0), 64);
    assert_eq!(fleet.started_after(0), ["v11"]);
}

/// After a power cut the first VM is Running in the state, while its host is still away.
#[test]
fn a_host_that_is_not_back_yet_is_waited_for() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    fleet.create_in_order(10, (1, 0), 64);
    fleet.started_after(0);
    fleet.comes_up(10);
    fleet.now += 10 * HOLD_UP_MS;
    fleet.observed = Observed::new(Timestamp(fleet.now));
    fleet.hear(2, Vec::new());
    fleet.create_in_order(11, (2, 0), 64);
    assert!(fleet.started_after(HOLD_UP_MS - 1).is_empty());
    assert_eq!(fleet.started_after(1), ["v11"]);
}
