//! Tests of VMs with saved memory.

use dunlin_model::vm::{MEMORY_DROPPED, Power, SavedState, Vm, VmPhase};
use dunlin_model::{Labels, Level};

use super::{Fleet, host_id, vm_id};
use crate::command::{Seen, Write};

fn saved(level: Level) -> Fleet {
    let mut fleet = Fleet::at(level, 1);
    fleet.running(1, 0, 64);
    let saved = SavedState { host: host_id(0), path: "/saved".to_owned(), size_bytes: 3 };
    fleet.observe(1, Seen::Saved(saved)).unwrap();
    fleet
}

fn vm(fleet: &Fleet) -> Vm {
    fleet.state.vm(vm_id(1)).unwrap().clone()
}

const CUT: Write =
    Write::SetPower { uid: super::VmId(uuid::Uuid::from_u64_pair(2, 1)), power: Power::Stopped };

/// Cutting the power of a saved VM discards its memory, and the VM says so. The next start boots it.
#[test]
fn a_power_cut_drops_saved_memory() {
    let mut fleet = saved(Level::NEWEST);
    fleet.write_ok(CUT);
    let status = vm(&fleet).status;
    assert_eq!(
        (status.phase, status.saved, status.reason.as_str()),
        (VmPhase::Stopped, None, MEMORY_DROPPED)
    );
    assert!(status.message.contains("saved memory was discarded"), "{}", status.message);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    assert_eq!((vm(&fleet).status.phase, vm(&fleet).status.reason), (VmPhase::Pending, String::new()));
}

#[test]
fn a_power_cut_during_a_resume_leaves_the_vm_stopped() {
    let mut fleet = saved(Level::NEWEST);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.bind(1, 0).unwrap();
    fleet.write_ok(CUT);
    fleet.observe(1, Seen::Stopped).unwrap();
    assert_eq!((vm(&fleet).status.phase, vm(&fleet).status.saved), (VmPhase::Stopped, None));
}

/// A spec that is written again also says Stopped, but does not discard the memory, even if it cancels a start.
#[test]
fn nothing_else_drops_it() {
    let mut fleet = saved(Level::NEWEST);
    let spec = vm(&fleet).spec.into_inner();
    let labels: Labels = [("tier".to_owned(), "web".to_owned())].into();
    let write_again = |fleet: &mut Fleet| {
        let (uid, revision) = (vm_id(1), vm(fleet).metadata.revision);
        fleet.write_ok(Write::UpdateVm { uid, revision, labels: labels.clone(), spec: spec.clone() });
        assert_eq!(vm(fleet).status.phase, VmPhase::Saved);
    };
    write_again(&mut fleet);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    write_again(&mut fleet);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.write_ok(CUT);
    assert_eq!(vm(&fleet).status.phase, VmPhase::Stopped, "a cut drops it while the VM waits, too");

    let mut before = saved(Level(2));
    before.write_ok(CUT);
    assert_eq!(vm(&before).status.phase, VmPhase::Saved, "as at the level of the log");
}
