//! Tests of the choice between a reboot in the same process and a cold one.

use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{VmPhase, VmSpec};
use dunlin_model::{Kind, Labels, Level, TaskId};
use uuid::Uuid;

use super::{Fleet, vm_id};
use crate::command::{Seen, Write};

/// A cluster with a running VM whose new memory is pending.
fn changed(level: Level) -> Fleet {
    let mut fleet = Fleet::at(level, 2);
    fleet.running(1, 0, 64);
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    let (revision, spec) = (vm.metadata.revision, VmSpec { mem_mib: 128, ..VmSpec::clone(&vm.spec) });
    fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
    fleet
}

fn reboot() -> Write {
    let (act, name) = (Act::Reboot { timeout_s: 9 }, "vm1".parse().unwrap());
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(1).0, name };
    Write::CreateTask { uid: TaskId(Uuid::from_u128(6)), name: "reboot".parse().unwrap(), spec }
}

/// Below their feature level there are no cold reboots, and a guest that powers off stays off.
#[test]
fn cold_reboots_need_their_level() {
    for (level, phase) in [(Level(3), VmPhase::Stopped), (Level::COLD_REBOOTS, VmPhase::Pending)] {
        let mut fleet = changed(level);
        fleet.write_ok(reboot());
        fleet.observe(1, Seen::PoweredOff).unwrap();
        assert_eq!(fleet.state.vm(vm_id(1)).unwrap().status.phase, phase, "level {level}");
    }
}

/// A cold reboot does not end a process that a migration needs.
#[test]
fn a_cold_reboot_waits_for_a_migration() {
    let mut fleet = changed(Level::NEWEST);
    fleet.write_ok(Fleet::migration(1, 1, None));
    let refused = fleet.write_refused(reboot()).message;
    assert!(refused.contains("is being migrated") && refused.contains("mem_mib"), "{refused}");
}
