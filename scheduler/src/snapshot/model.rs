//! Converts hosts, VMs and policies of the model to the data of a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::capabilities::{Accel, DriverCapabilities, DriverName, DriverPower, HostCapabilities};
use dunlin_model::host::{Host, HostPhase, Reserved};
use dunlin_model::vm::cpu_features::{CpuFeature, MITIGATIONS};
use dunlin_model::vm::{Arch, CpuLevel, DiskSource, NetworkDisk, NicNetwork, Vm, VmPhase, VmSpec};
use dunlin_model::{HostId, Labels, Name};

use super::Snapshot;
use super::amounts::Amounts;
use super::arch::{self, ANYTHING, Platform};
use super::host::{Fact, FactKind, HostEntry, HostState};
use super::index::{HostIdx, VmIdx};
use super::vm::{Demand, Location, Numa, Pin, VmEntry};
use super::{devices, wishes};
use crate::policy::Policy;
use crate::reason::Reason;

/// The LAN with the floating addresses, among the networks of a host. It is no valid name.
const FLOATING_LAN: &str = "of the floating range";

/// Name under which a storage pool is listed among the storage that a host can reach.
const POOL: &str = "pool";
/// Beginning of the name of the resource for a pool's free space, MiB. The name of the pool follows.
pub(crate) const POOL_SPACE: &str = "disk/pool ";
/// How much of that resource a VM requires for disks that have yet to be made. They grow later, but a full pool has no room for any.
const NEW_DISKS_MIB: u64 = 1;
/// The requirement that the host's own disk is usable. Every VM has it, whatever storage its disks are on.
const OWN_DISK: &str = "of its own: its disk is full or read-only";
/// Other storage that hosts may lack: QEMU's drivers for disks on the network are in a separate Debian package.
const ISCSI: &str = "on iSCSI (QEMU needs the package qemu-block-extra there)";
const CEPH: &str = "in Ceph (QEMU needs the package qemu-block-extra there)";

impl HostEntry {
    /// The data about a host of the model. The policy decides how much capacity may be promised.
    #[must_use]
    pub fn from_model(host: &Host, policy: &Policy) -> Self {
        let capabilities = &host.status.capabilities;
        let physical = Amounts {
            huge_mib: capabilities.topology.huge_mib(),
            ..Amounts::new(u64::from(capabilities.cpus) * 1_000, capabilities.mem_mib)
        };
        let facts =
            capabilities.drivers.iter().flat_map(|driver| driver_facts(driver, capabilities.native_arch()));
        let floating = capabilities.networking.has_floating_range.then_some(FLOATING_LAN);
        let networks =
            capabilities.usable_networks().chain(floating).map(|name| Fact::new(FactKind::Network, name));
        let pools = capabilities.pools.iter().filter(|(_, seen)| seen.is_ready());
        let pools = pools.map(|(name, _)| Fact::new(FactKind::Storage, format!("{POOL} {name}")));
        let own = capabilities.takes_vms().then(|| Fact::new(FactKind::Storage, OWN_DISK));
        let space = capabilities.pools.iter().map(|(name, seen)| {
            // A host without access to the pool is excluded for that reason, and not for a lack of space.
            let free_mib = if seen.is_ready() { seen.free_mib } else { NEW_DISKS_MIB };
            (format!("{POOL_SPACE}{name}"), free_mib)
        });
        let features = capabilities.cpu_features.iter().map(|name| Fact::new(FactKind::CpuFeature, name));
        let features = features
            .chain(Some(&capabilities.cpu_vendor).filter(|name| !name.is_empty()).map(|name| vendor(name)));
        let notes = capabilities.drivers.iter().flat_map(|driver| {
            let failed = driver.accels.iter().filter(|probe| !probe.usable).map(|probe| &probe.evidence);
            let away = Some(&driver.away).filter(|away| !away.is_empty());
            failed.chain(away).map(|why| Fact::new(FactKind::Accel, why))
        });
        let state = if host.status.phase == HostPhase::Up { HostState::Up } else { HostState::Down };
        let disk_room = capabilities.disk_room_mib();
        Self {
            state,
            cordoned: host.spec.cordoned,
            labels: wishes::labels(host),
            taints: wishes::taints(&host.spec.taints),
            facts: facts
                .chain(networks)
                .chain(pools)
                .chain(own)
                .chain(features)
                .chain(wishes::called(host))
                .collect(),
            physical,
            total: policy.promised(Amounts { mem_mib: capabilities.ordinary_mib(), ..physical }),
            nodes: capabilities.topology.capacity(),
            core_milli: capabilities.topology.threads() as u64 * 1_000,
            disk_room_mib: disk_room.map(|(free_mib, kept_mib)| free_mib - kept_mib),
            disk_kept_mib: disk_room.map_or(0, |(_, kept_mib)| kept_mib),
            notes: notes.collect(),
            named: host
                .spec
                .resources
                .clone()
                .into_iter()
                .chain(space)
                .chain(devices::supply(host, policy))
                .collect(),
            ..Self::new(host.metadata.uid, host.metadata.name.clone(), physical)
        }
    }

    /// A host of another size that is set up like this one: with its drivers, networks and pools, but without its devices and labels.
    #[must_use]
    pub fn similar(&self, uid: HostId, name: Name, physical: Amounts, policy: &Policy) -> Self {
        let pools = self.named.iter().filter(|(resource, _)| resource.starts_with(POOL_SPACE));
        Self {
            facts: self.facts.clone(),
            total: policy.promised(physical),
            named: pools.cloned().collect(),
            ..Self::new(uid, name, physical)
        }
    }
}

fn driver_facts(driver: &DriverCapabilities, native: Arch) -> Vec<Fact> {
    let (name, mut facts) = (driver.name, arch::facts(driver, native));
    facts.push(Fact::new(FactKind::Driver, name.to_string()));
    facts.extend(Platform(name, native).each(FactKind::CpuFeature, &driver.cpu_features));
    let storage = [(DriverPower::Iscsi, ISCSI), (DriverPower::Rbd, CEPH)].into_iter();
    let storage = storage.filter(|(power, _)| driver.powers.contains(power));
    facts.extend(storage.map(|(_, storage)| Fact::new(FactKind::Storage, storage)));
    facts.extend(driver.powers.iter().map(|power| Fact::new(FactKind::Power, format!("{name} {power:?}"))));
    facts
}

/// The drivers for disks on the network that the host's QEMU needs. Other hypervisors have them, or do not report them.
fn network_storage(spec: &VmSpec) -> BTreeSet<&'static str> {
    let disks = spec.disks.iter().filter(|_| spec.driver == DriverName::Qemu);
    let storage = disks.filter_map(|disk| match disk.network()? {
        NetworkDisk::Iscsi { .. } => Some(ISCSI),
        NetworkDisk::Rbd { .. } => Some(CEPH),
        NetworkDisk::Nbd { .. } => None,
    });
    storage.collect()
}

/// All accelerators that the VM could use.
fn accels(spec: &VmSpec) -> Vec<Fact> {
    let accels = [Accel::Kvm, Accel::Tcg, Accel::Simulated, Accel::Container, Accel::Uml, Accel::Hypervisor];
    let accels = accels.into_iter().filter(|accel| match (spec.driver, accel) {
        // Some libvirt daemons run machines, others containers.
        (DriverName::Libvirt, Accel::Container) => spec.suits_libvirt_container(),
        (DriverName::Libvirt, _) => spec.accel.allows(*accel),
        (_, Accel::Tcg) if spec.needs_kvm() => false,
        _ => accel.is_only_way() || spec.accel.allows(*accel),
    });
    accels.map(|accel| Platform::of(spec).fact(FactKind::Accel, accel)).collect()
}

/// The requirements of a VM with this spec and these labels.
#[must_use]
pub fn demand(spec: &VmSpec, labels: &Labels) -> Demand {
    let (driver, platform) = (spec.driver, Platform::of(spec));
    let one = |kind, text: String| vec![Fact::new(kind, text)];
    let offered = |kind, what: &str| [what, ANYTHING].map(|what| platform.fact(kind, what)).to_vec();
    let mut needs = vec![one(FactKind::Driver, driver.to_string())];
    needs.push(accels(spec));
    needs.push(vec![if spec.accel.allows(Accel::Tcg) { platform.runs() } else { platform.runs_natively() }]);
    needs.push(offered(FactKind::Machine, spec.machine.as_str()));
    needs.extend(mitigations(spec).map(|flag| offered(FactKind::CpuFeature, flag)));
    let model = spec.cpu_model_name();
    if !model.is_empty() {
        needs.push(offered(FactKind::CpuModel, model));
    }
    let networks = spec.nics.iter().filter_map(|nic| match &nic.network {
        NicNetwork::Network(name) => Some(one(FactKind::Network, name.to_string())),
        _ => None,
    });
    needs.extend(networks);
    if spec.nics.iter().any(|nic| nic.floating.is_some()) {
        needs.push(one(FactKind::Network, FLOATING_LAN.to_owned()));
    }
    needs.extend(spec.pools().into_iter().map(|name| one(FactKind::Storage, format!("{POOL} {name}"))));
    needs.extend(network_storage(spec).into_iter().map(|storage| one(FactKind::Storage, storage.to_owned())));
    // Other hypervisors do not report their devices.
    let has_vmware_devices = driver == DriverName::Qemu && spec.has_vmware_devices();
    let parts = [
        (spec.uefi.is_some(), DriverPower::Uefi),
        (spec.tpm, DriverPower::Tpm),
        (spec.has_secure_boot(), DriverPower::SecureBoot),
        (has_vmware_devices, DriverPower::VmwareDevices),
    ];
    let parts = parts.into_iter().filter(|(is_asked, _)| *is_asked);
    needs.extend(parts.map(|(_, part)| vec![platform.part(part)]));
    let text = |(key, value): (&String, &String)| format!("{key}={value}");
    needs.extend(spec.placement.host_labels.iter().map(text).map(|label| one(FactKind::Label, label)));
    Demand {
        amounts: amounts(spec.reserved_at(spec.cpus, spec.mem_mib)),
        numa: spec.numa_demand().map_or(Numa::Float, Numa::Pinned),
        needs,
        native: arch::native_need(spec),
        images: spec.images().into_iter().map(Name::to_string).collect(),
        labels: wishes::vm_labels(labels, &spec.project),
        rules: wishes::rules(&spec.placement, &spec.project),
        tolerates: wishes::taints(&spec.placement.tolerates),
        host_cpus: spec.cpu_affinity.host_cpus(),
        prefers: wishes::prefers(&spec.placement),
        named: spec.placement.resources.clone().into_iter().chain(devices::demand(spec)).collect(),
    }
}

fn amounts(vm: Reserved) -> Amounts {
    Amounts { huge_mib: vm.huge_mib, ..Amounts::new(vm.cpus * 1_000, vm.mem_mib - vm.huge_mib) }
}

fn vendor(name: &str) -> Fact {
    Fact::new(FactKind::CpuFeature, format!("vendor {name}"))
}

/// The mitigations that are added to a level of x86-64. Only QEMU can tell whether it has other flags, since these have aliases.
fn mitigations(spec: &VmSpec) -> impl Iterator<Item = &str> {
    let is_enforced = CpuLevel::named(spec.cpu_model_name()).is_some();
    let added = spec.cpu_model.split(',').filter_map(|flag| flag.strip_prefix('+'));
    added.filter(move |flag| is_enforced && MITIGATIONS.contains(flag))
}

impl VmEntry {
    /// The data about a VM of the model. [`VmEntry::on`] adds the CPU features that its guest has seen.
    #[must_use]
    pub fn from_model(vm: &Vm) -> Self {
        let power = |power: &str| vec![Fact::new(FactKind::Power, format!("{} {power}", vm.spec.driver))];
        let mut move_needs = vec![power("Migrate")];
        if vm.spec.has_local_disks() {
            move_needs.push(power("MigrateStorage"));
        }
        let own_disk = vec![Fact::new(FactKind::Storage, OWN_DISK)];
        move_needs.push(own_disk.clone());
        let mut demand = demand(&vm.told(), &vm.metadata.labels);
        if vm.status.volumes_on.is_none() && vm.status.saved.is_none() {
            // A VM that is bound to its host cannot go elsewhere, and gets the error there. Loading saved memory even frees space.
            demand.needs.push(own_disk);
        }
        // The running process keeps its resources until it ends, even if the spec has changed.
        demand.amounts = amounts(vm.reserved());
        demand.numa = vm.numa_demand().map_or(Numa::Float, Numa::Pinned);
        if vm.status.is_new() {
            let pools = vm.spec.own_pools().into_iter();
            demand.named.extend(pools.map(|name| (format!("{POOL_SPACE}{name}"), NEW_DISKS_MIB)));
        }
        let runs = matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused);
        let empty_mib = vm.spec.disks.iter().map(|disk| match disk.source {
            DiskSource::EmptyMib(size) if !disk.is_shared() => size,
            _ => 0,
        });
        Self {
            local_disk_mib: empty_mib.sum(),
            move_needs,
            movable: runs && vm.spec.placement.host.is_none() && vm.status.migration.is_none(),
            ..Self::new(vm.metadata.uid, vm.metadata.name.clone(), demand)
        }
    }

    /// The same for a VM that has this host. Its disks exist, so it needs no images.
    #[must_use]
    pub fn on(vm: &Vm, host: &HostCapabilities) -> Self {
        let mut entry = Self::from_model(vm);
        entry.demand.images.clear();
        entry.move_needs.extend(vm.seen_cpu_features(host).into_iter().map(|feature| match feature {
            CpuFeature::Driver(name) => {
                vec![Fact::new(FactKind::CpuFeature, format!("{} {name}", vm.spec.driver))]
            }
            CpuFeature::Kernel(name) => vec![Fact::new(FactKind::CpuFeature, name)],
            CpuFeature::Vendor(name) => vec![vendor(name)],
        }));
        let board = host
            .binding_release(&vm.spec)
            .map(|release| Platform::of(&vm.spec).board_of(vm.spec.machine, release));
        entry.move_needs.extend(board.map(|board| vec![board]));
        entry.demand.native.take_if(|_| !host.is_native(vm.spec.arch()));
        entry
    }
}

impl Policy {
    /// The capacity that may be promised by a host with this physical capacity.
    #[must_use]
    pub fn promised(&self, physical: Amounts) -> Amounts {
        let percent = |amount: u64, percent: u32| amount.saturating_mul(percent.into()) / 100;
        let cpu = physical.cpu_milli.saturating_sub(self.host_reserve_cpu_milli);
        let mem = self.headroom.usable_mib(physical.mem_mib, self.host_reserve_mib);
        Amounts {
            cpu_milli: percent(cpu, self.cpu_overcommit_percent),
            mem_mib: percent(mem, self.mem_overcommit_percent),
            ..physical
        }
    }
}

impl Snapshot {
    /// Makes a snapshot of the cluster. `guests` has the host of each VM. A VM that occurs twice is on the first host, and migrates to the
    /// second. Hosts are numbered in the order of their names.
    #[must_use]
    pub fn new<'a>(
        policy: Policy,
        hosts: impl Iterator<Item = &'a Host>,
        guests: impl Iterator<Item = (HostId, &'a Vm)>,
    ) -> Self {
        let mut hosts: Vec<&Host> = hosts.collect();
        hosts.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let mut snapshot = Self::empty(policy);
        for host in &hosts {
            let entry = HostEntry::from_model(host, &snapshot.policy);
            snapshot.add_host(&entry);
        }
        let by_uid: BTreeMap<HostId, &Host> = hosts.iter().map(|host| (host.metadata.uid, *host)).collect();
        for (host, vm) in guests {
            if let Some(host) = by_uid.get(&host) {
                snapshot.add_guest(vm, host);
            }
        }
        hosts.into_iter().for_each(|host| snapshot.set_reserved(host));
        snapshot
    }

    /// Places a VM on its host. If it is on another one already, it migrates to this one.
    pub fn add_guest(&mut self, vm: &Vm, host: &Host) {
        let Some(at) = self.find_host(host.metadata.uid) else { return };
        let nodes = host.status.capabilities.topology.set_of(vm.status.pinned_on(host.metadata.uid));
        let location = Location { host: at, nodes };
        let vm = self.find_vm(vm.metadata.uid).unwrap_or_else(|| {
            let added = self.add_vm(&VmEntry::on(vm, &host.status.capabilities));
            self.pin(added, self.pins(vm));
            added
        });
        match self.vm(vm).at {
            None => self.put(vm, location),
            Some(first) if first.host != at => self.hold(vm, location),
            Some(_) => {}
        }
    }

    /// Sets what a host has promised. The replicated state is authoritative for that, not the sum over its VMs.
    pub fn set_reserved(&mut self, host: &Host) {
        let Some(at) = self.find_host(host.metadata.uid) else { return };
        let reserved = host.status.reserved;
        let used = Amounts::new(
            reserved.cpu_milli(self.policy.cpu_overcommit_percent),
            self.policy.headroom.taken_mib(reserved),
        );
        self.set_used(at, Amounts { huge_mib: reserved.huge_mib, ..used });
    }

    /// The hosts to which the VM is bound: the one that its spec names, and those with its saved memory or its disks.
    pub(crate) fn pins(&self, vm: &Vm) -> Vec<Pin> {
        let saved =
            vm.status.saved.as_ref().map(|saved| (saved.host, Reason::SavedElsewhere, "saved memory is"));
        let is_firmware = vm.spec.has_local_firmware() && !vm.spec.has_local_disks();
        let what = if is_firmware { "UEFI variables or TPM data are" } else { "disks are" };
        let disks = vm
            .status
            .volumes_on
            .or_else(|| vm.status.copies_on())
            .map(|host| (host, Reason::VolumesElsewhere, what));
        let kept = saved.or(disks).map(|(host, reason, what)| Pin {
            host: self.find_host(host),
            reason,
            text: format!("the VM's {what} on another host"),
        });
        // Usually the VM is already on the host that its spec names, so the other names need not be searched.
        let here = vm.status.host.and_then(|host| self.find_host(host));
        self.asked_host(vm.spec.placement.host.as_ref(), here).into_iter().chain(kept).collect()
    }

    /// The index of the VM, which is added if necessary.
    pub(crate) fn known(&mut self, vm: &Vm) -> VmIdx {
        self.find_vm(vm.metadata.uid).unwrap_or_else(|| {
            let mut entry = VmEntry::from_model(vm);
            // A VM that was emulated before a native host joined still starts where its disks are.
            entry.demand.native.take_if(|native| {
                self.pins(vm).iter().filter_map(|pin| pin.host).any(|host| !self.has_fact(host, native))
            });
            self.add_vm(&entry)
        })
    }

    fn has_fact(&self, host: HostIdx, fact: &Fact) -> bool {
        self.class(self.host(host).class).facts.iter().any(|has| self.fact(*has) == fact)
    }

    /// The restriction to the host with that name, if one is given. `likely` is checked first.
    pub(crate) fn asked_host(&self, name: Option<&Name>, likely: Option<HostIdx>) -> Option<Pin> {
        let name = name?;
        let text = format!("the VM must run on host {name}");
        let likely = likely.filter(|host| self.host(*host).name == *name);
        Some(Pin { host: likely.or_else(|| self.host_named(name)), reason: Reason::OtherHostAsked, text })
    }

    /// The name of a host.
    #[must_use]
    pub fn host_name(&self, host: HostIdx) -> &Name {
        &self.host(host).name
    }
}
