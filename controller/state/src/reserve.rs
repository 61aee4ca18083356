//! Reservations: how much of each host is taken. They are part of the replicated state, so two planners cannot reserve the same memory.
//!
//! A VM reserves its size on the host it is bound to, from BindVm until its process is known to be gone. A migration
//! reserves the same size once more on the other host, from Reserve until that host has cleaned up.

use std::collections::BTreeMap;

use dunlin_model::cluster::ClusterSpec;
use dunlin_model::host::{Host, Reserved};
use dunlin_model::migration::{Migration, MigrationPhase};
use dunlin_model::numbers::listed;
use dunlin_model::vm::{Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, HostId, Level, Object};

use crate::{Rejected, State};

/// What a VM reserves: what its spec asks for, and no less than its process has.
#[must_use]
pub fn held(vm: &Vm) -> Reserved {
    vm.reserved()
}

/// What a VM with this spec reserves.
#[must_use]
pub fn size(spec: &VmSpec) -> Reserved {
    spec.reserved_at(spec.cpus, spec.mem_mib)
}

/// The host on which a migration has a second reservation for its VM.
#[must_use]
pub fn migration_holds(migration: &Migration) -> Option<HostId> {
    match migration.status.phase {
        MigrationPhase::Planned | MigrationPhase::Done | MigrationPhase::Aborted => None,
        MigrationPhase::Reserved
        | MigrationPhase::Prepared
        | MigrationPhase::Copying
        | MigrationPhase::Aborting => migration.status.to,
        MigrationPhase::Switching => migration.status.from,
    }
}

/// The host on which a VM has its reservation. A Deleting VM keeps it, because its process may still be there.
#[must_use]
pub fn vm_holds(vm: &Vm) -> Option<HostId> {
    let holds = vm.status.phase.holds_reservation() || vm.status.phase == VmPhase::Deleting;
    vm.status.host.filter(|_| holds)
}

/// What an object reserves, and on which host.
pub(crate) fn claim(state: &State, object: &Object) -> Option<(HostId, Reserved)> {
    match object {
        Object::Vm(vm) => Some((vm_holds(vm)?, held(vm))),
        Object::Migration(migration) => {
            Some((migration_holds(migration)?, held(state.vm(migration.spec.vm)?)))
        }
        _ => None,
    }
}

/// The hosts under which an object is indexed.
pub(crate) fn hosts_of(object: &Object) -> Vec<HostId> {
    match object {
        Object::Vm(vm) => {
            let saved = vm.status.saved.as_ref().map(|saved| saved.host);
            let kept = vm.status.kept_disks.values().map(|disk| disk.host);
            [vm.status.host, vm.status.volumes_on, saved].into_iter().flatten().chain(kept).collect()
        }
        Object::Migration(m) if !m.status.phase.is_terminal() => {
            [m.status.from, m.status.to].into_iter().flatten().collect()
        }
        _ => Vec::new(),
    }
}

/// Sums up all reservations on a host anew.
#[must_use]
pub fn recount(state: &State, host: HostId) -> Reserved {
    holders(state, host).map(held).fold(Reserved::default(), |sum, one| sum.with(one, u64::saturating_add))
}

/// The VMs with a reservation on a host, their own or that of a migration.
pub fn holders(state: &State, host: HostId) -> impl Iterator<Item = &Vm> {
    let vms = state.host_vms(host).filter(move |vm| vm_holds(vm) == Some(host));
    let moves = state.host_migrations(host).filter(move |m| migration_holds(m) == Some(host));
    vms.chain(moves.filter_map(|m| state.vm(m.spec.vm)))
}

/// Refuses a VM that is larger than the host: vCPUs beyond the number of CPUs only wait for each other.
pub(crate) fn check_size(state: &State, host: &Host, size: Reserved) -> Result<(), Rejected> {
    let (name, caps) = (&host.metadata.name, &host.status.capabilities);
    if state.level() < Level::GUEST_SIZE || (size.cpus <= caps.cpus.into() && size.mem_mib <= caps.mem_mib) {
        return Ok(());
    }
    let message = format!(
        "host {name}: a VM may have no more than the {} CPUs and {} MiB of its host (needs {} and {} MiB)",
        caps.cpus, caps.mem_mib, size.cpus, size.mem_mib
    );
    Err(Rejected::new(ErrorCode::NoCapacity, message))
}

fn sellable_mib(policy: &ClusterSpec, host: &Host) -> u64 {
    let usable_mib =
        policy.headroom.usable_mib(host.status.capabilities.ordinary_mib(), policy.host_reserve_mib);
    usable_mib.saturating_mul(policy.mem_overcommit_percent.into()) / 100
}

fn sellable_cpus(policy: &ClusterSpec, host: &Host) -> u64 {
    u64::from(host.status.capabilities.cpus) * u64::from(policy.cpu_overcommit_percent) / 100
}

/// Have the VMs of a host more memory or vCPUs than these settings allow? One that stops may not start there again.
#[must_use]
pub fn is_overfilled(policy: &ClusterSpec, host: &Host) -> bool {
    let reserved = host.status.reserved;
    policy.headroom.taken_mib(reserved) > sellable_mib(policy, host)
        || reserved.cpu_milli(policy.cpu_overcommit_percent) / 1_000 > sellable_cpus(policy, host)
}

/// A warning that names the hosts which these settings would overfill. None if there are none.
#[must_use]
pub fn overfilled_by(state: &State, policy: &ClusterSpec) -> Option<String> {
    let now = &state.cluster()?.spec;
    let hosts = state.hosts().filter(|host| is_overfilled(policy, host) && !is_overfilled(now, host));
    let names = listed(hosts.map(|host| &host.metadata.name))?;
    Some(format!("these hosts then have more VMs than fit, so one that stops may not start again: {names}"))
}

/// Requested amounts of a host's resources, by name.
type Resources = BTreeMap<String, u64>;

/// Refuses if `host` has no room for this much more.
pub(crate) fn check_room(
    state: &State,
    host: &Host,
    more: Reserved,
    resources: &Resources,
) -> Result<(), Rejected> {
    let policy = state.cluster().map(|cluster| cluster.spec.clone()).unwrap_or_default();
    let reserved = &host.status.reserved;
    let free_mib = sellable_mib(&policy, host).saturating_sub(policy.headroom.taken_mib(*reserved));
    let need_mib = policy.headroom.taken_mib(more);
    let name = &host.metadata.name;
    if free_mib < need_mib {
        let message = format!("host {name}: not enough memory (need {need_mib} MiB, free {free_mib} MiB)");
        return Err(Rejected::new(ErrorCode::NoCapacity, message));
    }
    let [taken_cpus, need_cpus] =
        [*reserved, more].map(|vms| vms.cpu_milli(policy.cpu_overcommit_percent) / 1_000);
    let free_cpus = sellable_cpus(&policy, host).saturating_sub(taken_cpus);
    if free_cpus < need_cpus {
        let message = format!("host {name}: not enough vCPUs (need {need_cpus}, free {free_cpus})");
        return Err(Rejected::new(ErrorCode::NoCapacity, message));
    }
    check_resources(state, host, resources)?;
    check_size(state, host, more)
}

/// How much of a host's resource is reserved. Few VMs need any, so it is only summed up when one does.
#[must_use]
pub fn taken(state: &State, host: HostId, resource: &str) -> u64 {
    holders(state, host).filter_map(|vm| vm.spec.placement.resources.get(resource)).sum()
}

fn check_resources(state: &State, host: &Host, resources: &Resources) -> Result<(), Rejected> {
    for (resource, need) in resources {
        let has = host.spec.resources.get(resource).copied().unwrap_or(0);
        let free = has.saturating_sub(taken(state, host.metadata.uid, resource));
        if free < *need {
            let name = &host.metadata.name;
            let message = format!("host {name}: not enough {resource} (need {need}, free {free})");
            return Err(Rejected::new(ErrorCode::NoCapacity, message));
        }
    }
    Ok(())
}
