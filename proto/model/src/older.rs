//! Translates objects for clients of older releases. Agents do not need that: none of them is below the cluster's [`Level`].
//!
//! An older client fails on a whole answer, or ends a watch, if it contains a single word that its release does not know. So newer fields
//! are left out, and where a value is required, a known one takes its place. The path that replaces a newer kind of disk is refused if a
//! client writes it back.

use crate::bmc::{Bmc, IpmiPrivilege};
use crate::network::NetworkSpec;
use crate::notifier::NotifierSpec;
use crate::rights::{RoleRule, RoleSpec};
use crate::vm::built::OLDER_LAYOUT_MAX;
use crate::vm::fields::Fields as _;
use crate::vm::spec::{DEVICES_MAX, IDE_MAX};
use crate::vm::{Built, Disk, DiskBus, DiskSource, MachineType, Nic, NicModel, VmSpec};
use crate::{Invalid, Level, Object, Shared};

/// Folder of the paths that replace disks of kinds which an older release does not know. It exists on no host.
const NEWER_DISKS: &str = "/needs-a-newer-dunlin/";

impl Object {
    /// The object as a client at that level can read it. None if the client does not know such objects.
    #[must_use]
    pub fn at(mut self, level: Level) -> Option<Self> {
        if level >= Level::NEWEST {
            return Some(self);
        }
        if !self.is_known(level) {
            return None;
        }
        match &mut self {
            Self::Host(host) => {
                let capabilities = host.status.capabilities.clone().into_inner();
                host.status.capabilities = capabilities.at(level).into();
                if let Some(bmc) = host.spec.bmc.as_mut().filter(|_| level < Level::BMC_PRIVILEGE) {
                    *bmc = Bmc { privilege: IpmiPrivilege::default(), ..bmc.clone().into_inner() }.into();
                }
            }
            Self::Notifier(notifier) if level < Level::RECEIVERS => notifier.spec.clear_newer_settings(),
            Self::Vm(vm) => {
                lower(&mut vm.spec, level);
                vm.status.halted.iter_mut().for_each(|halted| halted.cause = halted.cause.at(level));
                if let Some(built) = &mut vm.status.built {
                    *built = built.clone().into_inner().at(level).into();
                }
            }
            Self::Snapshot(snapshot) => {
                snapshot.spec.copy_before_write &= level >= Level::COPY_BEFORE_WRITE;
                snapshot.status.vm_spec.iter_mut().for_each(|spec| lower(spec, level));
            }
            Self::Backup(backup) => {
                backup.spec.copy_of.take_if(|_| level < Level::BACKUP_COPIES);
                backup.status.vm_spec.iter_mut().for_each(|spec| lower(spec, level));
            }
            Self::Template(template) => {
                template
                    .spec
                    .versions
                    .iter_mut()
                    .for_each(|version| version.vm = version.vm.clone().at(level));
            }
            Self::Volume(volume) if level < Level::STREAMED_UPLOADS => {
                volume.spec.upload.iter_mut().for_each(|file| file.size_bytes = file.size_bytes.max(1));
            }
            Self::Network(network) if level < Level::MORE_NETWORKING => network.spec.clear_newer_settings(),
            Self::SecurityGroup(group) if level < Level::MORE_NETWORKING => {
                group.spec.rules.retain(|rule| rule.protocol_number.is_none());
            }
            Self::Role(role) => role.spec.lower(level),
            Self::Pool(pool) => pool.spec.lower(level),
            Self::Image(image) => {
                image.spec.arch.take_if(|_| level < Level::ARCHITECTURES);
                image
                    .spec
                    .cloned_from
                    .take_if(|_| level < Level::PROJECT_IMAGES && image.spec.pool.is_none());
            }
            _ => {}
        }
        Some(self)
    }

    /// Does a client at that level know everything that the object is about?
    fn is_known(&self, level: Level) -> bool {
        let about = match self {
            Self::Event(event) => event.spec.about.kind.facts().since,
            Self::Network(network) if network.spec.no_subnet => Level::MORE_NETWORKING,
            Self::Task(task) => task.spec.act.level().max(task.spec.kind.facts().since),
            _ => Level::OLDEST,
        };
        self.kind().facts().since.max(about) <= level
    }

    /// The first field of the spec that the patch replaces although a client at that level was not shown its full value.
    #[must_use]
    pub fn unseen(&self, patch: &serde_json::Value, level: Level) -> Option<String> {
        let changes = patch.get("spec")?.as_object()?;
        let mut stored = self.clone();
        if let Self::Vm(vm) = &mut stored {
            // A disk that is written back without the uid of its backup keeps it.
            vm.spec.clear_backup_uids();
        }
        let (stored, shown) = (stored.intent(), stored.at(level)?.intent());
        let differs = |name: &&String| stored["spec"].get(name.as_str()) != shown["spec"].get(name.as_str());
        // A new next spec is a copy of what the client was shown, and will replace all but these fields.
        let is_copied =
            changes.get("next").is_some_and(serde_json::Value::is_object) && stored["spec"]["next"].is_null();
        let copied = stored["spec"].as_object()?.keys();
        let copied = copied
            .filter(|name| is_copied && !matches!(name.as_str(), "placement" | "addresses" | "ignored"));
        changes.keys().chain(copied).find(differs).cloned()
    }
}

/// A spec that the client can read is not copied, so it stays shared.
fn lower(spec: &mut Shared<VmSpec>, level: Level) {
    if spec.level() > level {
        *spec = spec.clone().into_inner().at(level).into();
    }
}

impl VmSpec {
    /// The spec as a client at that level can read it.
    #[must_use]
    pub fn at(mut self, level: Level) -> Self {
        if level < Level::ARCHITECTURES && !self.arch().is_x86() {
            (self.arch, self.machine) = (Some(Default::default()), MachineType::default());
        }
        if level < Level::MORE_DEVICES {
            self.disks.truncate(DEVICES_MAX);
            self.replace_newer_devices();
        }
        self.disks.iter_mut().for_each(|disk| disk.lower(level));
        self.nics.iter_mut().for_each(|nic| nic.lower(level));
        self.placement.no_balancing &= level >= Level::BALANCE_LIMITS;
        self.placement.project_only &= level >= Level::MEMBER_LIMITS;
        self.placement.shut_down_for_maintenance &= level >= Level::MAINTENANCE_SHUTDOWNS;
        self.next = self.next.map(|next| Box::new(next.at(level)));
        if let Some(cloud_init) = self.cloud_init.as_mut().filter(|_| level < Level::GUEST_LOGINS) {
            (cloud_init.user, cloud_init.ssh_keys) = Default::default();
        }
        if level < Level::DEVICE_SETTINGS {
            self.clear_device_settings();
        }
        if level < Level::INITIAL_VARIABLES {
            self.uefi.iter_mut().for_each(|uefi| uefi.initial_variables.clear());
        }
        if level < Level::MORE_MACHINE && self.machine == MachineType::Pc {
            self.uefi = None;
        }
        self.clear_fields_above(level);
        self
    }

    /// The first field that needs [`Level::DEVICE_SETTINGS`].
    #[must_use]
    pub fn device_setting(&self) -> Option<&'static str> {
        let fields = [
            (self.nics.iter().any(|nic| nic.link_down), "spec.nics.link_down"),
            (self.nics.iter().any(|nic| nic.boot_order.is_some()), "spec.nics.boot_order"),
            (self.disks.iter().any(|disk| disk.boot_order.is_some()), "spec.disks.boot_order"),
            (self.cdroms.iter().any(|drive| drive.boot_order.is_some()), "spec.cdroms.boot_order"),
            (self.disks.iter().any(|disk| !disk.serial.is_empty()), "spec.disks.serial"),
            (self.dedicated_cpus, "spec.dedicated_cpus"),
            (self.huge_pages.is_some(), "spec.huge_pages"),
            (self.numa_nodes > 0, "spec.numa_nodes"),
            (!self.smbios.is_empty(), "spec.smbios"),
            (!self.cpu_tune.is_default(), "spec.cpu_tune"),
            (!self.hotplug.is_default(), "spec.hotplug"),
        ];
        fields.into_iter().find(|(is_set, _)| *is_set).map(|(_, field)| field)
    }

    /// Leaves all of those out.
    pub fn clear_device_settings(&mut self) {
        self.set_boot_order(&[]);
        self.smbios.clear();
        self.unpin();
        self.topology = self.filled_topology();
        (self.hotplug, self.cpu_tune) = Default::default();
        self.disks.iter_mut().for_each(|disk| disk.serial.clear());
        self.nics.iter_mut().for_each(|nic| nic.link_down = false);
    }

    /// Replaces the devices of [`Level::MORE_DEVICES`] by the most similar older ones, or leaves them out. All disks stay.
    pub fn replace_newer_devices(&mut self) {
        let on_ide = self.disks.iter().filter(|disk| disk.bus == DiskBus::Ide).count() + self.cdroms.len();
        let mut free_ide = on_ide..IDE_MAX;
        for disk in self.disks.iter_mut().filter(|disk| disk.bus.is_scsi()) {
            disk.bus = match self.machine {
                _ if disk.sector_bytes.is_some() => DiskBus::Virtio,
                MachineType::Virt | MachineType::Pseries => DiskBus::Virtio,
                MachineType::Q35 => DiskBus::Sata,
                MachineType::Pc | MachineType::Microvm => {
                    free_ide.next().map_or(DiskBus::Virtio, |_| DiskBus::Ide)
                }
            };
        }
        self.nics
            .iter_mut()
            .filter(|nic| nic.model == NicModel::Vmxnet3)
            .for_each(|nic| nic.model = NicModel::E1000);
        self.uefi.iter_mut().for_each(|uefi| uefi.secure_boot = false);
        (self.os, self.generation_id) = Default::default();
    }

    /// Refuses paths that replace newer disks: written back, they would become disks without data.
    pub(crate) fn refuse_stand_ins(&self) -> Result<(), Invalid> {
        let stands = |disk: &Disk| disk.path().is_some_and(|path| path.starts_with(NEWER_DISKS));
        match self.disks.iter().position(stands) {
            None => Ok(()),
            Some(index) => Err(Invalid::new(
                format!("spec.disks[{index}].source.path"),
                "stands for a disk that an older release of dunlin cannot show",
                "the disk as a newer release shows it",
            )),
        }
    }
}

impl Built {
    /// The same for the configuration of a running process.
    fn at(mut self, level: Level) -> Self {
        self.disks.iter_mut().for_each(|disk| disk.lower(level));
        self.nics.iter_mut().for_each(|nic| nic.lower(level));
        self.cpu_features.retain(|_| level >= Level::RECORDED_CPUS);
        self.lacks_floppy &= level >= Level::REPEATED_RESTARTS;
        if level < Level::MORE_DEVICES && self.layout.len() > OLDER_LAYOUT_MAX {
            self.layout.clear();
        }
        self
    }
}

impl Disk {
    fn lower(&mut self, level: Level) {
        if self.source.level() > level {
            self.source = DiskSource::Path(format!("{NEWER_DISKS}{}", self.name));
            // Marked as shared and without a size, so that no client treats it as a local file or tries to grow it.
            (self.shared, self.size_mib, self.shareable) = (true, None, false);
        }
        if level < Level::MORE_DEVICES && self.bus.is_scsi() {
            self.bus = DiskBus::Virtio;
        }
        if level < Level::BACKUP_UIDS {
            self.clear_backup_uid();
        }
        self.clear_fields_above(level);
    }
}

impl Nic {
    fn lower(&mut self, level: Level) {
        self.clear_fields_above(level);
        if level < Level::MORE_DEVICES && self.model == NicModel::Vmxnet3 {
            self.model = NicModel::E1000;
        }
        if level < Level::MORE_MACHINE && self.model == NicModel::E1000e {
            self.model = NicModel::E1000;
        }
    }
}

impl NetworkSpec {
    /// Leaves out the settings of [`Level::MORE_NETWORKING`].
    fn clear_newer_settings(&mut self) {
        (self.dhcp6, self.encrypted, self.reserved) = Default::default();
        (self.routed, self.no_dhcp, self.no_dns, self.xml) = Default::default();
        (self.domain, self.authoritative, self.dns_records) = Default::default();
        if self.is_overlay() {
            self.dns.clear();
        }
    }
}

impl NotifierSpec {
    /// Leaves out the settings of [`Level::RECEIVERS`].
    fn clear_newer_settings(&mut self) {
        self.mail.iter_mut().for_each(|mail| mail.ca.clear());
        if let Some(webhook) = &mut self.webhook {
            (webhook.format, webhook.headers) = Default::default();
        }
    }
}

impl RoleSpec {
    /// A rule that is left without kinds or verbs is removed, because roles cannot have such a rule.
    fn lower(&mut self, level: Level) {
        let known = |rule: &mut RoleRule| {
            rule.kinds.retain(|kind| kind.facts().since <= level);
            rule.verbs.retain(|verb| verb.since() <= level);
            !rule.verbs.is_empty() && (rule.any_kind || !rule.kinds.is_empty())
        };
        self.rules.retain_mut(known);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use uuid::Uuid;

    use super::*;
    use crate::event::{About, EventLevel, EventSpec};
    use crate::rights::Verb;
    use crate::task::{Act, TaskSpec};
    use crate::vm::{Clock, CloudInit, DiskCache, FileRef, Topology, Uefi};
    use crate::{
        EventId, Generation, Kind, Labels, Metadata, Name, Resource, Revision, RoleId, Secret, TaskId,
        Timestamp, VmId,
    };

    /// The level of release 0.2.
    const OLD: Level = Level(2);

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn stored<Id, Spec, Status: Default>(uid: Id, spec: Spec) -> Resource<Id, Spec, Status> {
        let metadata = Metadata {
            name: name("x"),
            uid,
            labels: Labels::new(),
            generation: Generation(1),
            revision: Revision(1),
            created: Timestamp(0),
        };
        Resource { metadata, spec, status: Status::default() }
    }

    fn disk(called: &str, source: DiskSource) -> Disk {
        Disk::new(name(called), source)
    }

    /// A VM with everything that release 0.2 does not know, and one plain disk.
    fn newer() -> VmSpec {
        let from = crate::vm::BackupDisk { name: name("b"), disk: name("vda"), uid: None };
        VmSpec {
            cpus: 2,
            machine: MachineType::Pc,
            uefi: Some(Uefi::default()),
            clock: Clock::Local,
            rng: true,
            os: crate::vm::GuestOs::Windows,
            generation_id: true,
            protected: true,
            start_order: Some(crate::vm::StartOrder { order: 1, delay_s: 30 }),
            topology: Topology { sockets: 2, threads: 1 },
            io_threads: 1,
            cpu_affinity: "0-1".parse().unwrap(),
            ignition: Some(Secret::new(r#"{"ignition": {"version": "3.4.0"}}"#)),
            fw_cfg: [("opt/org.example/name".to_owned(), Secret::new("web"))].into(),
            floppy: Some(FileRef::Path("/srv/answers.img".into())),
            disks: vec![
                disk("vda", DiskSource::EmptyMib(8)),
                Disk { shareable: true, ..disk("vdb", DiskSource::Volume(name("data"))) },
                disk("vdc", DiskSource::Url("nbd://nas/data".parse().unwrap())),
                disk("vdd", DiskSource::Backup(from)),
                Disk { pool: Some(name("share")), ..disk("vde", DiskSource::EmptyMib(8)) },
                Disk { cache: DiskCache::None, ..disk("vdf", DiskSource::EmptyMib(8)) },
                Disk { bus: DiskBus::Pvscsi, ..disk("sda", DiskSource::EmptyMib(8)) },
                Disk { sector_bytes: Some(4_096), ..disk("vdi", DiskSource::EmptyMib(8)) },
                Disk { detect_format: true, ..disk("vdg", DiskSource::Path("/srv/disk".into())) },
                Disk {
                    linked: true,
                    pool: Some(name("share")),
                    ..disk("vdh", DiskSource::Image(name("debian")))
                },
            ],
            nics: [NicModel::E1000e, NicModel::Vmxnet3]
                .map(|model| Nic { model, ..Default::default() })
                .into(),
            ..VmSpec::new(64)
        }
    }

    /// A VM is shown in a form that the older release accepts, and the path that replaces a newer disk cannot be written back.
    #[test]
    fn a_vm_is_shown_in_known_words() {
        let spec = newer();
        spec.validate().unwrap();
        assert_eq!(spec.clone().at(Level::NEWEST), spec);
        let shown = spec.clone().at(OLD);
        shown.validate().unwrap();
        assert!(shown.level() <= OLD, "{shown:?}");
        assert_eq!(shown.disks[0], spec.disks[0]);
        assert_eq!(shown.disks[1].path(), Some("/needs-a-newer-dunlin/vdb"));
        assert_eq!(shown.refuse_excess().unwrap_err().field, "spec.disks[1].source.path");
        spec.refuse_excess().unwrap();
    }

    /// A client cannot replace a list of which it was not shown everything. It can change other fields.
    #[test]
    fn what_was_not_shown_is_not_replaced() {
        let check = |spec: VmSpec, patch: serde_json::Value, level, expect: Option<&str>| {
            let vm = Object::Vm(stored(VmId(Uuid::nil()), spec.into()));
            assert_eq!(vm.unseen(&json!({"spec": patch}), level).as_deref(), expect, "{patch}");
        };
        check(newer(), json!({"disks": []}), OLD, Some("disks"));
        check(newer(), json!({"cpus": 4, "nics": []}), OLD, Some("nics"));
        check(newer(), json!({"cpus": 4, "power": "running"}), OLD, None);
        check(newer(), json!({"disks": []}), Level::NEWEST, None);
        check(VmSpec::new(64), json!({"disks": []}), OLD, None);
        let devices = vec![crate::passthrough::DeviceRequest::new(name("gpu"))];
        check(VmSpec { devices, ..VmSpec::new(64) }, json!({"next": {}}), Level(4), Some("devices"));
        check(VmSpec::new(64), json!({"next": {}}), Level(4), None);
        let from = crate::vm::BackupDisk {
            name: name("b"),
            disk: name("vda"),
            uid: Some(crate::BackupId(Uuid::max())),
        };
        let restored = VmSpec { disks: vec![disk("vda", DiskSource::Backup(from))], ..VmSpec::new(64) };
        assert_eq!(restored.clone().at(Level::BACKUPS).level(), Level::BACKUPS);
        check(restored, json!({"disks": []}), Level::BACKUPS, None);
    }

    /// A client of release 0.4 does not see the user and keys of a guest, and so cannot remove them by mistake.
    #[test]
    fn logins_of_guests_are_left_out() {
        let seeded = |user: &str| VmSpec {
            cloud_init: Some(CloudInit { user: user.to_owned(), ..CloudInit::default() }),
            ..VmSpec::new(64)
        };
        let waiting = |user: &str| VmSpec { next: Some(Box::new(seeded(user))), ..VmSpec::new(64) };
        assert_eq!([seeded("admin").level(), waiting("admin").level()], [Level::GUEST_LOGINS; 2]);
        assert_eq!([seeded("admin").at(Level(4)), waiting("admin").at(Level(4))], [seeded(""), waiting("")]);
        let vm = Object::Vm(stored(VmId(Uuid::nil()), seeded("admin").into()));
        assert_eq!(vm.unseen(&json!({"spec": {"cloud_init": {}}}), Level(4)).as_deref(), Some("cloud_init"));
    }

    /// A client of release 0.4 can read newer notifiers and BMCs, and cannot replace them.
    #[test]
    fn settings_of_receivers_and_bmcs_are_left_out() {
        let check = |object: Object, field: &str| {
            assert_eq!((object.level(), object.clone().at(Level(4)).unwrap().level()), (Level(5), Level(4)));
            assert_eq!(object.unseen(&json!({"spec": {field: {}}}), Level(4)).as_deref(), Some(field));
        };
        let pem = "-----BEGIN CERTIFICATE-----";
        for (field, value) in [
            ("webhook", json!({"url": "https://h", "format": "slack"})),
            ("webhook", json!({"url": "https://h", "secret": "s", "headers": {"X-Key": "k"}})),
            ("mail", json!({"server": "smtp://h", "from": "a@b", "to": ["c@d"], "ca": pem})),
        ] {
            let mut spec: NotifierSpec = serde_json::from_value(json!({field: value})).unwrap();
            check(Object::Notifier(stored(crate::NotifierId(Uuid::nil()), spec.clone())), field);
            spec.redact();
            spec.clear_newer_settings();
            spec.validate().unwrap();
        }
        let bmc = json!({"address": "ipmi://b", "user": "u", "password": "p", "privilege": "operator"});
        let spec = serde_json::from_value(json!({"bmc": bmc})).unwrap();
        check(Object::Host(stored(crate::HostId(Uuid::nil()), spec)), "bmc");
    }

    /// Events about newer kinds and newer tasks are left out, and so are newer kinds in the rules of roles.
    #[test]
    fn newer_kinds_are_left_out() {
        let check = |object: Object, is_shown: bool| {
            assert_eq!(object.clone().at(Level::NEWEST).as_ref(), Some(&object));
            assert_eq!(object.clone().at(OLD).is_some(), is_shown, "{object:?}");
        };
        let event = |kind| {
            let about = About::new(kind, name("x"), Uuid::nil());
            let (reason, message) = ("Changed".to_owned(), String::new());
            let spec = EventSpec { level: EventLevel::Normal, reason, message, about };
            Object::Event(stored(EventId(Uuid::nil()), spec))
        };
        let task = |kind, act| {
            let spec = TaskSpec { act, kind, uid: Uuid::nil(), name: name("x") };
            Object::Task(stored(TaskId(Uuid::nil()), spec))
        };
        check(event(Kind::Vm), true);
        check(event(Kind::Pool), false);
        check(task(Kind::Vm, Act::Reset), true);
        check(task(Kind::Vm, Act::Backup { backup: name("b") }), false);
        check(task(Kind::Pool, Act::CheckBackups { verify: false }), false);
        check(
            task(Kind::Vm, Act::MoveDisk { disk: name("vda"), pool: None, host: None, bandwidth_mib_s: 0 }),
            false,
        );

        let rule = |kinds: &[Kind]| RoleRule {
            verbs: [Verb::Read].into(),
            kinds: kinds.iter().copied().collect(),
            any_kind: false,
        };
        let rules = vec![rule(&[Kind::Vm, Kind::Volume]), rule(&[Kind::Pool])];
        let role = Object::Role(stored(RoleId(Uuid::nil()), RoleSpec { rules }));
        let Some(Object::Role(shown)) = role.at(OLD) else { panic!("a role is always shown") };
        assert_eq!(shown.spec.rules, [rule(&[Kind::Vm])]);
    }
}
