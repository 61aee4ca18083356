//! Single cases on the site of the random test, for outcomes that its oracles would allow to be a mere warning.

use dunlin_model::fault::ErrorReason;
use dunlin_model::source::{ImportStage, Original};
use dunlin_model::task::Act;
use dunlin_model::vm::{Power, Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Fault, Kind, Level, Name, Revision, TaskId, Timestamp};
use dunlin_state::command::ImportChange;
use dunlin_state::{Command, Outcome};
use serde_json::{Value, json};

use super::super::{Applied, Ask, Deletion, Restore};
use super::actions::snapshot_request;
use super::imports;
use super::site::{Site, admin, name, object, parse, patch};

/// A site on which an admin works in the project `red`.
struct Red(Site);

impl Red {
    /// With the running VM `web`, which has a disk in `p1`, and these settings.
    fn with_vm(settings: &Value) -> Self {
        let mut red = Self(Site::found(Level::NEWEST));
        red.create_vm("web", settings);
        red
    }

    fn create_vm(&mut self, called: &str, settings: &Value) {
        let disk = json!({"name": "vda", "pool": "p1", "source": {"empty_mib": 8}});
        let mut spec = json!({"mem_mib": 64, "power": "running", "disks": [disk]});
        spec.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        self.request(Ask::Create(object(Kind::Vm, called, &spec).unwrap())).unwrap();
    }

    fn request(&mut self, ask: Ask) -> Result<Outcome, Fault> {
        let outcome = self.0.request(&admin(Some("red")), ask);
        self.0.settle();
        outcome
    }

    fn vm(&self, called: &str) -> &Vm {
        self.0.state.in_project(&name("red"), &name(called)).unwrap()
    }

    fn other_host(&self) -> Option<Name> {
        let other = self.0.state.hosts().find(|host| Some(host.metadata.uid) != self.vm("web").status.host);
        other.map(|host| host.metadata.name.clone())
    }

    fn change(&mut self, change: impl FnOnce(&mut VmSpec)) -> Result<Outcome, Fault> {
        let mut vm = self.vm("web").clone();
        change(&mut vm.spec);
        self.request(Ask::Update(vm.into()))
    }

    fn change_next(&mut self, change: impl FnOnce(&mut VmSpec)) -> Result<Outcome, Fault> {
        self.change(|spec| {
            let mut next = spec.at_next_start();
            change(&mut next);
            spec.set_next(next);
        })
    }

    fn power(&mut self, power: Power) -> Result<Outcome, Fault> {
        self.request(Ask::SetPower { vm: "web".to_owned(), power, revision: Revision(0) })
    }

    fn task(&mut self, act: Act) -> Result<Outcome, Fault> {
        self.request(Ask::StartTask { kind: Kind::Vm, name: "web".to_owned(), act })
    }

    fn delete(&mut self, kind: Kind, called: &str) -> Result<Outcome, Fault> {
        self.request(Ask::Delete(Deletion::of(kind, called.to_owned())))
    }

    fn snapshot(&mut self) {
        self.request(snapshot_request(self.vm("web"), "before", false).unwrap()).unwrap();
    }

    /// Replaces `web` by a VM from the source `old`, whose import has ended in this stage.
    fn import(&mut self, stage: ImportStage) {
        let spec = VmSpec { power: Power::Stopped, ..VmSpec::clone(&self.vm("web").spec) };
        self.delete(Kind::Vm, "web").unwrap();
        self.0.create(
            Kind::Source,
            "old",
            &json!({"product": "vsphere", "url": "vc", "user": "u", "password": "p"}),
        );
        let creation = Ask::Create(object(Kind::Vm, "web", &json!(spec)).unwrap());
        let write = Box::new(self.0.write_for(&admin(None), creation).unwrap());
        let original = Original { stage, ..imports::record("vm-1", TaskId(crate::mint::uuid())) }.into();
        self.0.apply(&Command::Import(ImportChange::Begin { write, original })).unwrap();
    }

    fn back_up(&mut self) {
        self.0.create(Kind::Backup, "last", &json!({"vm_name": "web", "pool": "nas"}));
        self.0.settle();
    }

    fn restore(&mut self) -> Result<Outcome, Fault> {
        let (vm, backup, labels) = ("web".to_owned(), "last".to_owned(), Default::default());
        let request =
            Restore { vm, backup, name: None, pool: None, labels, instant_mib_s: None, relocation: None };
        self.request(Ask::Restore(request))
    }

    fn revert(&mut self) -> Outcome {
        self.task(Act::Revert { snapshot: name("before") }).unwrap()
    }
}

fn disk(source: &Value) -> dunlin_model::vm::Disk {
    parse(json!({"name": "vdb", "source": source}))
}

fn on_lan(settings: &Value) -> Value {
    let mut nic = settings.clone();
    nic["network"] = json!({"network": "lan"});
    json!({"nics": [nic]})
}

#[test]
fn a_pending_disk_and_a_volume_with_its_name_are_both_kept() {
    let mut red = Red::with_vm(&json!({}));
    red.change_next(|next| next.disks.push(disk(&json!({"empty_mib": 4})))).unwrap();
    red.change(|spec| spec.disks.push(disk(&json!({"volume": "data"})))).unwrap();
    red.power(Power::Stopped).unwrap();
    let disks = &red.vm("web").spec.disks;
    let sources: Vec<_> = disks.iter().map(|disk| (disk.name.as_str(), disk.volume().is_some())).collect();
    assert_eq!(sources, [("vda", false), ("vdc", false), ("vdb", true)]);
}

#[test]
fn a_revert_keeps_a_disk_that_has_taken_the_name_of_a_volume() {
    let mut red = Red::with_vm(&json!({}));
    red.change(|spec| spec.disks.push(disk(&json!({"volume": "data"})))).unwrap();
    red.snapshot();
    let port = red.vm("web").spec.device_addresses().ports["disk:vdb"];
    red.change(|spec| spec.disks.truncate(1)).unwrap();
    let own = parse(json!({"name": "vdb", "pool": "p1", "source": {"empty_mib": 4}}));
    red.change(|spec| spec.disks.push(own)).unwrap();
    for _ in 0..2 {
        assert_eq!(red.revert().warnings.len(), 1);
        let Vm { spec, status, .. } = red.vm("web");
        assert!(status.kept_in_pools.contains_key(&name("vdb")));
        assert_eq!((spec.disks[1].name.as_str(), spec.disks[1].volume().is_some()), ("vdc", true));
        assert_eq!((status.phase, spec.device_addresses().ports["disk:vdc"]), (VmPhase::Running, port));
    }
}

#[test]
fn a_renamed_pending_disk_does_not_get_the_data_of_a_removed_one() {
    let mut red = Red::with_vm(&json!({}));
    red.change_next(|next| next.disks = vec![disk(&json!({"empty_mib": 4}))]).unwrap();
    red.change(|spec| spec.disks.push(disk(&json!({"volume": "data"})))).unwrap();
    let next = red.vm("web").spec.at_next_start();
    assert_eq!(next.disks.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(), ["vdc", "vdb"]);
}

#[test]
fn pending_changes_do_not_hold_on_to_a_restored_disk() {
    for restores_again in [true, false] {
        let mut red = Red::with_vm(&json!({}));
        red.back_up();
        red.power(Power::Stopped).unwrap();
        red.restore().unwrap();
        red.power(Power::Running).unwrap();
        // Without its volume the change stays pending while the VM is off.
        let awaited = disk(&json!({"volume": "missing"}));
        let warnings = red.change_next(|next| next.disks.push(awaited)).unwrap().warnings;
        assert!(warnings[0].contains("cannot start with its pending changes"), "{warnings:?}");
        red.power(Power::Stopped).unwrap();
        let restored = red.vm("web").spec.disks[0].name.clone();
        if restores_again { red.restore() } else { red.change(|spec| spec.disks.clear()) }.unwrap();
        let spec = &red.vm("web").spec;
        let (volumes, own): (Vec<_>, Vec<_>) =
            spec.at_next_start().disks.into_iter().partition(|disk| disk.volume().is_some());
        assert_eq!((volumes.len(), &own), (1, &spec.disks));
        assert!(own.iter().all(|disk| disk.name != restored), "{own:?}");
    }
}

#[test]
fn saving_memory_on_another_host_than_the_vm_asks_for_warns() {
    let mut red = Red::with_vm(&json!({"disks": []}));
    let other = red.other_host();
    assert_eq!(red.change(|spec| spec.placement.host = other).unwrap().warnings, [""; 0]);
    assert_misplaced(&red.task(Act::Save).unwrap());
}

#[test]
fn a_snapshot_on_another_host_than_the_vm_asks_for_warns_whichever_comes_first() {
    for is_pinned_first in [true, false] {
        let mut red = Red::with_vm(&json!({"disks": []}));
        let other = red.other_host();
        let pin = |red: &mut Red| red.change(|spec| spec.placement.host = other.clone()).unwrap();
        let snapshot =
            |red: &mut Red| red.request(snapshot_request(red.vm("web"), "before", true).unwrap()).unwrap();
        let (first, second) = match is_pinned_first {
            true => (pin(&mut red), snapshot(&mut red)),
            false => (snapshot(&mut red), pin(&mut red)),
        };
        assert_eq!(first.warnings, [""; 0]);
        assert_misplaced(&second);
    }
}

#[test]
fn a_pending_local_disk_warns_if_firmware_data_tie_the_vm_to_another_host_than_it_asks_for() {
    let mut red = Red::with_vm(&json!({"tpm": true}));
    let other = red.other_host();
    assert_eq!(red.change(|spec| spec.placement.host = other).unwrap().warnings, [""; 0]);
    assert_misplaced(&red.change_next(|next| next.disks.push(disk(&json!({"empty_mib": 4})))).unwrap());
}

#[track_caller]
fn assert_misplaced(Outcome { warnings, .. }: &Outcome) {
    assert!(warnings.iter().any(|text| text.contains("`dunlin vm migrate` moves them")), "{warnings:?}");
}

#[test]
fn two_vms_that_wait_for_one_volume_are_warned() {
    let mut red = Red::with_vm(&json!({}));
    red.create_vm("db", &json!({}));
    let warnings = ["web", "db"].map(|called| {
        let mut vm = red.vm(called).clone();
        let mut next = vm.spec.at_next_start();
        next.disks.push(disk(&json!({"volume": "data"})));
        vm.spec.set_next(next);
        red.request(Ask::Update(vm.into())).unwrap().warnings.len()
    });
    assert_eq!(warnings, [0, 1]);
}

#[test]
fn a_failed_upload_ends_although_a_pending_change_names_its_volume() {
    let mut red = Red::with_vm(&json!({}));
    red.change_next(|next| next.disks.push(disk(&json!({"volume": "new"})))).unwrap();
    let upload = json!({"sha256": "0".repeat(64), "size_bytes": 512, "format": "raw", "source": ""});
    let spec = json!({"pool": "p1", "size_mib": 8, "format": "raw", "upload": upload});
    let made = red.request(Ask::Create(object(Kind::Volume, "new", &spec).unwrap())).unwrap();
    let volume = dunlin_model::VolumeId(made.object.unwrap().uid());
    red.0.apply(&dunlin_state::Command::UploadEnded { volume, failure: "it is damaged".to_owned() }).unwrap();
    assert!(red.0.state.volume(volume).is_none());
}

#[test]
fn pending_changes_survive_a_move_and_a_revert() {
    let mut red = Red::with_vm(&json!({}));
    red.change_next(|next| (next.disks[0], next.rng) = (next.disks[0].sized(Some(16)), true)).unwrap();
    red.task(Act::MoveDisk { disk: name("vda"), pool: Some(name("p2")), host: None, bandwidth_mib_s: 0 })
        .unwrap();
    red.snapshot();
    red.revert();
    let Vm { spec, status, .. } = red.vm("web");
    assert_eq!((status.phase, spec.rng), (VmPhase::Running, true));
    assert_eq!((spec.disks[0].asked_mib(), &spec.disks[0].pool), (Some(16), &Some(name("p2"))));
}

#[test]
fn a_pending_change_is_refused_if_it_can_never_work_and_warned_of_if_it_may() {
    let mut red = Red::with_vm(&json!({}));
    let refused =
        red.change_next(|next| next.cdroms = parse(json!([{"name": "cd0", "medium": {"image": "base"}}])));
    assert_eq!(refused.unwrap_err().code, ErrorCode::InvalidArgument);
    let accepted = red.change_next(|next| next.disks.push(disk(&json!({"volume": "logs"})))).unwrap();
    assert_eq!(accepted.warnings.len(), 1);
    red.power(Power::Stopped).unwrap();
    assert_eq!(red.power(Power::Running).unwrap_err().details.reason, Some(ErrorReason::PendingChange));
}

#[test]
fn pending_changes_and_lease_pools_hold_and_snapshots_warn() {
    let mut red = Red::with_vm(&json!({"ha": {"lease_pool": "nas"}}));
    let lan = parse::<VmSpec>(json!({"mem_mib": 64, "nics": on_lan(&json!({"groups": ["web"]}))["nics"]}));
    red.change_next(|next| next.nics = lan.nics).unwrap();
    for (kind, called) in [(Kind::Pool, "nas"), (Kind::SecurityGroup, "web")] {
        assert_eq!(red.delete(kind, called).unwrap_err().code, ErrorCode::InUse, "{kind}");
    }
    red.task(Act::Reboot { timeout_s: 60 }).unwrap();
    red.snapshot();
    red.change(|spec| spec.nics.clear()).unwrap();
    assert_eq!(red.delete(Kind::SecurityGroup, "web").unwrap().warnings.len(), 1);
    assert_ne!(red.revert().warnings.len(), 0);
    assert_eq!(red.vm("web").status.phase, VmPhase::Running);
}

#[test]
fn a_reboot_does_not_end_a_guest_that_could_not_start_again() {
    let mut red = Red::with_vm(&json!({}));
    red.change(|spec| spec.nics = parse(json!([{"network": {"network": "missing"}}]))).unwrap();
    red.change_next(|next| next.mem_mib = 128).unwrap();
    assert_eq!(red.task(Act::Reboot { timeout_s: 60 }).unwrap_err().code, ErrorCode::NotFound);
    assert_eq!(red.vm("web").status.phase, VmPhase::Running);

    red.change_next(|next| next.nics.clear()).unwrap();
    red.task(Act::Reboot { timeout_s: 60 }).unwrap();
    assert_eq!((red.vm("web").status.phase, red.vm("web").spec.mem_mib), (VmPhase::Running, 128));
}

#[test]
fn a_kept_disk_that_waits_for_a_restart_keeps_its_vm_from_migrating() {
    let own = || disk(&json!({"empty_mib": 4}));
    let is_held = |red: &Red| red.0.state.held(red.vm("web").metadata.uid).is_some();
    let restart = |red: &mut Red| [Power::Stopped, Power::Running].map(|power| red.power(power).unwrap());
    for is_next in [false, true] {
        let mut red = Red::with_vm(&json!({"disks": [own()]}));
        red.change(|spec| spec.disks.clear()).unwrap();
        restart(&mut red);
        assert!(!is_held(&red));
        let add = |spec: &mut VmSpec| spec.disks.push(own());
        if is_next {
            red.change_next(add).unwrap();
        } else {
            // The hosts do not get to plug it in.
            let mut vm = red.vm("web").clone();
            add(&mut vm.spec);
            red.0.request(&admin(Some("red")), Ask::Update(vm.into())).unwrap();
        }
        assert!(is_held(&red), "in the next spec: {is_next}");
        restart(&mut red);
        assert!(!is_held(&red));
    }
}

#[test]
fn a_move_to_another_project_warns_of_each_snapshot_that_loses_something() {
    let mut red = Red::with_vm(&on_lan(&json!({"groups": ["web"]})));
    for called in ["monday", "tuesday"] {
        red.request(snapshot_request(red.vm("web"), called, false).unwrap()).unwrap();
    }
    red.power(Power::Stopped).unwrap();
    red.change(|spec| spec.nics.clear()).unwrap();
    assert_eq!(red.change(|spec| spec.project = name("blue")).unwrap().warnings.len(), 2);
}

#[test]
fn recovered_vms_get_their_own_addresses() {
    let mut red = Red::with_vm(&json!({}));
    red.create_vm("db", &on_lan(&json!({"floating": "auto"})));
    let nics =
        parse::<VmSpec>(json!({"mem_mib": 64, "nics": on_lan(&json!({"floating": "auto"}))["nics"]})).nics;
    red.change(|spec| spec.nics = nics).unwrap();
    let addresses = |red: &Red| {
        ["web", "db"].map(|vm| red.vm(vm).status.ports.iter().map(|port| (port.ip, port.floating)).next())
    };
    let before = addresses(&red);
    red.0.lose_cluster();
    let act =
        Act::Recover { vms: Default::default(), rename: None, without_missing_disks: false, dry_run: false };
    red.0.request(&admin(None), Ask::StartTask { kind: Kind::Pool, name: "p1".to_owned(), act }).unwrap();
    red.0.settle();
    assert_eq!(addresses(&red), before);
}

/// Neither a snapshot from before the start nor a file that still has the request discards the TPM a second time.
#[test]
fn a_firmware_reset_happens_once() {
    let mut red = Red::with_vm(&json!({"tpm": true}));
    let request = |spec: &mut VmSpec| spec.tpm_reset = Some(Timestamp(7));
    red.power(Power::Stopped).unwrap();
    red.change(request).unwrap();
    red.snapshot();
    red.power(Power::Running).unwrap();
    assert_eq!(
        (red.vm("web").spec.tpm_reset, red.vm("web").status.firmware_reset),
        (None, Some(Timestamp(7)))
    );
    red.power(Power::Stopped).unwrap();
    red.revert();
    red.change(request).unwrap();
    assert_eq!(red.vm("web").spec.tpm_reset, None);

    let document = json!({"kind": "Vm", "metadata": {"name": "web"}, "spec": {"tpm_reset": Timestamp(9)}});
    let (name, manager) = ("web".to_owned(), "file".to_owned());
    red.request(Ask::Apply(Applied {
        kind: Kind::Vm,
        name,
        document,
        manager,
        force: true,
        revision: Revision(0),
    }))
    .unwrap();
    assert_eq!(red.vm("web").spec.tpm_reset, None);

    red.power(Power::Running).unwrap();
    red.change_next(|next| next.tpm_reset = Some(Timestamp(8))).unwrap();
    assert_eq!(red.revert().warnings.len(), 1);
    assert_eq!(
        (red.vm("web").spec.tpm_reset, red.vm("web").status.firmware_reset),
        (None, Some(Timestamp(7)))
    );
}

/// A quota reserves no room for a pending disk that takes its size from an image.
#[test]
fn a_quota_that_blocks_a_pending_change_warns() {
    let mut red = Red::with_vm(&json!({}));
    red.change_next(|next| next.disks.push(disk(&json!({"image": "iso"})))).unwrap();
    let mut warnings_at = |storage_mib: u64| {
        let change = json!({"spec": {"quota": {"storage_mib": storage_mib}}});
        red.0.request(&admin(None), patch(Kind::Project, "red".to_owned(), change)).unwrap().warnings.len()
    };
    assert_eq!([warnings_at(4096), warnings_at(1)], [0, 1]);
}

#[test]
fn deleting_a_group_that_a_public_template_names_warns() {
    let mut red = Red::with_vm(&json!({}));
    let mut vm = on_lan(&json!({"groups": ["ssh"]}));
    vm["mem_mib"] = json!(64);
    let template = object(Kind::Template, "gold", &json!({"versions": [{"number": 1, "vm": vm}]})).unwrap();
    red.0.request(&admin(None), Ask::Create(template)).unwrap();
    let warnings = ["ssh", "mail"].map(|group| {
        red.request(Ask::Create(object(Kind::SecurityGroup, group, &json!({})).unwrap())).unwrap();
        red.delete(Kind::SecurityGroup, group).unwrap().warnings.len()
    });
    assert_eq!(warnings, [1, 0]);
}

#[test]
fn firmware_state_belongs_to_the_earlier_first_disk_until_a_start() {
    let mut red = Red::with_vm(&json!({"tpm": true}));
    let earlier = |red: &Red| red.vm("web").status.earlier_boot_disk.as_ref().map(|disk| disk.name.clone());
    red.power(Power::Stopped).unwrap();
    red.change(|spec| spec.disks.insert(0, disk(&json!({"empty_mib": 4})))).unwrap();
    assert_eq!(earlier(&red), Some(name("vda")));
    red.change(|spec| spec.disks.reverse()).unwrap();
    assert_eq!(earlier(&red), None);
    red.change(|spec| spec.disks.reverse()).unwrap();
    red.power(Power::Running).unwrap();
    assert_eq!(earlier(&red), None);
}

#[test]
fn a_saved_vm_can_get_another_medium_but_no_other_hardware() {
    let mut red = Red::with_vm(&json!({"cdroms": [{"name": "cd0", "medium": {"image": "iso"}}]}));
    red.task(Act::Save).unwrap();
    let refused = red.change(|spec| spec.rng = true).unwrap_err().details;
    assert_eq!(
        (refused.reason, refused.field.as_deref()),
        (Some(ErrorReason::NeedsRestart), Some("spec.rng"))
    );
    red.change(|spec| spec.cdroms[0].medium = None).unwrap();
    assert_eq!(red.vm("web").status.phase, VmPhase::Saved);
}

#[test]
fn pinning_a_vm_away_from_its_kept_disk_warns() {
    let mut red = Red::with_vm(&json!({"disks": [disk(&json!({"empty_mib": 4}))]}));
    red.change(|spec| spec.disks.clear()).unwrap();
    let other = red.other_host();
    assert_eq!(red.change(|spec| spec.placement.host = other).unwrap().warnings.len(), 1);
}

#[test]
fn pinning_an_adopted_vm_away_from_its_host_warns_even_without_disks() {
    let mut red = Red(Site::found(Level::NEWEST));
    let host = red.0.state.hosts().next().unwrap().metadata.uid;
    let disks = [json!({"name": "vda", "source": {"path": "/srv/web.qcow2"}})];
    let spec = json!({"project": "red", "mem_mib": 64, "power": "running", "disks": disks});
    let adoption = json!({"uid": crate::mint::uuid(), "name": "web", "spec": spec, "host": host});
    red.0.commit(&admin(None), parse(json!({"adopt_vm": adoption}))).unwrap();
    red.0.settle();
    red.change(|spec| spec.disks.clear()).unwrap();
    let other = red.other_host();
    assert_eq!(red.change(|spec| spec.placement.host = other).unwrap().warnings.len(), 1);
}

#[test]
fn a_revert_warns_if_it_brings_back_another_disk_of_a_name_that_was_to_go() {
    let mut red = Red::with_vm(&json!({}));
    red.snapshot();
    red.change_next(|spec| spec.disks.clear()).unwrap();
    red.change_next(|spec| {
        spec.disks.push(parse(json!({"name": "vda", "pool": "p1", "source": {"image": "iso"}})));
    })
    .unwrap();
    red.revert();
    red.change_next(|spec| spec.disks.clear()).unwrap();
    assert_eq!(red.revert().warnings.len(), 1);
}

#[test]
fn going_back_keeps_a_transient_vm_and_its_source() {
    let mut red = Red::with_vm(&json!({}));
    red.import(ImportStage::Done);
    red.power(Power::Running).unwrap();
    red.change(|spec| spec.transient = true).unwrap();
    red.task(Act::GoBack).unwrap();
    red.power(Power::Stopped).unwrap();
    assert_eq!(red.vm("web").status.phase, VmPhase::Stopped);
    assert_eq!(red.delete(Kind::Source, "old").unwrap_err().code, ErrorCode::InUse);
}

#[test]
fn the_backup_of_an_earlier_vm_does_not_replace_an_unfinished_import() {
    let restored = [ImportStage::Done, ImportStage::Copied].map(|stage| {
        let mut red = Red::with_vm(&json!({}));
        red.back_up();
        red.import(stage);
        red.restore().map(drop).map_err(|fault| fault.code)
    });
    assert_eq!(restored, [Ok(()), Err(ErrorCode::WrongState)]);
}

#[test]
fn a_vm_stays_off_after_half_a_way_back_until_it_is_kept() {
    let mut red = Red::with_vm(&json!({}));
    red.import(ImportStage::Done);
    let message = |result: Result<Outcome, Fault>| result.unwrap_err().message;
    assert!(message(red.task(Act::KeepImport)).contains("is completely imported"));
    red.task(Act::GoBack).unwrap();
    assert!(message(red.change(|spec| spec.protected = true)).contains("replaced by its original"));
    let (vm, task) = (red.vm("web").metadata.uid, red.vm("web").status.original.as_ref().unwrap().task);
    red.0.apply(&Command::Import(ImportChange::Return { vm })).unwrap();
    assert!(message(red.task(Act::KeepImport)).contains("replaced by its original"));
    red.0.end_task(task, dunlin_model::task::TaskPhase::Cancelled).unwrap();

    assert!(message(red.power(Power::Running)).contains("dunlin vm keep-import web"));
    red.task(Act::KeepImport).unwrap();
    red.power(Power::Running).unwrap();
    assert_eq!(red.vm("web").status.phase, VmPhase::Running);
}
