//! Whether a VM can be restarted elsewhere when its host fails, and what proof that takes. Nothing here changes the state.

mod bound;
mod conditions;

pub use bound::{LeaderChange, POOL_LOST_MS, RestartBound, STARTS_PER_HOST};

use std::collections::BTreeSet;
use std::fmt;

use dunlin_model::bmc::BmcProblem;
use dunlin_model::capabilities::DriverName;
use dunlin_model::ha::lease::{GuestLease, HostLease};
use dunlin_model::ha::{HaSettings, Timing};
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::migration::MigrationPhase;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolKind;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{Disk, RestartPolicy, Vm, VmPhase, VmSpec};
use dunlin_model::{HostId, Level, Name, VmId};

use crate::State;

/// How the stored reason begins for a loss of protection that raises no alarm.
pub const DURING_MAINTENANCE: &str = "during the maintenance, ";

/// What keeps a failed host from writing to a disk, once its lease has run out. Each later one asks more of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Barrier {
    /// The lock on the file.
    Locks,
    /// The storage refuses the host when a witness tells it to: by Ceph's blocklist, or a SCSI reservation.
    Storage,
    /// The lease daemon aborts the connection, and a watchdog resets the machine if that fails.
    Watchdog,
    /// Nothing but cutting its power.
    PowerOff,
}

impl Barrier {
    /// What holds once a revoked lease has run out. `watchdog`: so has the time of a watchdog.
    #[must_use]
    pub fn after_expiry(lease: &HostLease, watchdog: bool) -> Self {
        match (lease.confirmed_off, watchdog && lease.has_watchdog()) {
            (true, _) => Self::PowerOff,
            (false, true) => Self::Watchdog,
            (false, false) => Self::Locks,
        }
    }
}

/// Why a VM would not be restarted if its host failed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    NotAsked,
    Driver(DriverName),
    NeverRestarted,
    Pinned(Name),
    LocalDisk(Name),
    /// Its UEFI variables or TPM data are copied nowhere.
    LocalFirmware,
    NoLeasePool,
    /// It was adopted, or its host has saved memory of it.
    Tied,
    NoOtherHost,
    /// This disk needs that barrier, and the host has none.
    NoBarrier(Name, Barrier),
    NoDaemon,
    /// Its host has not confirmed yet that the guest is guarded.
    Unconfirmed,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAsked => write!(f, "high availability is off"),
            Self::Driver(driver) => write!(f, "the driver {driver} does not support it"),
            Self::NeverRestarted => write!(f, "its restart policy is never"),
            Self::Pinned(host) => write!(f, "it may run only on host {host}"),
            Self::LocalDisk(disk) => write!(f, "disk {disk} is on its host alone"),
            Self::LocalFirmware => write!(f, "its UEFI variables or TPM data are on its host alone"),
            Self::NoLeasePool => write!(f, "it has no storage pool with a directory for its lease"),
            Self::Tied => write!(f, "it was adopted, or its host has saved memory or a snapshot of it"),
            Self::NoOtherHost => {
                write!(f, "no second host has its storage pools and the labels that it asks for")
            }
            Self::NoBarrier(disk, _) => write!(f, "nothing keeps a failed host from writing to disk {disk}"),
            Self::NoDaemon => write!(f, "no lease daemon runs on its host"),
            Self::Unconfirmed => write!(f, "its host has not confirmed its lease yet"),
        }
    }
}

impl Gap {
    /// The way out.
    #[must_use]
    pub const fn advice(&self) -> &'static str {
        match self {
            Self::NotAsked => "switch it on with `dunlin vm set --ha`",
            Self::Driver(_) => "use the driver qemu",
            Self::NeverRestarted => "set `--restart on_crash`",
            Self::Pinned(_) => "remove that rule with `--no-host`",
            Self::LocalDisk(_) => "put it in a shared storage pool; `dunlin vm migrate --pool` moves it",
            Self::LocalFirmware => "give it a disk in a shared directory, where they are then copied",
            Self::NoLeasePool => "name one that all its hosts have with `--ha-lease-pool`",
            Self::Tied => "delete those snapshots; an adopted VM has to be created anew",
            Self::NoOtherHost => {
                "add a host, or see with `dunlin pool list -o wide` what keeps the others from its pools"
            }
            Self::NoBarrier(_, Barrier::Watchdog) => {
                "give the hosts a hardware watchdog, or a BMC that works (`dunlin host set --bmc`)"
            }
            Self::NoBarrier(..) => {
                "give the hosts a BMC that works (`dunlin host set --bmc`); for a disk that no other VM shares an NFS pool does too, or a \
                 directory with `dunlin pool set --trust-locks on`"
            }
            Self::NoDaemon => "start the service dunlin-lease there",
            Self::Unconfirmed => "that takes a moment, or until its migration has ended",
        }
    }
}

/// The disks of the spec, and those that the process still has.
fn disks(vm: &Vm) -> impl Iterator<Item = &Disk> + Clone {
    vm.spec.disks.iter().chain(vm.status.built.iter().flat_map(|built| &built.disks))
}

/// Could its BMC fence the host, as far as is known?
fn has_working_bmc(host: &Host) -> bool {
    host.spec.bmc.is_some() && host.status.bmc.as_ref().is_none_or(|status| status.problem.is_none())
}

/// Does the host run a part of a storage pool, such as an OSD?
#[must_use]
pub fn serves_storage(host: &Host) -> bool {
    host.status.capabilities.pools.values().any(|pool| pool.is_server)
}

/// Does the host offer this barrier?
pub(crate) fn offers(host: &Host, barrier: Barrier) -> bool {
    barrier <= Barrier::Storage
        || barrier == Barrier::Watchdog && host.status.lease.has_watchdog()
        || has_working_bmc(host)
}

/// Has the host a BMC that is believed when it reports that the power is off? One that failed last time may answer now.
#[must_use]
pub fn has_credible_bmc(host: &Host) -> bool {
    let problem = host.status.bmc.as_ref().and_then(|status| status.problem);
    host.spec.bmc.is_some() && problem != Some(BmcProblem::WrongPower)
}

impl State {
    /// The cluster's settings of high availability.
    #[must_use]
    pub fn ha_settings(&self) -> HaSettings {
        self.cluster().map(|cluster| cluster.spec.ha).unwrap_or_default()
    }

    /// The times for the longest lease that a host may hold.
    #[must_use]
    pub fn timing(&self, host: &Host) -> Timing {
        Timing::of(self.ha_settings().lease_s.max(host.status.lease.longest_s.unwrap_or(0)))
    }

    /// Is it proven that the VM can neither execute nor write on this host?
    #[must_use]
    pub fn is_fenced(&self, host: HostId, vm: VmId) -> bool {
        self.host(host).is_some_and(|host| host.status.lease.has_fenced(vm))
    }

    /// Does the host count when it is asked whether most hosts are silent? One that runs nothing and is down or cordoned may
    /// have been switched off, and one in a drill is silent on purpose.
    #[must_use]
    pub fn is_expected(&self, host: &Host) -> bool {
        let status = &host.status;
        let is_in_use = status.phase == HostPhase::Up && !host.spec.cordoned
            || status.reserved.vms > 0 && status.lease.powered_off.is_none();
        is_in_use && !self.is_drilled(host)
    }

    /// The terms on which the guest of a VM is to be guarded. None if it is not highly available, or cannot be.
    #[must_use]
    pub fn wanted_lease(&self, vm: &Vm) -> Option<GuestLease> {
        if self.gap_in_spec(&vm.spec).is_some() || vm.status.adoption.is_some() {
            return None;
        }
        let disconnect = disks(vm).any(|disk| self.barrier_of(disk) == Barrier::Watchdog);
        Some(GuestLease { pool: self.lease_pool(&vm.spec)?.metadata.name.clone(), disconnect })
    }

    /// The VMs under a lease that may have a process on this host: those bound to it, and those that migrate from it or to it.
    pub fn leased_vms(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        let moving = self.host_migrations(host).filter_map(|migration| self.vm(migration.spec.vm));
        let all = self.host_vms(host).chain(moving.filter(move |vm| vm.status.host != Some(host)));
        all.filter(|vm| vm.status.lease.is_some())
    }

    /// The same without those for which the host is fenced.
    pub fn unfenced_vms(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        self.leased_vms(host).filter(move |vm| !self.is_fenced(host, vm.metadata.uid))
    }

    /// The storage pools of their leases.
    #[must_use]
    pub fn unfenced_pools(&self, host: HostId) -> BTreeSet<&Name> {
        self.unfenced_vms(host).filter_map(|vm| Some(&vm.status.lease.as_ref()?.pool)).collect()
    }

    /// The barrier that the strictest disk of a VM needs.
    #[must_use]
    pub fn barrier(&self, vm: &Vm) -> Barrier {
        self.strictest(disks(vm)).map_or(Barrier::Locks, |(_, barrier)| barrier)
    }

    /// The storage pools that have to bar the host of a VM before that is restarted.
    #[must_use]
    pub fn barring_pools<'a>(&self, vm: &'a Vm) -> BTreeSet<&'a Name> {
        disks(vm)
            .filter(|disk| self.barrier_of(disk) == Barrier::Storage)
            .filter_map(|disk| disk.pool.as_ref())
            .collect()
    }

    /// Can the guest of a VM write no more? `proven` holds for its whole host. `is_barred`: all its barring pools have confirmed.
    #[must_use]
    pub fn is_stopped(&self, vm: &Vm, proven: Barrier, is_barred: bool) -> bool {
        match self.barrier(vm) {
            _ if proven == Barrier::PowerOff => true,
            Barrier::Storage => is_barred,
            // Its SAN may have had a barrier when the terms were agreed.
            Barrier::Watchdog if vm.status.lease.as_ref().is_some_and(|lease| !lease.disconnect) => false,
            needed => needed <= proven,
        }
    }

    /// Is it enough that its own host kills the guest? The writes that it has queued must be kept out: by locks, by Ceph's blocklist,
    /// on which the next host puts it, or by a preemption on a SAN.
    #[must_use]
    pub fn can_evict(&self, vm: &Vm) -> bool {
        self.barrier(vm) <= Barrier::Storage
            && (self.level() >= Level::PREEMPTIONS || self.preempting_pools(vm).next().is_none())
    }

    /// The pools on a SAN that have to shut out the whole host of a VM before that is evicted.
    pub fn preempting_pools<'a>(&self, vm: &'a Vm) -> impl Iterator<Item = &'a Name> {
        let is_san = |name: &&Name| self.pool_named(name).is_some_and(|pool| pool.spec.san.is_some());
        self.barring_pools(vm).into_iter().filter(is_san)
    }

    pub(crate) fn strictest<'a>(&self, disks: impl Iterator<Item = &'a Disk>) -> Option<(&'a Disk, Barrier)> {
        disks.map(|disk| (disk, self.barrier_of(disk))).max_by_key(|(_, barrier)| *barrier)
    }

    fn barrier_of(&self, disk: &Disk) -> Barrier {
        let pool = disk.pool.as_ref().and_then(|name| self.pool_named(name));
        if disk.read_only {
            Barrier::Locks
        } else if disk.shareable {
            Barrier::PowerOff
        } else if pool.is_some_and(|pool| self.can_bar(pool)) {
            Barrier::Storage
        } else if disk.network().is_some() || pool.is_some_and(|pool| !pool.spec.kind().facts().has_directory)
        {
            Barrier::Watchdog
        } else if pool.is_some_and(|pool| pool.spec.has_trusted_locks()) {
            Barrier::Locks
        } else {
            Barrier::PowerOff
        }
    }

    fn can_bar(&self, pool: &Pool) -> bool {
        let mut reports =
            self.hosts().filter_map(|host| host.status.capabilities.pools.get(&pool.metadata.name));
        pool.spec.ceph.is_some()
            || pool.spec.san.is_some() && reports.all(|seen| seen.has_barrier || !seen.is_ready())
    }

    /// The pool, if it keeps leases and firmware state.
    fn pool_with_leases(&self, name: &Name) -> Option<&Pool> {
        self.pool_named(name).filter(|pool| {
            matches!(
                pool.spec.kind(),
                PoolKind::Directory | PoolKind::Nfs(_) | PoolKind::Ceph(_) | PoolKind::San(_)
            )
        })
    }

    fn first_with_leases(&self, spec: &VmSpec) -> Option<&Pool> {
        spec.disks.iter().find_map(|disk| self.pool_with_leases(disk.pool.as_ref()?))
    }

    fn lease_pool(&self, spec: &VmSpec) -> Option<&Pool> {
        match &spec.ha.as_ref()?.lease_pool {
            Some(name) => self.pool_with_leases(name),
            None => self.first_with_leases(spec),
        }
    }

    /// Can VMs of this driver be highly available, and have backups?
    pub(crate) fn can_protect(&self, driver: DriverName) -> bool {
        driver == DriverName::Qemu
            || driver == DriverName::Test && self.level() >= Level::SIMULATED_PROTECTION
    }

    /// What keeps a VM with this spec from being highly available on any host.
    pub(crate) fn gap_in_spec(&self, spec: &VmSpec) -> Option<Gap> {
        if spec.ha.is_none() {
            return Some(Gap::NotAsked);
        }
        let gaps = [
            (!self.can_protect(spec.driver)).then_some(Gap::Driver(spec.driver)),
            (spec.restart == RestartPolicy::Never).then_some(Gap::NeverRestarted),
            spec.placement.host.clone().map(Gap::Pinned),
            self.left_behind(spec, spec.disks.iter()),
            self.lease_pool(spec).is_none().then_some(Gap::NoLeasePool),
        ];
        gaps.into_iter().flatten().next()
    }

    fn left_behind<'a>(&self, spec: &VmSpec, mut disks: impl Iterator<Item = &'a Disk>) -> Option<Gap> {
        let local = disks.find(|disk| !disk.is_shared()).map(|disk| Gap::LocalDisk(disk.name.clone()));
        let is_copied = spec.driver == DriverName::Qemu && self.first_with_leases(spec).is_some();
        local.or_else(|| (spec.has_local_firmware() && !is_copied).then_some(Gap::LocalFirmware))
    }

    /// What only its host has of a VM, so that it cannot start on another one.
    #[must_use]
    pub fn tie(&self, vm: &Vm) -> Option<Gap> {
        let status = &vm.status;
        // A highly available VM matters more than the memory in its snapshots.
        let keeps_memory = vm.spec.ha.is_none() || self.level() < Level::REPEATED_RESTARTS;
        let is_on_host = |snapshot: &Snapshot| match &snapshot.status.vm_spec {
            Some(then) if !keeps_memory => snapshot.status.host.is_some() && then.has_local_disks(),
            _ => snapshot.status.host.is_some(),
        };
        let has_memory = || self.snapshots_of(vm.metadata.uid).any(is_on_host);
        let is_tied = || status.adoption.is_some() || status.saved.is_some() || has_memory();
        self.left_behind(&vm.spec, disks(vm)).or_else(|| is_tied().then_some(Gap::Tied))
    }

    /// The hosts that have the labels and the storage pools for a VM with this spec.
    pub(crate) fn candidates<'a>(&'a self, spec: &'a VmSpec) -> impl Iterator<Item = &'a Host> {
        let mut pools = spec.pools();
        pools.extend(spec.ha.iter().flat_map(|ha| &ha.lease_pool));
        self.hosts().filter(move |host| {
            let labels = &host.metadata.labels;
            // One that has not looked at a new pool yet will probably have it.
            let lacks = |pool: &&Name| {
                host.status.capabilities.pools.get(*pool).is_some_and(|seen| !seen.problem.is_empty())
            };
            spec.placement.host_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
                && !pools.iter().any(lacks)
        })
    }

    /// Why a VM would not be restarted if its host failed now. None: it would, given room. For a VM without a host, as far as that is known.
    #[must_use]
    pub fn gap(&self, vm: &Vm) -> Option<Gap> {
        let own = vm.status.host.and_then(|host| self.host(host));
        let of_host = || {
            let host = own?;
            let unfenced = self.strictest(disks(vm)).filter(|(_, barrier)| !offers(host, *barrier));
            let gaps = [
                self.candidates(&vm.spec)
                    .all(|other| other.metadata.uid == host.metadata.uid)
                    .then_some(Gap::NoOtherHost),
                unfenced.map(|(disk, barrier)| Gap::NoBarrier(disk.name.clone(), barrier)),
                host.status.lease.daemon.is_none().then_some(Gap::NoDaemon),
                vm.status.lease.is_none().then_some(Gap::Unconfirmed),
            ];
            gaps.into_iter().flatten().next()
        };
        self.gap_in_spec(&vm.spec).or_else(|| self.tie(vm)).or_else(of_host)
    }

    /// Is the VM in the hand-over of a migration? Then the end of that decides where it runs.
    pub(crate) fn is_switching(&self, vm: &Vm) -> bool {
        self.migration_of(vm).is_some_and(|migration| migration.status.phase == MigrationPhase::Switching)
    }
}

/// Drops the lease of a VM that has left its host or needs other terms, and an outage from which it is not to recover any more.
pub(crate) fn follow(state: &State, vm: &mut Vm) {
    if vm.status.lease.is_some() && (vm.status.host.is_none() || vm.status.lease != state.wanted_lease(vm)) {
        vm.status.lease = None;
    }
    let is_on_its_way = vm.status.phase == VmPhase::Pending || vm.status.phase.holds_reservation();
    if vm.status.open_outage().is_some() && !is_on_its_way {
        vm.status.outage = None;
    }
    if vm.spec.ha.is_none() || !is_on_its_way {
        vm.status.unprotected = None;
    }
}
