//! The cluster as the scheduler sees it, from the replicated state and the hosts' reports.

mod kept;
mod shared;

use std::borrow::Cow;
use std::collections::BTreeSet;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::migration::{Migration, MigrationOutcome, MigrationPhase, MigrationStatus};
use dunlin_model::observed::{ObservedVm, SendProgress, SendState};
use dunlin_model::vm::{Disk, DiskSource, Vm};
use dunlin_model::{Level, Name, Timestamp, VmId};
use dunlin_scheduler::snapshot::{HostEntry, HostIdx, HostState, VmIdx};
use dunlin_scheduler::waves::Step;
use dunlin_scheduler::{Request, Snapshot};
use dunlin_state::{Lookup, State};

pub(crate) use self::kept::Mirror;
pub use self::shared::SharedSnapshot;
use super::Observed;

/// This long after a disk has arrived on a host, ms, the free room that the host reports takes it into account: it looks twice a minute.
pub(super) const ROOM_REPORTED_MS: u64 = 60_000;

/// Number of steps in which the disks that a migration has sent are counted. VMs that wait for room show how much there is,
/// and each change of that is a write.
const SENT_STEPS: u64 = 8;

/// Up to so many VMs, a new snapshot takes a few milliseconds.
const REBUILT_VMS_MAX: usize = 1_000;

/// Everything that placement and balancing need.
pub(crate) fn of(state: &State, observed: &Observed, now: Timestamp) -> Snapshot {
    let policy = state.cluster().map(|cluster| cluster.spec.clone()).unwrap_or_default();
    let second = state.active_migrations().filter_map(|m| Some((m.status.to?, state.vm(m.spec.vm)?)));
    let mut guests: Vec<_> = state.vms().filter_map(|vm| Some((vm.status.host?, vm))).chain(second).collect();
    // Among equal VMs the first by name comes first: so each try gives the same result, and the one that people expect.
    guests.sort_by(|(_, a), (_, b)| a.metadata.name.cmp(&b.metadata.name));
    let mut snapshot = Snapshot::new((&policy).into(), state.hosts(), guests.into_iter());
    snapshot.revision = state.revision().0;
    snapshot.now_ms = now.0;
    let known: Vec<_> = snapshot.vms().map(|(at, _)| at).collect();
    for at in known {
        describe_vm(state, observed, now, &mut snapshot, at);
    }
    for (host, taken_mib) in arrivals(state, observed, now, &snapshot) {
        snapshot.bring_disks(host, taken_mib);
    }
    lay_out_images(state, state.hosts(), &mut snapshot);
    set_history(state, observed, &mut snapshot);
    snapshot
}

/// The same from a kept snapshot, which is brought up to date. A small cluster gets a new one: its order of VMs decides ties by name.
pub(crate) fn from_kept(
    kept: &mut Option<Mirror>,
    state: &State,
    observed: &Observed,
    now: Timestamp,
) -> Snapshot {
    if state.vms().nth(REBUILT_VMS_MAX).is_none() {
        return of(state, observed, now);
    }
    Mirror::current(kept, state, observed, now).with_history(state, observed)
}

/// The migrations that have a destination, but no reservation there yet.
pub(crate) fn queued(state: &State, snapshot: &Snapshot) -> Vec<Step> {
    let planned =
        state.active_migrations().filter(|m| m.status.phase == MigrationPhase::Planned && !m.status.cancel);
    let step = |m: &Migration| {
        let vm = snapshot.find_vm(m.spec.vm).filter(|vm| snapshot.vm(*vm).at.is_some())?;
        Some(Step { vm, to: snapshot.find_host(state.host_named(m.spec.to.as_ref()?)?.metadata.uid)? })
    };
    planned.filter_map(step).collect()
}

/// Sets the loads of all VMs, and the times of their last migrations.
fn set_history(state: &State, observed: &Observed, snapshot: &mut Snapshot) {
    let known: Vec<_> = snapshot.vms().map(|(at, row)| (at, row.uid)).collect();
    for (at, vm) in known {
        snapshot.observe_vm(at, observed.loads().of(vm));
        snapshot.set_moved(at, None);
    }
    for (vm, at) in moved(state) {
        if let Some(found) = snapshot.find_vm(vm) {
            snapshot.set_moved(found, Some(at.0));
        }
    }
}

/// Adds what keeps a VM from migrating, and the sizes of its disks.
fn describe_vm(state: &State, observed: &Observed, now: Timestamp, snapshot: &mut Snapshot, at: VmIdx) {
    let vm = snapshot.vm(at).uid;
    if state.vm(vm).is_some_and(|vm| vm.spec.placement.no_balancing) {
        snapshot.exempt_from_balancing(at);
    }
    if let Some(why) = state.held(vm) {
        snapshot.tie(at, why);
    }
    let Some(seen) = report_of(state, observed, vm) else { return };
    if !seen.disk_bytes.is_empty() {
        snapshot.set_local_disk(at, seen.disk_bytes.values().sum::<u64>() >> 20);
    }
    if let Some(taken_mib) = seen.taken_mib.filter(|_| state.level() >= Level::DISK_ROOM) {
        snapshot.set_disks(at, taken_mib);
        snapshot.set_sent(at, sent_mib(state, now, (seen, taken_mib)));
    }
}

/// Has a host count as up or as down, whatever it is now.
pub(crate) fn set_up(snapshot: &mut Snapshot, host: &Host, is_up: bool) {
    let Some(at) = snapshot.find_host(host.metadata.uid) else { return };
    let state = if is_up { HostState::Up } else { HostState::Down };
    snapshot.update_host(at, &HostEntry { state, ..HostEntry::from_model(host, &snapshot.policy) });
}

/// The request for the start of a VM. With its memory in a storage pool, it resumes on another host if its own has no place for it.
pub(crate) fn start_request(state: &State, snapshot: &mut Snapshot, vm: &Vm) -> dunlin_scheduler::Request {
    let request = snapshot.start(&to_be_started(state, vm));
    if !state.is_saved_in_pool(vm) || dunlin_scheduler::place(snapshot, &request).host().is_some() {
        return request;
    }
    let mut free = vm.clone();
    free.status.saved = None;
    snapshot.start(&free)
}

/// A VM as it is to be placed. Backups and some images are only in a storage pool: until its disks are made, the VM needs
/// that pool as if it had a disk there. Memory in a storage pool does not keep it waiting for the host that has saved it.
pub(crate) fn to_be_started<'a>(state: &State, vm: &'a Vm) -> Cow<'a, Vm> {
    let is_open = |host: &Host| host.status.phase == HostPhase::Up && !host.spec.cordoned;
    if state.is_saved_in_pool(vm) && !vm.status.place().and_then(|host| state.host(host)).is_some_and(is_open)
    {
        let mut vm = vm.clone();
        vm.status.saved = None;
        return Cow::Owned(vm);
    }
    let backups = vm.status.needed_backups().filter_map(|name| state.backup_named(name));
    let mut pools: BTreeSet<Name> = backups.map(|backup| backup.spec.pool.clone()).collect();
    if vm.status.is_new() {
        pools.extend(image_pools(state, vm));
    }
    pools.retain(|pool| !vm.spec.pools().contains(pool));
    if pools.is_empty() {
        return Cow::Borrowed(vm);
    }
    let mut vm = vm.clone();
    // A volume, because the pool is only read and may be full.
    let disk =
        |pool: Name| Disk { pool: Some(pool.clone()), ..Disk::new(pool.clone(), DiskSource::Volume(pool)) };
    vm.spec.disks.extend(pools.into_iter().map(disk));
    Cow::Owned(vm)
}

/// The storage pools with the images that the disks of a VM are made from.
fn image_pools<'a>(state: &'a State, vm: &'a Vm) -> impl Iterator<Item = Name> + 'a {
    let volumes = vm.spec.disks.iter().filter_map(|disk| state.volume_named(disk.volume()?));
    let names = vm.spec.images().into_iter().chain(volumes.filter_map(|volume| volume.spec.image.as_ref()));
    let images = names.filter_map(|name| state.image_named(name)).map(|image| &image.spec);
    images
        .chain(vm.status.disk_copies.values().filter(|copy| copy.host().is_none()))
        .filter_map(|image| image.pool.clone())
}

/// Closes the hosts whose CPU lacks what the saved memory of the VM may need.
pub(crate) fn close_other_cpus(state: &State, snapshot: &Snapshot, vm: &Vm, request: &mut Request) {
    if vm.status.saved.is_some() {
        let others = state.hosts().filter(|host| !state.can_resume(vm, host));
        request.closed.extend(others.filter_map(|host| snapshot.find_host(host.metadata.uid)));
        request.closed.sort_unstable();
        request.closed.dedup();
    }
}

/// Hosts report their images by hash, and VMs need them by name.
fn lay_out_images<'a>(state: &State, hosts: impl Iterator<Item = &'a Host>, snapshot: &mut Snapshot) {
    let names: Vec<(&str, &Name)> =
        state.images().map(|image| (image.spec.sha256.as_str(), &image.metadata.name)).collect();
    for host in hosts {
        let Some(at) = snapshot.find_host(host.metadata.uid) else { continue };
        let here = names.iter().filter(|(sha256, _)| host.status.capabilities.images.contains(*sha256));
        snapshot.set_images(at, &here.map(|(_, name)| name.to_string()).collect::<Vec<_>>());
    }
}

/// What the host of a VM reports about it. None if it reports nothing.
fn report_of<'a>(state: &State, observed: &'a Observed, vm: VmId) -> Option<&'a ObservedVm> {
    let host = state.vm(vm)?.status.host?;
    observed.sight(state, host).vm(vm)
}

/// How much of a VM's disks its migration has already sent, MiB, as far as the other host's free room takes that into account.
fn sent_mib(state: &State, now: Timestamp, (seen, taken_mib): (&ObservedVm, u64)) -> u64 {
    let Some((migration, SendState::Copying(sent) | SendState::AtSwitchover(sent))) = &seen.send else {
        return 0;
    };
    state.migration(*migration).map_or(0, |m| counted_mib(taken_mib, sent, copied_ms(&m.status, now)))
}

fn counted_mib(taken_mib: u64, sent: &SendProgress, took_ms: u64) -> u64 {
    let percent = (sent.disk_bytes / (sent.disk_total_bytes / 100).max(1)).min(100);
    let (came_mib, step_mib) = (taken_mib / 100 * percent, (taken_mib / SENT_STEPS).max(1));
    (came_mib - uncounted_mib(came_mib, took_ms)) / step_mib * step_mib
}

/// The part of the data that arrived evenly in this time and that the host has not subtracted from its free room yet.
fn uncounted_mib(came_mib: u64, took_ms: u64) -> u64 {
    came_mib.saturating_mul(ROOM_REPORTED_MS) / took_ms.max(ROOM_REPORTED_MS)
}

/// How long a migration had copied at this time, ms.
fn copied_ms(status: &MigrationStatus, by: Timestamp) -> u64 {
    let began = status.history.iter().find(|(phase, _)| *phase == MigrationPhase::Copying);
    began.map_or(0, |(_, at)| by.millis_since(*at))
}

/// Disks that have just arrived on hosts, MiB, as far as these have not subtracted them from their free room yet. They take
/// what was sent at most: more is sent if the guest writes meanwhile, and some hypervisors count empty parts.
fn arrivals(state: &State, observed: &Observed, now: Timestamp, snapshot: &Snapshot) -> Vec<(HostIdx, u64)> {
    let mut arrivals = Vec::new();
    if state.level() < Level::DISK_ROOM {
        return arrivals;
    }
    for migration in state.lookup::<Migration>(Lookup::CopiedDisks) {
        let status = &migration.status;
        let Some((_, ended)) = status.history.last() else { continue };
        let has_come = match status.phase {
            MigrationPhase::Switching => true,
            MigrationPhase::Done => now.millis_since(*ended) < ROOM_REPORTED_MS,
            _ => false,
        };
        let to = status.to.filter(|_| has_come).and_then(|to| snapshot.find_host(to));
        if let Some((to, figures)) = to.zip(status.figures) {
            let sent_mib = figures.disk_bytes.div_ceil(1 << 20);
            let taken_mib = report_of(state, observed, migration.spec.vm).and_then(|seen| seen.taken_mib);
            let came_mib = taken_mib.map_or(sent_mib, |taken_mib| taken_mib.min(sent_mib));
            arrivals.push((to, uncounted_mib(came_mib, copied_ms(status, *ended))));
        }
    }
    arrivals
}

/// When VMs last changed hosts, oldest first. Migrations that are no longer stored are too old to matter.
fn moved(state: &State) -> Vec<(VmId, Timestamp)> {
    let done = state.migrations().filter(|m| {
        m.status.phase == MigrationPhase::Done && m.status.outcome == Some(MigrationOutcome::Moved)
    });
    let mut moved: Vec<_> = done.filter_map(|m| Some((m.spec.vm, m.status.history.last()?.1))).collect();
    moved.sort_by_key(|(_, at)| *at);
    moved
}

#[cfg(test)]
mod tests {
    use dunlin_model::cluster::BalanceMode;
    use dunlin_model::image::{ImageFormat, ImageSpec};
    use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
    use dunlin_model::vm::VmSpec;
    use dunlin_model::{Generation, ImageId, Labels, Metadata, PoolId, Revision};
    use dunlin_state::Write;
    use dunlin_state::command::ObjectWrite;
    use uuid::Uuid;

    use super::*;
    use crate::balance_tests::{Fleet, host, vm};

    /// The free room that the destination reports takes into account what a migration has sent, except for the last minute.
    #[test]
    fn what_has_come_is_counted_a_minute_later() {
        let check = |percent: u64, took_s: u64, expected: u64| {
            let sent =
                SendProgress { disk_bytes: percent << 20, disk_total_bytes: 100 << 20, ..Default::default() };
            assert_eq!(counted_mib(800, &sent, took_s * 1_000), expected, "{percent} % in {took_s} s");
        };
        check(0, 600, 0);
        check(100, 60, 0);
        check(100, 120, 400);
        check(50, 600, 300);
        check(100, 6_000, 700);
        assert_eq!([0, 60_000, 240_000].map(|took_ms| uncounted_mib(80, took_ms)), [80, 80, 20]);
    }

    /// A VM needs the pool that has its image until its disks are made, and not afterwards.
    #[test]
    fn a_vm_starts_where_its_image_is() {
        let (mut fleet, gold, uid) =
            (Fleet::new(BalanceMode::Off), "gold".parse::<Name>().unwrap(), Uuid::from_u128(7));
        let metadata = Metadata {
            name: gold.clone(),
            uid: PoolId(uid),
            labels: Labels::new(),
            generation: Generation(0),
            revision: Revision(0),
            created: Timestamp(0),
        };
        let spec = PoolSpec { path: "/srv/gold".to_owned(), ..PoolSpec::default() };
        let object = Box::new(Pool { metadata, spec, status: PoolStatus::default() }.into());
        fleet.write(Write::Object(ObjectWrite::Create { uid, object }));
        let spec = ImageSpec {
            format: ImageFormat::Qcow2,
            sha256: "ab".repeat(32),
            size_bytes: 512,
            source: String::new(),
            pool: Some(gold.clone()),
            cloned_from: None,
            project: None,
            arch: None,
        };
        let (uid, labels) = (ImageId(uid), Labels::new());
        fleet.write(Write::CreateImage { uid, name: gold.clone(), labels: labels.clone(), spec });
        let disk = Disk::new("vda".parse().unwrap(), DiskSource::Image(gold.clone()));
        let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
        fleet.write(Write::CreateVm { uid: vm(9), own_uid: false, name: gold.clone(), labels, spec });

        let mut new = fleet.state.vm(vm(9)).unwrap().clone();
        assert!(to_be_started(&fleet.state, &new).spec.pools().contains(&gold));
        new.status.volumes_on = Some(host(0));
        assert!(to_be_started(&fleet.state, &new).spec.pools().contains(&gold), "a volume ties it to a host");
        new.status.last_host = Some(host(0));
        assert!(to_be_started(&fleet.state, &new).spec.pools().is_empty());
    }
}
