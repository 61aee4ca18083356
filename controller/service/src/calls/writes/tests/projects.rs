//! What stays with a project when its VM moves, or its name passes to another.

use dunlin_model::backup::{Backup, CheckedBackups};
use dunlin_model::task::Act;
use dunlin_model::{ErrorCode, Kind, Level, Name, TaskId, Timestamp};
use dunlin_state::Command;
use serde_json::json;

use super::super::{Ask, Deletion, Restore};
use super::site::{Site, admin, name, parse, patch};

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

fn recovered_project(site: &mut Site) -> String {
    site.settle();
    pool_task(
        site,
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
    assert_eq!(recovered_project(&mut site.clone()), "default");

    let mut restored = Site { state: site.state.clone().restored(None, Timestamp(0)), ..site.clone() };
    site.state.hosts().for_each(|host| restored.connect(host.metadata.uid));
    assert_eq!(recovered_project(&mut restored), "default");

    let mut new = Site { lost_vms: site.lost_vms, ..Site::found(Level::NEWEST) };
    new.create(Kind::Project, "lab", &json!({}));
    assert_eq!(recovered_project(&mut new), "lab");
}

fn verify(site: &mut Site, found: &[&Backup]) {
    let task = pool_task(site, Act::CheckBackups { verify: false });
    let backups =
        found.iter().map(|backup| parse(json!({"uid": backup.metadata.uid, "backup": backup}))).collect();
    let checked = CheckedBackups { backups, is_last: true, ..CheckedBackups::default() };
    site.apply(&Command::BackupsChecked { task, checked }).unwrap();
}

fn project_of<'a>(site: &'a Site, backup: &str) -> Option<&'a str> {
    site.state.backup_named(&name(backup)).unwrap().status.project.as_ref().map(Name::as_str)
}

fn set_strict(site: &mut Site, is_strict: bool) {
    let cluster = site.state.cluster().unwrap().metadata.name.to_string();
    let change = json!({"spec": {"strict_projects": is_strict}});
    site.request(&admin(None), patch(Kind::Cluster, cluster, change)).unwrap();
}

#[test]
fn with_strict_projects_a_found_backup_joins_a_project_only_with_its_vm() {
    let mut lost = Site::found(Level::NEWEST);
    let first = add_tenant(&mut lost, "first");
    delete(&mut lost, Kind::Vm, "web");
    delete(&mut lost, Kind::Project, "lab");
    let second = add_tenant(&mut lost, "second");
    lost.lose_cluster();
    let mut new = Site { lost_vms: lost.lost_vms, ..Site::found(Level::NEWEST) };

    // Nothing in the pool shows that the name has passed to a later tenant.
    let mut early = new.clone();
    verify(&mut early, &[&first]);
    early.create(Kind::Project, "lab", &json!({}));
    verify(&mut early, &[&first]);
    assert_eq!(project_of(&early, "first"), None);
    assert!(early.state.tasks().any(|task| task.status.message.ends_with("these lost projects: lab")));

    new.add_project("lab");
    let mut recovered_first = new.clone();
    recovered_project(&mut recovered_first);
    verify(&mut recovered_first, &[&second]);
    verify(&mut new, &[&second]);
    let delete_as_member = |site: &Site| {
        let deletion = Ask::Delete(Deletion::of(Kind::Backup, second.metadata.uid.to_string()));
        site.clone().request(&site.member("lab"), deletion).err().map(|fault| fault.code)
    };
    assert_eq!((project_of(&new, "second"), delete_as_member(&new)), (None, Some(ErrorCode::NotFound)));
    let [mut recovered, mut restored, mut lenient] = [new.clone(), new.clone(), new];
    recovered_project(&mut recovered);
    let (vm, backup) = ("lab/web".to_owned(), "latest".to_owned());
    let restore = Ask::Restore(Restore {
        vm,
        backup,
        name: None,
        pool: None,
        labels: [].into(),
        instant_mib_s: None,
        relocation: None,
    });
    restored.request(&admin(Some("lab")), restore).unwrap();
    assert_eq!(restored.state.vm_named(&name("web")).unwrap().spec.project, name("lab"));
    set_strict(&mut lenient, false);
    verify(&mut lenient, &[&second]);
    for site in [&recovered_first, &recovered, &restored, &lenient] {
        assert_eq!(project_of(site, "second"), Some("lab"));
        assert_ne!(delete_as_member(site), Some(ErrorCode::NotFound));
    }
}

#[test]
fn a_project_gets_only_the_backups_of_the_last_tenant_of_its_name() {
    let mut lost = Site::found(Level::NEWEST);
    let first = add_tenant(&mut lost, "first");
    delete(&mut lost, Kind::Vm, "web");
    delete(&mut lost, Kind::Project, "lab");
    let second = add_tenant(&mut lost, "second");
    let restore = |backup: &str| {
        let (vm, backup) = ("web".to_owned(), backup.to_owned());
        let request = Restore {
            vm,
            backup,
            name: Some(name("copy")),
            pool: None,
            labels: [].into(),
            instant_mib_s: None,
            relocation: None,
        };
        lost.write_for(&admin(Some("lab")), Ask::Restore(request)).is_ok()
    };
    assert_eq!(["first", "second"].map(restore), [false, true]);

    lost.lose_cluster();
    let mut new = Site { lost_vms: lost.lost_vms, ..Site::found(Level::NEWEST) };
    new.create(Kind::Project, "lab", &json!({}));
    set_strict(&mut new, false);
    let [mut both, mut recovered_first, mut verified_first] = [new.clone(), new.clone(), new];
    verify(&mut both, &[&first, &second]);
    assert_eq!(project_of(&both, "second"), Some("lab"));
    recovered_project(&mut recovered_first);
    verify(&mut recovered_first, &[&first]);
    verify(&mut verified_first, &[&first]);
    assert!(verified_first.state.tasks().any(|task| task.status.message.ends_with("with their names: lab")));
    recovered_project(&mut verified_first);
    assert_eq!([&both, &recovered_first, &verified_first].map(|site| project_of(site, "first")), [None; 3]);
}

#[test]
fn a_schedule_leaves_the_backups_of_a_former_project() {
    let mut site = Site::found(Level::NEWEST);
    add_tenant(&mut site, "manual");
    let plan = json!({"spec": {"backups": {"every_h": 24, "keep": {"latest": 1}}}});
    site.request(&admin(None), patch(Kind::Pool, "p1".to_owned(), plan)).unwrap();
    site.request(&admin(None), patch(Kind::Vm, "web".to_owned(), json!({"spec": {"power": "stopped"}})))
        .unwrap();
    site.settle();
    for (backup, project) in [("a", "lab"), ("b", "red"), ("c", "red")] {
        let transfer = Ask::Transfer { kind: Kind::Vm, name: "web".to_owned(), project: name(project) };
        site.request(&admin(None), transfer).unwrap();
        site.create(Kind::Backup, backup, &json!({"vm_name": "web", "pool": "p1", "expires": true}));
        site.settle();
    }
    assert_eq!(
        ["a", "b", "c"].map(|backup| site.state.backup_named(&name(backup)).is_some()),
        [true, false, true]
    );
}
