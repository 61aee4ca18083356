//! Has hosts measure the space that the disks of a VM take, or a volume.

use std::time::Duration;

use dunlin_model::disk_usage::{DiskSpace, DiskUsage, DiskUsageRequest, DiskUsages, StoredDisk};
use dunlin_model::vm::{DiskFormat, Vm};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault, HostId, Invalid, Kind, Level, Name, Object};
use dunlin_state::State;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::node::Node;
use super::reads;
use super::volume_content::{host_of, host_with};
use crate::caller::Caller;

/// Time for all disks. Less than a client waits, so that it gets those that were measured.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(8);
/// Disks that are measured at a time. In block storage each takes a program.
const AT_ONCE_MAX: usize = 4;

/// A disk that is to be measured.
struct Target {
    name: Name,
    kept: bool,
    disk: StoredDisk,
    /// The host that can reach it, with its name. None: no host has made it.
    host: Result<Option<(HostId, String)>, Fault>,
}

pub(super) async fn measure_here(
    node: &Node,
    caller: &Caller,
    DiskUsageRequest { kind, name }: &DiskUsageRequest,
) -> Result<DiskUsages, Fault> {
    let targets = {
        let view = node.replica.read();
        let found = matches!(kind, Kind::Vm | Kind::Volume)
            .then(|| reads::visible(node, caller, &view, (*kind, name), "read"));
        match found.transpose()?.map(|found| &**found) {
            Some(Object::Vm(vm)) => of_vm(&view, vm),
            Some(Object::Volume(volume)) => Vec::from_iter(of_volume(&view, volume, volume.short_name())),
            _ => return Err(Invalid::new("kind", format!("a {kind} has no disks"), "Vm or Volume").into()),
        }
    };
    let deadline = Instant::now() + MEASURE_TIMEOUT;
    let usage = |Target { name, kept, disk, host }| async move {
        let late = |_| Err(Fault::new(ErrorCode::Deadline, "its storage did not respond in time"));
        match timeout_at(deadline, async { measure(node, host?, disk).await }).await.unwrap_or_else(late) {
            Ok(space) => DiskUsage { name, kept, space: Some(space), problem: String::new() },
            Err(fault) => DiskUsage { name, kept, space: None, problem: fault.message },
        }
    };
    Ok(DiskUsages { disks: stream::iter(targets).map(usage).buffered(AT_ONCE_MAX).collect().await })
}

async fn measure(node: &Node, host: Option<(HostId, String)>, disk: StoredDisk) -> Result<DiskSpace, Fault> {
    let Some(host) = host else { return Ok(DiskSpace::default()) };
    if node.sessions.level(host.0).is_some_and(|level| level < Level::DISK_USAGE) {
        return Err(Fault::new(ErrorCode::Unsupported, format!("the agent on host {} is too old", host.1)));
    }
    node.sessions.agent(&host)?.measure_disk(&host.1, disk).await
}

/// None: it is a LUN.
fn of_volume(state: &State, volume: &Volume, name: &Name) -> Option<Target> {
    let (owner, spec) = (volume.metadata.uid.0, &volume.spec);
    let disk = StoredDisk { owner, name: None, pool: Some(spec.pool.clone()), format: spec.format };
    spec.lun.is_none().then(|| Target {
        name: name.clone(),
        kept: false,
        disk,
        host: host_of(state, volume).map(Some),
    })
}

fn of_vm(state: &State, vm: &Vm) -> Vec<Target> {
    let (owner, status) = (vm.metadata.uid.0, &vm.status);
    let named = |host: HostId| Some((host, state.host(host)?.metadata.name.to_string()));
    let own = |name: &Name, pool: Option<&Name>, format, kept| Target {
        name: name.clone(),
        kept,
        disk: StoredDisk { owner, name: Some(name.clone()), pool: pool.cloned(), format },
        host: match pool {
            Some(pool) => host_with(state, pool, owner.as_u128()).map(Some),
            None => Ok(status.host.or(status.volumes_on).or(status.last_host).and_then(named)),
        },
    };
    let attached = vm.spec.disks.iter().filter_map(|disk| match disk.volume() {
        Some(volume) => of_volume(state, state.volume_named(volume)?, &disk.name),
        None => disk.is_own().then(|| own(&disk.name, disk.pool.as_ref(), disk.format, false)),
    });
    let on_host = status.kept_disks.keys().map(|name| own(name, None, DiskFormat::default(), true));
    let in_pools =
        status.kept_in_pools.iter().map(|(name, disk)| own(name, Some(&disk.pool), disk.format, true));
    attached.chain(on_host).chain(in_pools).collect()
}
