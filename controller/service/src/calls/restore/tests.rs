//! Tests of restores, on a state without a controller around it.

mod relocation;

use dunlin_model::backup::BackupFigures;
use dunlin_model::vm::{Boot, Disk, DiskFormat, DiskSource, MachineType, VncPort};
use dunlin_model::{ClusterId, HostId, ImageId, Role, TaskId, Timestamp, document};
use dunlin_state::command::{Ask, ObjectWrite, RightsSpec, RightsWrite};
use dunlin_state::rights::Subject;
use dunlin_state::{Command, Seen, Stamp, apply};
use serde_json::{Value, json};

use super::*;

const HOST: HostId = HostId(Uuid::from_u128(1));

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn object(kind: Kind, called: &str, spec: &Value) -> Object {
    document::object(kind, &json!({"metadata": {"name": called}, "spec": spec})).unwrap()
}

/// A cluster with one host, the network `lan`, the pools `vms`, `spare` and `nas`, and the project `shop`.
struct Site(State);

impl Site {
    fn new() -> Self {
        Self::at(Level::NEWEST)
    }

    fn at(level: Level) -> Self {
        let mut site = Self(State::new());
        site.ok(&Command::FoundCluster {
            uid: ClusterId(mint::uuid()),
            name: name("c"),
            controllers: Vec::new(),
            level,
        });
        site.write(Write::CreateToken {
            sha256: "t".to_owned(),
            role: Role::Host,
            expires: Timestamp(60_000),
        });
        let ask = Ask { key_sha256: "k".to_owned(), authority: String::new(), expires: Timestamp::MAX };
        let labels = [("rack".to_owned(), "top".to_owned())].into();
        site.ok(&Command::JoinHost { token_sha256: "t".to_owned(), uid: HOST, name: name("h"), labels, ask });
        for pool in ["vms", "spare", "nas"] {
            site.create(Kind::Pool, pool, &json!({"path": format!("/srv/{pool}")}));
        }
        site.rights("shop", RightsSpec::Project(Default::default()));
        site.connect(&["lan"], &[]);
        site
    }

    fn try_apply(&mut self, command: &Command) -> Result<(), Fault> {
        let index = self.0.index() + 1;
        apply(&mut self.0, &Stamp { index, time: Timestamp(index) }, command)
            .map(drop)
            .map_err(fault::rejected)
    }

    #[track_caller]
    fn ok(&mut self, command: &Command) {
        self.try_apply(command).unwrap();
    }

    #[track_caller]
    fn write(&mut self, write: Write) {
        self.ok(&Command::Write { key: mint::suffix(), write });
    }

    fn rights(&mut self, called: &str, spec: RightsSpec) {
        let (uid, labels) = (mint::uuid(), Labels::new());
        self.write(Write::Rights(RightsWrite::Create {
            uid,
            name: name(called),
            labels,
            spec,
            secret: None,
        }));
    }

    #[track_caller]
    fn create(&mut self, kind: Kind, called: &str, spec: &Value) -> Uuid {
        let (uid, name, labels) = (mint::uuid(), name(called), Labels::new());
        self.write(match object(kind, called, spec) {
            Object::Image(image) => Write::CreateImage { uid: ImageId(uid), name, labels, spec: image.spec },
            Object::Vm(vm) => {
                Write::CreateVm { uid: VmId(uid), own_uid: false, name, labels, spec: vm.spec.into_inner() }
            }
            other => Write::Object(ObjectWrite::Create { uid, object: Box::new(other) }),
        });
        uid
    }

    #[track_caller]
    fn delete(&mut self, kind: Kind, called: &str) {
        let uid = find(&self.0, kind, called).unwrap().uid();
        self.write(match kind {
            Kind::Vm => Write::DeleteVm { uid: VmId(uid) },
            Kind::Image => Write::DeleteImage { uid: ImageId(uid) },
            Kind::Project => Write::Rights(RightsWrite::Delete { kind, uid }),
            _ => Write::Object(ObjectWrite::Delete { kind, uid }),
        });
        if kind == Kind::Vm {
            self.ok(&Command::ForgetVm { vm: VmId(uid) });
        }
    }

    /// The host opens a session, with these networks, and with a problem with the pools that are `away`.
    fn connect(&mut self, networks: &[&str], away: &[&str]) {
        let mut capabilities =
            dunlin_model::capabilities::HostCapabilities { cpus: 4, mem_mib: 4_096, ..Default::default() };
        let powers = [dunlin_model::capabilities::DriverPower::Snapshot].into();
        capabilities
            .drivers
            .push(dunlin_model::capabilities::DriverCapabilities { powers, ..Default::default() });
        capabilities.networks.extend(networks.iter().map(|name| ((*name).to_owned(), "bridge".to_owned())));
        for pool in self.0.pools().filter(|pool| !pool.spec.local) {
            let problem = if away.contains(&pool.metadata.name.as_str()) { "it is not mounted" } else { "" };
            let seen = json!({"uid": pool.metadata.uid, "prepared_by": HOST, "total_mib": 999, "free_mib": 999, "problem": problem});
            capabilities.pools.insert(pool.metadata.name.clone(), serde_json::from_value(seen).unwrap());
        }
        let session = self.0.index();
        self.ok(&Command::OpenSession { host: HOST, session, agent_version: String::new(), capabilities });
    }

    fn vm(&self, called: &str) -> &Vm {
        self.0.vm_named(&name(called)).unwrap()
    }

    /// Creates the VM `till` in the project `shop` with a disk in a pool and these settings, runs it once, and backs it up as `monday`.
    fn with_backup(mut self, settings: &Value) -> Self {
        let mut spec = json!({"project": "shop", "mem_mib": 64, "power": "running", "disks": [own("sys")]});
        spec.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        let vm = VmId(self.create(Kind::Vm, "till", &spec));
        let (generation, incarnation) =
            (self.vm("till").metadata.generation, self.vm("till").status.incarnation);
        self.ok(&Command::BindVm { vm, generation, incarnation, host: HOST, why: None });
        let incarnation = self.vm("till").status.incarnation;
        self.ok(&Command::Observe {
            vm,
            host: HOST,
            incarnation,
            seen: Seen::Running { pid: None, vnc: None },
        });
        self.write(Write::SetPower { uid: vm, power: Power::Stopped });
        self.ok(&Command::Observe { vm, host: HOST, incarnation, seen: Seen::Stopped });

        let backup = self.create(Kind::Backup, "monday", &json!({"vm_name": "till", "pool": "nas"}));
        self.ok(&Command::SnapshotTaken {
            task: self.vm("till").status.task.unwrap(),
            size: Default::default(),
            boot_entries: Default::default(),
        });
        let disks =
            self.vm("till").spec.backed_up().disks.into_iter().map(|disk| (disk.name, 8 << 20)).collect();
        self.ok(&Command::BackupMade {
            task: TaskId(backup),
            figures: BackupFigures { disks, ..Default::default() },
        });
        let snapshot = self.0.snapshots_of(vm).next().unwrap().metadata.uid;
        self.ok(&Command::ForgetSnapshot { snapshot });
        self
    }

    /// The rights of an operator of this project.
    fn operator_of(&mut self, project: &str) -> Grants {
        let user = format!("of-{project}");
        self.rights(&user, RightsSpec::User(Default::default()));
        let binding = json!({"role": "operator", "project": project, "users": [user]});
        self.rights(&user, RightsSpec::Binding(serde_json::from_value(binding).unwrap()));
        self.0.bound_to(self.0.user_named(&name(&user)).unwrap())
    }

    fn restore_by(&mut self, grants: &Grants, asked: &Restore) -> Result<Vm, Fault> {
        let key = mint::suffix();
        let write = write(asked, &key, &self.0, grants)?;
        self.0.asked(&write).allow(grants, &self.0).map_err(fault::rejected)?;
        self.try_apply(&Command::Write { key, write })?;
        Ok(self.vm(asked.name.as_ref().map_or(asked.vm.as_str(), Name::as_str)).clone())
    }

    fn restore(&mut self, asked: &Restore) -> Result<Vm, Fault> {
        self.restore_by(&self.0.grants(Subject::Everything, Timestamp(0)).unwrap(), asked)
    }
}

fn own(called: &str) -> Value {
    json!({"name": called, "pool": "vms", "source": {"empty_mib": 8}})
}

fn asked() -> Restore {
    Restore {
        vm: "till".to_owned(),
        backup: "monday".to_owned(),
        name: None,
        pool: None,
        labels: Labels::new(),
        instant_mib_s: None,
        relocation: None,
    }
}

fn renamed(to: &str) -> Restore {
    Restore { name: Some(name(to)), ..asked() }
}

fn names(vm: &Vm) -> Vec<&str> {
    vm.spec.disks.iter().map(Disk::stem).collect()
}

/// Each of these texts is in a note of its own, in this order, and there is no other note.
#[track_caller]
fn assert_notes(vm: &Vm, expected: &[&str]) {
    let notes = &vm.status.restore_notes;
    let has_all =
        notes.len() == expected.len() && notes.iter().zip(expected).all(|(note, text)| note.contains(text));
    assert!(has_all, "{notes:#?}");
}

/// A VM that names all of these, and the cluster after the VM and all of them are gone.
fn with_everything_gone(level: Level) -> Site {
    let (mut site, images) = (Site::at(level), ["disc", "answers", "linux"]);
    for image in images {
        site.create(
            Kind::Image,
            image,
            &json!({"format": "raw", "sha256": "1".repeat(64), "size_bytes": 512}),
        );
    }
    let mut site = site.with_backup(&json!({
        "machine": "pc",
        "boot": {"kernel": {"kernel": {"image": "linux"}}},
        "cdroms": [{"name": "cd", "medium": {"image": "disc"}}],
        "floppy": {"image": "answers"},
        "nics": [{"network": {"network": "lan"}, "mac": "52:54:00:00:00:01"}, {"mac": "52:54:00:00:00:02"}],
        "placement": {"host": "h", "host_labels": {"rack": "top"}},
    }));
    site.delete(Kind::Vm, "till");
    for image in images {
        site.delete(Kind::Image, image);
    }
    site.connect(&[], &["vms"]);
    site.delete(Kind::Pool, "vms");
    site.delete(Kind::Project, "shop");
    site.write(Write::CreateToken { sha256: "u".to_owned(), role: Role::Host, expires: Timestamp(60_000) });
    let ask = Ask { key_sha256: "l".to_owned(), authority: String::new(), expires: Timestamp::MAX };
    let (uid, labels) = (HostId(mint::uuid()), Labels::new());
    site.ok(&Command::JoinHost { token_sha256: "u".to_owned(), uid, name: name("other"), labels, ask });
    site.write(Write::RemoveHost { uid: HOST, force: true });
    site
}

#[test]
fn a_deleted_vm_is_restored_by_its_project_and_name() {
    for backup in ["monday", LATEST] {
        let mut site = Site::new().with_backup(&json!({}));
        site.delete(Kind::Vm, "till");
        site.create(Kind::Vm, "till", &json!({"mem_mib": 64}));
        let admin = site.0.grants(Subject::Everything, Timestamp(0)).unwrap();
        let of = |vm: &str| {
            write(&Restore { vm: vm.to_owned(), backup: backup.to_owned(), ..asked() }, "", &site.0, &admin)
        };
        assert!(of("bank/till").is_err());
        site.write(of("shop/till").unwrap());
        assert_eq!(site.vm("shop.till").spec.disks.len(), 1);
    }
}

#[test]
fn a_new_project_does_not_get_the_vms_of_its_namesake() {
    let mut site = Site::new().with_backup(&json!({}));
    site.delete(Kind::Vm, "till");
    site.delete(Kind::Project, "shop");
    site.rights("shop", RightsSpec::Project(Default::default()));
    let vm = site.restore(&asked()).unwrap();
    assert_eq!(vm.spec.project.as_str(), "default");
    assert!(vm.status.restore_notes.iter().any(|note| note.contains("project shop is gone")));
}

/// Nothing that is gone stops a restore, and each has its note. Below the feature level, where nothing can be noted, it is refused.
#[test]
fn a_vm_comes_back_whatever_is_gone() {
    let vm = with_everything_gone(Level::NEWEST).restore(&asked()).unwrap();
    let gone = [
        "pool vms",
        "project shop",
        "image disc",
        "image answers",
        "image linux",
        "rack=top",
        "host h",
        "network lan",
    ];
    assert_notes(&vm, &gone);
    let spec = &vm.spec;
    assert_eq!((&spec.boot, &spec.floppy, &spec.cdroms[0].medium), (&Boot::Disk, &None, &None));
    assert!(spec.placement.is_any() && spec.nics.len() == 1 && spec.disks[0].pool.is_none(), "{spec:?}");

    let refused = with_everything_gone(Level::BACKUPS).restore(&asked()).unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotFound, "{refused}");
}

/// A network card keeps its address unless another VM has it by now, whether the VM is created or put back.
#[test]
fn an_address_in_use_is_replaced() {
    let nics = json!([{"network": {"network": "lan"}, "mac": "52:54:00:00:00:07"}]);
    let mut site = Site::new().with_backup(&json!({"nics": nics}));
    let had = site.vm("till").spec.nics[0].mac;
    assert_eq!(site.restore(&asked()).unwrap().spec.nics[0].mac, had);
    site.delete(Kind::Vm, "till");
    site.create(Kind::Vm, "squatter", &json!({"mem_mib": 64, "nics": nics}));
    for _ in ["created", "put back"] {
        let vm = site.restore(&asked()).unwrap();
        assert!(vm.spec.nics[0].mac.is_some_and(|mac| Some(mac) != had), "{vm:?}");
        assert!(vm.status.restore_notes.concat().contains("52:54:00:00:00:07 is in use"), "{vm:?}");
    }
}

/// A machine that boots only kernels becomes one that boots from disks.
#[test]
fn a_microvm_without_its_kernel_gets_another_machine() {
    let mut site = Site::new();
    site.create(Kind::Image, "linux", &json!({"format": "raw", "sha256": "1".repeat(64), "size_bytes": 512}));
    let mut site =
        site.with_backup(&json!({"machine": "microvm", "boot": {"kernel": {"kernel": {"image": "linux"}}}}));
    site.delete(Kind::Vm, "till");
    site.delete(Kind::Image, "linux");
    assert_eq!(site.restore(&asked()).unwrap().spec.machine, MachineType::Q35);
}

/// A disk whose pool has failed comes back on the host, unless another pool is asked for. A raw disk stays raw; a volume becomes a disk.
#[test]
fn disks_come_back_where_they_can() {
    let mut site = Site::new();
    site.create(
        Kind::Volume,
        "books",
        &json!({"project": "shop", "pool": "spare", "size_mib": 8, "format": "raw"}),
    );
    let mut site =
        site.with_backup(&json!({"disks": [own("sys"), {"name": "data", "source": {"volume": "books"}}]}));
    site.connect(&["lan"], &["vms"]);
    let places =
        |vm: &Vm| vm.spec.disks.iter().map(|disk| (disk.pool.clone(), disk.format)).collect::<Vec<_>>();
    let copy = site.restore(&renamed("one")).unwrap();
    assert_notes(&copy, &["new machine", "no host can use pool vms", "was volume books"]);
    assert_eq!(places(&copy), [(None, DiskFormat::Qcow2), (Some(name("spare")), DiskFormat::Raw)]);
    let copy = site.restore(&Restore { pool: Some(name("nas")), ..renamed("two") }).unwrap();
    assert_eq!(places(&copy), [(Some(name("nas")), DiskFormat::Qcow2), (Some(name("nas")), DiskFormat::Raw)]);
}

/// No disk can be made in a pool of LUNs.
#[test]
fn a_lun_comes_back_on_the_host() {
    let mut site = Site::new().with_backup(&json!({}));
    site.delete(Kind::Vm, "till");
    site.connect(&["lan"], &["vms"]);
    site.delete(Kind::Pool, "vms");
    site.create(
        Kind::Pool,
        "vms",
        &json!({"iscsi": {"portal": "nas", "target": "iqn.2026-01.org.example:tank"}}),
    );
    assert_eq!(site.restore(&asked()).unwrap().spec.disks[0].pool, None);
}

/// Volumes that the backup left out are back in their places. One that is gone, or to which the original writes, is named.
#[test]
fn volumes_that_are_not_in_the_backup_come_back_or_are_named() {
    let mut site = Site::new();
    site.create(Kind::Volume, "prices", &json!({"project": "shop", "pool": "vms", "size_mib": 8}));
    site.create(
        Kind::Volume,
        "quorum",
        &json!({"project": "shop", "pool": "vms", "size_mib": 8, "format": "raw", "shareable": true}),
    );
    let read = json!({"name": "ro", "read_only": true, "source": {"volume": "prices"}});
    let shared = json!({"name": "all", "source": {"volume": "quorum"}});
    let mut site = site.with_backup(&json!({"disks": [own("sys"), read, shared, own("log")]}));
    let copy = site.restore(&renamed("copy")).unwrap();
    assert_eq!(names(&copy), ["sys", "ro", "log"]);
    assert_notes(
        &copy,
        &["new machine", "(volume quorum) is not in the backup, and is left out: the original writes"],
    );

    site.delete(Kind::Vm, "copy");
    site.delete(Kind::Vm, "till");
    let mut whole = Site(site.0.clone());
    assert_eq!(names(&whole.restore(&asked()).unwrap()), ["sys", "ro", "all", "log"]);
    site.delete(Kind::Volume, "prices");
    let vm = site.restore(&asked()).unwrap();
    assert_eq!(names(&vm), ["sys", "all", "log"]);
    assert_notes(&vm, &["(volume prices) is not in the backup, and is left out: it is gone"]);
}

/// A disk that the backup left out stays in the VM, unless it was lost with a host that was removed: then the VM could not start.
#[test]
fn a_lost_disk_is_not_put_back() {
    let fixed = json!({"name": "ro", "read_only": true, "source": {"empty_mib": 8}});
    let mut site = Site::new().with_backup(&json!({"disks": [own("sys"), fixed]}));
    assert_eq!(names(&site.restore(&asked()).unwrap()), ["sys", "ro"]);
    site.write(Write::RemoveHost { uid: HOST, force: true });
    assert_eq!(names(&site.restore(&asked()).unwrap()), ["sys"]);
}

/// Beside its original a VM is another machine, with a port of its own. Without the original it is the same one, under any name, also
/// for somebody who may not choose uids.
#[test]
fn a_deleted_vm_is_the_same_machine_again() {
    let mut site = Site::new().with_backup(&json!({"vnc": {"port": {"fixed": 5901}}}));
    let (uid, operator) = (site.vm("till").metadata.uid, site.operator_of("shop"));
    let port = |vm: &Vm| vm.spec.vnc.as_ref().unwrap().port;
    let copy = site.restore(&renamed("copy")).unwrap();
    assert!(copy.metadata.uid != uid && port(&copy) == VncPort::Auto, "{copy:?}");

    site.delete(Kind::Vm, "till");
    let mut cluster = site.0.cluster().unwrap().clone();
    cluster.spec.isolation.host_grants = false;
    let (revision, labels) = (cluster.metadata.revision, cluster.metadata.labels);
    site.write(Write::UpdateCluster { revision, labels, spec: cluster.spec });
    let again = site.restore_by(&operator, &asked()).unwrap();
    assert_eq!((again.metadata.uid, port(&again)), (uid, VncPort::Fixed(5901)));
    assert_eq!(again.spec.disks[0].name, name("sys"));
    assert_notes(&again, &[]);

    site.delete(Kind::Vm, "till");
    assert_eq!(site.restore(&renamed("heir")).unwrap().metadata.uid, uid);
    let heir =
        site.restore(&Restore { vm: "heir".to_owned(), backup: LATEST.to_owned(), ..asked() }).unwrap();
    assert!(
        heir.metadata.uid == uid && site.0.vm_named(&name("till")).is_none(),
        "it is restored over itself"
    );
}

/// A pool that was created again may still have the file of the deleted VM, which must not be taken for the restored disk.
#[test]
fn an_earlier_file_is_not_taken_for_the_disk() {
    let mut site = Site::new().with_backup(&json!({}));
    site.connect(&["lan"], &["vms"]);
    site.delete(Kind::Vm, "till");
    site.delete(Kind::Pool, "vms");
    site.create(Kind::Pool, "vms", &json!({"path": "/srv/vms"}));
    let vm = site.restore(&asked()).unwrap();
    assert_notes(&vm, &["disk sys is called sys-"]);
    assert_ne!(vm.spec.disks[0].name, name("sys"));
}

/// Another VM that has the name is restored over with a warning, unless it is in another project.
#[test]
fn a_restore_over_another_vm_warns() {
    let mut site = Site::new().with_backup(&json!({}));
    assert_notes(
        &site.restore(&asked()).unwrap(),
        &["disk sys is called sys-", "dunlin vm discard-disk till sys"],
    );
    site.delete(Kind::Vm, "till");
    site.create(Kind::Vm, "till", &json!({"project": "shop", "mem_mib": 64}));
    assert_notes(
        &site.restore(&asked()).unwrap(),
        &["of an earlier VM called till", "disk sys is called sys-"],
    );
    site.delete(Kind::Vm, "till");
    site.create(Kind::Vm, "till", &json!({"mem_mib": 64}));
    assert_eq!(site.restore(&asked()).unwrap_err().code, ErrorCode::AlreadyExists);
}

/// For a member of another project, a backup and its VM give the same answers as ones that do not exist.
#[test]
fn backups_of_other_projects_do_not_exist() {
    let (mut site, mut empty) = (Site::new().with_backup(&json!({})), Site::new());
    site.write(Write::SetPower { uid: site.vm("till").metadata.uid, power: Power::Running });
    let (stranger, same) = (site.operator_of("default"), empty.operator_of("default"));
    let latest = Restore { backup: LATEST.to_owned(), ..asked() };
    for asked in [asked(), latest, Restore { vm: "own".to_owned(), ..asked() }, renamed("copy")] {
        let told = crate::calls::access::hide(site.restore_by(&stranger, &asked).unwrap_err(), &stranger);
        let expected = crate::calls::access::hide(empty.restore_by(&same, &asked).unwrap_err(), &same);
        assert_eq!((told.code, told.message), (expected.code, expected.message));
    }
}

/// Somebody who may not use files of hosts gets the VM without them.
#[test]
fn files_of_hosts_need_their_right() {
    let fixed = json!({"name": "ro", "read_only": true, "source": {"path": "/srv/tools.qcow2"}});
    let settings =
        json!({"disks": [own("sys"), fixed], "cdroms": [{"name": "cd", "medium": {"path": "/srv/cd.iso"}}]});
    let mut site = Site::new().with_backup(&settings);
    let operator = site.operator_of("shop");
    assert_notes(
        &site.restore_by(&operator, &renamed("one")).unwrap(),
        &["new machine", "/srv/cd.iso", "/srv/tools.qcow2"],
    );
    assert_eq!(names(&site.restore(&renamed("two")).unwrap()), ["sys", "ro"]);
}

/// The newest complete backup of this VM is found. A backup that is called `latest` comes first.
#[test]
fn the_newest_backup_is_found() {
    let site = Site::new().with_backup(&json!({}));
    let one = |called: &str, vm: &str, project: &str, phase: BackupPhase, taken: u64| {
        let mut backup = site.0.backups().next().unwrap().clone();
        (backup.metadata.name, backup.spec.vm_name) = (name(called), name(vm));
        (backup.status.vm, backup.status.project) = (None, Some(name(project)));
        (backup.status.phase, backup.status.taken) = (phase, Some(Timestamp(taken)));
        backup
    };
    let mut backups = vec![
        one("new", "till", "shop", BackupPhase::Ready, 3),
        one("old", "till", "shop", BackupPhase::Ready, 2),
        one("other", "till", "lab", BackupPhase::Ready, 4),
        one("damaged", "till", "shop", BackupPhase::Damaged, 5),
        one("db", "db", "shop", BackupPhase::Ready, 6),
    ];
    let found = |backups: &[Backup], now: Option<&Vm>| {
        newest("till", now, backups.iter()).map(|backup| backup.metadata.name.to_string())
    };
    assert_eq!(found(&backups, Some(site.vm("till"))).as_deref(), Some("new"));
    assert_eq!(found(&backups, None).as_deref(), Some("other"), "nobody else has the name");
    assert_eq!(found(&backups[3..], None), None);
    backups.push(one(LATEST, "till", "shop", BackupPhase::Ready, 1));
    assert_eq!(found(&backups, Some(site.vm("till"))).as_deref(), Some(LATEST));
}

/// A new VM has the labels from the backup, and a VM that is put back keeps its own. Labels in the request replace them.
#[test]
fn labels_come_back() {
    let labels = |pairs: &[(&str, &str)]| -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    };
    let site = Site::new().with_backup(&json!({}));
    let (mut backup, mut vm) = (site.0.backups().next().unwrap().clone(), site.vm("till").clone());
    backup.status.vm_labels = labels(&[("app", "web"), ("tier", "prod")]);
    vm.metadata.labels = labels(&[("since", "yes")]);
    let (grants, asked) = (Grants::nothing(), Restore { labels: labels(&[("tier", "test")]), ..asked() });
    let mut plan = Plan {
        state: &site.0,
        grants: &grants,
        asked: &asked,
        backup: &backup,
        then: &vm.spec,
        now: None,
        notes: Vec::new(),
    };
    let (Write::CreateVm { labels: anew, .. }, Write::UpdateVm { labels: kept, .. }) =
        (plan.make(), plan.put_back(&vm))
    else {
        panic!("one is created and one is changed");
    };
    assert_eq!(anew, labels(&[("app", "web"), ("tier", "test")]));
    assert_eq!(kept, labels(&[("since", "yes"), ("tier", "test")]));
}

/// However often a VM is put back, the names of its disks stay short, and no two are the same.
#[test]
fn a_restored_disk_has_a_name_of_its_own() {
    let check = |called: &str, expected: &str| {
        let disk = Disk::new(name(called), DiskSource::EmptyMib(8));
        assert_eq!(disks::with_suffix(&disk, "0a1b2c3d").as_str(), expected);
    };
    check("vda", "vda-0a1b2c3d");
    check("vda-11223344", "vda-0a1b2c3d");
    check("data-disk", "data-disk-0a1b2c3d");
    check(&"x".repeat(63), &format!("{}-0a1b2c3d", "x".repeat(54)));
}

/// A display that the caller may not have comes back on the loopback, unless the VM still has it.
#[test]
fn a_display_without_a_grant_is_closed() {
    let vnc = json!({"listen": "0.0.0.0", "port": {"fixed": 5999}});
    let mut site = Site::new().with_backup(&json!({"vnc": vnc}));
    let member = site.operator_of("shop");
    assert_eq!(json!(site.restore_by(&member, &asked()).unwrap().spec.vnc), vnc);
    site.delete(Kind::Vm, "till");
    let vm = site.restore_by(&member, &asked()).unwrap();
    assert_eq!(vm.spec.vnc, Some(Default::default()));
    assert_notes(&vm, &["requires a grant"]);
    assert_eq!(json!(site.restore(&asked()).unwrap().spec.vnc), vnc);
}
