//! What a storage pool has of a project whose name has passed to another.

use dunlin_model::backup::{Backup, CheckedBackups};
use dunlin_model::task::Act;
use dunlin_model::{Kind, Level, Name, TaskId, Timestamp};
use dunlin_state::Command;
use serde_json::json;

use super::super::{Ask, Deletion};
use super::site::{Site, admin, name, parse};

fn delete(site: &mut Site, kind: Kind, called: &str) {
    site.request(&admin(None), Ask::Delete(Deletion::of(kind, called.to_owned()))).unwrap();
    site.settle();
}

fn pool_task(site: &mut Site, act: Act) -> TaskId {
    let request = Ask::StartTask { kind: Kind::Pool, name: "p1".to_owned(), act };
    TaskId(site.request(&admin(None), request).unwrap().object.unwrap().uid())
}

/// Creates the project `lab` with the VM `web`, and backs that up.
fn add_tenant(site: &mut Site, backup: &str) -> Backup {
    site.create(Kind::Project, "lab", &json!({}));
    let disk = json!({"name": "vda", "pool": "p1", "source": {"empty_mib": 8}});
    site.create(
        Kind::Vm,
        "web",
        &json!({"project": "lab", "mem_mib": 64, "power": "running", "disks": [disk]}),
    );
    site.settle();
    site.create(Kind::Backup, backup, &json!({"vm_name": "web", "pool": "p1"}));
    site.settle();
    site.state.backup_named(&name(backup)).unwrap().clone()
}

fn recovered_project(mut site: Site) -> String {
    site.settle();
    pool_task(
        &mut site,
        Act::Recover { vms: [].into(), rename: None, without_missing_disks: false, dry_run: false },
    );
    site.settle();
    site.state.vm_named(&name("web")).unwrap().spec.project.to_string()
}

#[test]
fn a_recovery_tells_a_former_tenant_from_a_project_that_was_created_again() {
    let mut site = Site::found(Level::NEWEST);
    site.create(Kind::Project, "lab", &json!({}));
    site.backup = site.state.clone();
    delete(&mut site, Kind::Project, "lab");
    add_tenant(&mut site, "second");
    site.lose_cluster();
    assert_eq!(recovered_project(site.clone()), "default");

    let mut restored = Site { state: site.state.clone().restored(None, Timestamp(0)), ..site.clone() };
    site.state.hosts().for_each(|host| restored.connect(host.metadata.uid));
    assert_eq!(recovered_project(restored), "default");

    let mut new = Site { lost_vms: site.lost_vms, ..Site::found(Level::NEWEST) };
    new.create(Kind::Project, "lab", &json!({}));
    assert_eq!(recovered_project(new), "lab");
}

#[test]
fn a_new_cluster_gives_a_project_only_the_backups_of_its_last_tenant() {
    let mut lost = Site::found(Level::NEWEST);
    let first = add_tenant(&mut lost, "first");
    delete(&mut lost, Kind::Vm, "web");
    delete(&mut lost, Kind::Project, "lab");
    let found = [first, add_tenant(&mut lost, "second")];

    let mut site = Site::found(Level::NEWEST);
    let task = pool_task(&mut site, Act::CheckBackups { verify: false });
    let backups = found.map(|backup| parse(json!({"uid": backup.metadata.uid, "backup": backup}))).into();
    let checked = CheckedBackups { backups, is_last: true, ..CheckedBackups::default() };
    site.apply(&Command::BackupsChecked { task, checked: checked.into() }).unwrap();
    let project =
        |called| site.state.backup_named(&name(called)).unwrap().status.project.as_ref().map(Name::as_str);
    assert_eq!(["first", "second"].map(project), [None, Some("lab")]);
}
