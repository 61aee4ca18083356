//! Tests of the protection from deletion.

use dunlin_model::task::Act;
use dunlin_model::vm::{GuestAgent, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Kind, Labels};

use super::disk_moves::task_about;
use super::volumes::{name, try_set};
use super::{Fleet, backups, vm_id};
use crate::command::Write;

#[test]
fn nothing_deletes_a_protected_vm_or_its_disks() {
    let mut fleet = Fleet::new(1);
    fleet.running(1, 0, 64);
    let (uid, open) = (vm_id(1), VmSpec::clone(&fleet.state.vm(vm_id(1)).unwrap().spec));
    let protected = VmSpec { protected: true, ..open.clone() };
    try_set(&mut fleet, 1, protected.clone()).unwrap();
    let revision = fleet.state.vm(uid).unwrap().metadata.revision;
    let update = |spec| Write::UpdateVm { uid, revision, labels: Labels::new(), spec };
    for write in [
        Write::DeleteVm { uid },
        Write::Checked {
            expect: None,
            claim: None,
            asked: String::new(),
            write: Box::new(Write::DeleteVm { uid }),
        },
        Write::ReleaseVm { uid },
        task_about(1, Act::DiscardDisk { disk: name("vda") }, Kind::Vm, uid.0),
        Write::RestoreVm {
            backup: backups::BACKUP,
            notes: Vec::new(),
            fills: Default::default(),
            write: Box::new(update(open.clone())),
        },
        update(VmSpec { transient: true, ..protected }),
    ] {
        let refused = fleet.write_refused(write);
        assert!(
            refused.code == ErrorCode::WrongState && refused.message.contains("vm1 --no-protect"),
            "{refused}"
        );
    }
    try_set(&mut fleet, 1, open).unwrap();
    fleet.write_ok(Write::DeleteVm { uid });
    assert_eq!(fleet.state.vm(uid).unwrap().status.phase, VmPhase::Deleting);
}

#[test]
fn a_revert_keeps_the_protection_and_the_start_order() {
    let start_order = serde_json::from_str(r#"{"order": 1, "delay_s": 5}"#).unwrap();
    let now = VmSpec { protected: true, start_order, ..VmSpec::new(64) };
    assert_eq!(now.reverted_to(&VmSpec::new(32)), VmSpec { mem_mib: 32, ..now });
}

#[test]
fn a_revert_keeps_ha_the_vnc_password_and_the_ban_on_exec() {
    let spec = |ha, vnc, exec| VmSpec {
        ha: serde_json::from_str(ha).unwrap(),
        vnc: serde_json::from_str(vnc).unwrap(),
        guest_agent: Some(GuestAgent { exec }),
        ..VmSpec::new(64)
    };
    let (open, guarded) = (spec("null", "{}", true), spec("{}", r#"{"password": "secret"}"#, false));
    let state = Fleet::new(1).state;
    assert_eq!(state.reverted_spec(&guarded, &open), guarded);
    assert_eq!(state.reverted_spec(&open, &guarded), VmSpec { vnc: guarded.vnc.clone(), ..open });
}
