//! Moves the disks of a VM to other storage. The VM stays on its host, or is migrated too.

use std::collections::BTreeSet;

use dunlin_client::idempotency_key;
use dunlin_model::capabilities::HostPool;
use dunlin_model::local_pool::{LOCAL_POOL, is_local};
use dunlin_model::task::Act;
use dunlin_model::vm::{Disk, Vm, VmPhase};
use dunlin_model::volume::Volume;
use dunlin_model::{Invalid, Kind, Name, Object};

use super::migrate::{self, VmMigrateArgs};
use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::verbs::Session;
use crate::verbs::shared::{tasks, vms};

/// How long to wait for the first of two moves, s. Many TiB take days.
const FIRST_MAX_S: u64 = 7 * 24 * 3_600;
/// Longest duration of a migration that copies disks, s: the highest value that a migration can have.
const COPY_MAX_S: u64 = 24 * 3_600;

pub(super) async fn run(session: &Session, args: &VmMigrateArgs) -> Result<(), Failure> {
    // The steps may take hours, in which the name can pass to another VM.
    let vm = vms::fetch(session, &args.name).await?;
    let args = &VmMigrateArgs { name: vm.metadata.uid.to_string(), ..args.clone() };
    match &args.to {
        Some(to) => Box::pin(with_host(session, args, &vm, to)).await,
        None => move_disks(session, args).await,
    }
}

/// Moves the disks and migrates the VM, one after the other. If the VM's present host has the new storage, the disks are moved first, so
/// that the migration copies none of them. A migration that copies disks gets the longest timeout, because its duration is unknown.
async fn with_host(session: &Session, args: &VmMigrateArgs, vm: &Vm, to: &Name) -> Result<(), Failure> {
    if !matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused) {
        let allowed = "a running VM; without --to, any VM's disks can be moved";
        return Err(Invalid::new("--to", format!("VM {} is not running", vm.metadata.name), allowed).into());
    }
    let pool = args.pool.as_deref().unwrap_or_default();
    let disks_first = if pool == LOCAL_POOL {
        false
    } else {
        let Object::Pool(pool) = session.fleet.get(Kind::Pool, pool).await? else {
            return Err(Failure::Local("the cluster returned an object of the wrong kind".into()));
        };
        let has_it = |host: &Name| pool.status.hosts.get(host).is_some_and(HostPool::is_ready);
        if !has_it(to) {
            let problem = format!("host {to} does not have storage pool {}", pool.metadata.name);
            return Err(Invalid::new("--to", problem, "a host that has it").into());
        }
        vm.status.host_name.as_ref().is_some_and(has_it)
    };
    let copies = !disks_first || args.disk.is_some();
    let timeout_s = if copies { Some(COPY_MAX_S) } else { args.timeout_s };
    let wait = WaitArgs { wait: true, wait_s: FIRST_MAX_S, since: None };
    let first = VmMigrateArgs { wait, timeout_s, ..args.clone() };
    if vm.status.host_name.as_ref() == Some(to) {
        move_disks(session, args).await
    } else if disks_first {
        move_disks(session, &first).await?;
        migrate::run(session, &VmMigrateArgs { timeout_s, ..args.clone() }).await
    } else {
        migrate::run(session, &first).await?;
        move_disks(session, args).await
    }
}

/// Starts a task for each disk. The cluster carries them out one after the other.
async fn move_disks(session: &Session, args: &VmMigrateArgs) -> Result<(), Failure> {
    let pool = args.pool.as_deref().filter(|pool| *pool != LOCAL_POOL).map(str::parse::<Name>).transpose()?;
    let vm = vms::fetch(session, &args.name).await?;
    let disks = chosen(session, args, &vm, pool.as_ref()).await?;
    if disks.is_empty() && args.to.is_some() {
        // The disks were already there, or were copied with the VM.
        return Ok(());
    }
    if disks.is_empty() {
        let problem = format!("VM {} has no disk that can be moved there", vm.metadata.name);
        let allowed = "other storage; files given by path, network disks and LUNs cannot be moved";
        return Err(Invalid::new("--pool", problem, allowed).into());
    }
    let bandwidth_mib_s = args.speed.bandwidth_mib_s;
    let act =
        |disk: &Name| Act::MoveDisk { disk: disk.clone(), pool: pool.clone(), host: None, bandwidth_mib_s };
    if disks.len() > 1 {
        // A VM must not end up spread over two pools. The real tasks bring the warnings.
        let quiet = session.fleet.clone().on_warning(|_| {});
        for disk in &disks {
            quiet.try_task(Kind::Vm, &args.name, act(disk)).await?;
        }
    }
    let (mut tasks, mut refused) = (Vec::new(), Ok(()));
    for disk in disks {
        let (what, act) = (format!("move of {disk}"), act(&disk));
        match session.fleet.start_task(Kind::Vm, &args.name, act, &idempotency_key()).await {
            Ok(task) => tasks.push((what, task)),
            Err(e) => {
                refused = Err(e.into());
                break;
            }
        }
    }
    for (what, task) in tasks {
        tasks::follow_task(session, task, &what, args.wait).await?;
    }
    refused
}

/// The disk that was named, or all that can be moved.
async fn chosen(
    session: &Session,
    args: &VmMigrateArgs,
    vm: &Vm,
    pool: Option<&Name>,
) -> Result<Vec<Name>, Failure> {
    Ok(match &args.disk {
        // The command is repeated after it was interrupted, and the disk has already been moved.
        Some(name) if args.to.is_some() && has_disk_there(vm, name, pool) => Vec::new(),
        Some(name) => vec![name.clone()],
        None => movable(session, vm, pool).await?,
    })
}

/// The disks that are not in the new storage yet, or that build on an image there. Beside disks of the VM's own, a volume is moved to a
/// host only if it is named: VMs on other hosts may need it later.
async fn movable(session: &Session, vm: &Vm, pool: Option<&Name>) -> Result<Vec<Name>, Invalid> {
    let (mut names, mut volumes) = (Vec::new(), Vec::new());
    let moves_volumes = pool.is_some() || !vm.spec.disks.iter().any(Disk::is_own);
    for disk in &vm.spec.disks {
        let has_file = disk.path().is_none() && disk.network().is_none();
        if !has_file || is_there(disk, pool) || (disk.volume().is_some() && !moves_volumes) {
            continue;
        }
        let volume = volume_of(session, vm, disk).await;
        if volume.as_ref().is_none_or(|volume| volume.spec.lun.is_none()) {
            names.push(disk.name.clone());
            volumes.extend(volume);
        }
    }
    refuse_same_names(&volumes)?;
    Ok(names)
}

/// Refuses volumes from different pools that have the same name there. Each could be moved alone, so no dry run finds that.
fn refuse_same_names(volumes: &[Volume]) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    let mut names = volumes.iter().flat_map(|volume| BTreeSet::from([volume.short_name(), volume.called()]));
    let Some(name) = names.find(|name| !seen.insert(*name)) else { return Ok(()) };
    let problem = format!("two volumes called {name} cannot be in one pool");
    Err(Invalid::new("--pool", problem, "volumes with different names; see `dunlin volume rename`"))
}

/// Is the disk in that pool with all of its data? None stands for the host of its VM.
fn is_there(disk: &Disk, pool: Option<&Name>) -> bool {
    disk.pool.as_ref().filter(|pool| !is_local(pool)) == pool && !disk.linked
}

fn has_disk_there(vm: &Vm, name: &Name, pool: Option<&Name>) -> bool {
    vm.spec.disks.iter().any(|disk| disk.name == *name && is_there(disk, pool))
}

/// The volume, if the disk is one. If it cannot be read, the cluster will report the reason for the move.
async fn volume_of(session: &Session, vm: &Vm, disk: &Disk) -> Option<Volume> {
    disk.volume()?;
    let Ok(Object::Volume(volume)) = vms::volume_of(session, vm, disk).await else { return None };
    Some(volume)
}
