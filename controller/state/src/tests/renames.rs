//! Tests of renaming VMs.

use dunlin_model::vm::{Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Kind, Labels, Level, PoolId};
use serde_json::json;

use super::volumes::{self, name};
use super::{Fleet, backups, vm_id};
use crate::command::{Command, NewVm, Write};

fn vm(fleet: &Fleet, number: u64) -> &Vm {
    fleet.state.vm(vm_id(number)).unwrap()
}

fn rename(fleet: &Fleet, number: u64, to: &str) -> Write {
    Write::RenameVm { uid: vm_id(number), revision: vm(fleet, number).metadata.revision, name: name(to) }
}

/// Creates a highly available VM as a clone, which needs no hosts that could restart it.
fn follower(fleet: &mut Fleet, number: u64, after: &str) {
    let ha = serde_json::from_value(json!({"after": [after]})).unwrap();
    let (spec, labels) = (VmSpec { ha, ..VmSpec::new(64) }, Labels::new());
    let new = NewVm { uid: vm_id(number), own_uid: false, name: name(&format!("vm{number}")), labels, spec };
    fleet.write_ok(Write::CloneVm { from: vm_id(1), new, disk_copies: Default::default() });
}

#[test]
fn a_running_vm_keeps_everything_but_its_name() {
    let mut fleet = volumes::fleet();
    volumes::run(&mut fleet, 1, volumes::with(false));
    let before = vm(&fleet, 1).clone();
    fleet.write_ok(rename(&fleet, 1, "shop"));
    let after = fleet.state.vm_named(&name("shop")).unwrap();
    assert_eq!(
        (&after.spec, &after.status, after.status.phase),
        (&before.spec, &before.status, VmPhase::Running)
    );
    assert_eq!(fleet.state.volume_named(&name("data")).unwrap().status.vms, [name("shop")].into());
    assert!(fleet.state.vm_named(&name("vm1")).is_none());
    let change = fleet
        .state
        .changes_after(before.metadata.revision)
        .unwrap()
        .find_map(|change| change.renamed.clone());
    assert_eq!(change.unwrap().name(), &name("vm1"));
}

#[test]
fn backups_snapshots_tasks_and_pools_follow() {
    let mut fleet = backups::fleet();
    backups::reports(&mut fleet, "");
    fleet.write_ok(backups::create("vm1"));
    fleet.ok(&backups::taken());
    let busy = fleet.write_refused(rename(&fleet, 1, "shop"));
    assert!(busy.code == ErrorCode::WrongState && busy.message.contains("task nightly-backup"), "{busy}");
    fleet.ok(&backups::made());
    let overdue = [(name("vm1"), "none was made".to_owned())].into();
    fleet.ok(&Command::BackupsOverdue { pool: PoolId(backups::POOL), overdue });
    fleet.write_ok(rename(&fleet, 1, "shop"));
    assert_eq!(backups::backup(&fleet).spec.vm_name, name("shop"));
    for kind in [Kind::Snapshot, Kind::Task, Kind::Pool] {
        let text =
            json!(fleet.state.objects_of(kind).map(|object| &**object).collect::<Vec<_>>()).to_string();
        assert!(text.contains("\"shop\"") && !text.contains("\"vm1\""), "{text}");
    }
}

#[test]
fn followers_follow_and_no_circle_comes_about() {
    let mut fleet = Fleet::new(1);
    fleet.create(1, VmSpec::new(64));
    follower(&mut fleet, 2, "vm1");
    fleet.write_ok(rename(&fleet, 1, "db"));
    assert_eq!(vm(&fleet, 2).spec.ha.as_ref().unwrap().after, [name("db")].into());
    follower(&mut fleet, 3, "cache");
    follower(&mut fleet, 4, "vm3");
    assert_eq!(fleet.write_refused(rename(&fleet, 4, "cache")).code, ErrorCode::InvalidArgument);
    assert_eq!(vm(&fleet, 4).metadata.name, name("vm4"));
}

#[test]
fn what_cannot_be_renamed_is_refused() {
    let mut fleet = Fleet::new(2);
    fleet.running(1, 0, 64);
    fleet.create(2, VmSpec::new(64));
    assert_eq!(fleet.write_refused(rename(&fleet, 1, "vm2")).code, ErrorCode::AlreadyExists);
    fleet.write_ok(Fleet::migration(1, 1, None));
    assert!(fleet.write_refused(rename(&fleet, 1, "shop")).message.contains("migration m1"));
    fleet.write_ok(Write::DeleteVm { uid: vm_id(2) });
    assert_eq!(fleet.write_refused(rename(&fleet, 2, "shop")).code, ErrorCode::WrongState);

    let mut older = Fleet::at(Level(3), 0);
    older.create(1, VmSpec::new(64));
    assert!(older.write_refused(rename(&older, 1, "shop")).message.contains("feature level 4"));
}
