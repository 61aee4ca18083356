//! Checks whether a disk can be moved, and chooses the host that does it.

use std::collections::BTreeSet;

use dunlin_model::capabilities::DriverName;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::local_pool::{is_local, local_pool};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::{Act, Task, TaskSpec};
use dunlin_model::vm::{Disk, Vm, VmPhase};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, HostId, Incarnation, Invalid, Kind, Level, Name, TaskId, VmId};
use uuid::Uuid;

use crate::state::OrderFor;
use crate::volume::names;
use crate::{Rejected, State, Typed, disks, pool, vm};

/// The disk of a move, and what it belongs to.
pub(super) struct Moved<'a> {
    /// The disk as its VM has it. For a volume without a VM, as one would have it.
    pub(super) disk: Disk,
    /// The VM that has it.
    pub(super) vm: Option<&'a Vm>,
    /// The volume, if the disk is one.
    pub(super) volume: Option<&'a Volume>,
}

/// How a move begins.
pub(super) enum Way {
    /// After the task with this name.
    After(Name),
    /// It is done at once: no host has made the disk yet, so there is nothing to copy.
    Unmade,
    /// This host copies the disk.
    By(OrderFor),
}

/// Where the disk goes; none: to the host of its VM.
pub(super) fn target(spec: &TaskSpec) -> Option<Name> {
    if let Act::MoveDisk { pool, .. } = &spec.act { pool.clone() } else { None }
}

/// The spec of a move in its stored form. A volume moves as itself, even if the disk of a VM was named: it outlives that
/// VM, and others may read it. The target on a host is the pool `local` for a volume, and None for other disks.
pub(super) fn about(state: &State, spec: &TaskSpec) -> TaskSpec {
    let moved = Moved::of(state, spec).ok();
    let volume = moved.and_then(|moved| moved.volume).map(|volume| &volume.metadata);
    let mut spec = spec.clone();
    if let Act::MoveDisk { pool, .. } = &mut spec.act {
        let to = pool.take().unwrap_or_else(local_pool);
        *pool = Some(to).filter(|to| volume.is_some() || !is_local(to));
    }
    match volume {
        Some(volume) => TaskSpec { kind: Kind::Volume, uid: volume.uid.0, name: volume.name.clone(), ..spec },
        None => spec,
    }
}

fn get<T: Typed>(state: &State, uid: Uuid) -> Result<&T, Rejected> {
    state.get::<T>(T::id(uid)).ok_or_else(|| {
        let noun = T::KIND.to_string().to_ascii_lowercase();
        Rejected::new(ErrorCode::NotFound, format!("no {noun} has the uid {uid}"))
    })
}

fn wrong(message: String) -> Rejected {
    Rejected::new(ErrorCode::WrongState, message)
}

impl<'a> Moved<'a> {
    pub(super) fn of(state: &'a State, spec: &TaskSpec) -> Result<Self, Rejected> {
        let Act::MoveDisk { disk: name, .. } = &spec.act else {
            return Err(Invalid::new("spec.act", "it moves no disk", "move-disk").into());
        };
        match spec.kind {
            Kind::Vm => {
                let vm = get::<Vm>(state, spec.uid)?;
                let Some(disk) = vm.spec.disks.iter().find(|disk| disk.name == *name) else {
                    let all: Vec<&str> = vm.spec.disks.iter().map(|disk| disk.name.as_str()).collect();
                    let allowed = if all.is_empty() { "none".to_owned() } else { all.join(", ") };
                    let problem = format!("VM {} has no disk {name}", vm.metadata.name);
                    return Err(Invalid::new("spec.act.disk", problem, allowed).into());
                };
                let volume = disk.volume().and_then(|volume| state.volume_named(volume));
                Ok(Self { disk: disk.clone(), vm: Some(vm), volume })
            }
            Kind::Volume => Self::of_volume(state, get::<Volume>(state, spec.uid)?),
            kind => {
                let problem = format!("{} is not possible for a {kind}", spec.act.as_str());
                Err(Invalid::new("spec.kind", problem, "a VM or a volume").into())
            }
        }
    }

    fn of_volume(state: &'a State, volume: &'a Volume) -> Result<Self, Rejected> {
        let (name, holders) = (&volume.metadata.name, &volume.status.vms);
        let in_use =
            |why: String| Rejected::new(ErrorCode::InUse, format!("volume {name} cannot be moved: {why}"));
        if volume.status.uploading {
            return Err(in_use("it is being uploaded".to_owned()));
        }
        let Some(holder) = holders.first() else {
            let disk = disks::volume::disk_of(volume);
            return Ok(Self { disk, vm: None, volume: Some(volume) });
        };
        if holders.len() > 1 {
            return Err(in_use(format!("{} VMs have it; take it out of all but one", holders.len())));
        }
        let vm = state.vm_named(holder);
        let disk = vm.and_then(|vm| vm.spec.disks.iter().find(|disk| disk.volume() == Some(name)));
        let disk = disk.ok_or_else(|| in_use(disks::volume::why(state, holder, name)))?;
        Ok(Self { disk: disk.clone(), vm, volume: Some(volume) })
    }

    /// What is moved, as text for a message.
    fn name(&self) -> String {
        match (self.volume, self.vm) {
            (Some(volume), _) => format!("volume {}", volume.metadata.name),
            (None, Some(vm)) => format!("disk {} of VM {}", self.disk.name, vm.metadata.name),
            (None, None) => format!("disk {}", self.disk.name),
        }
    }

    /// Uid of the volume or VM to which the file belongs.
    fn owner(&self) -> Uuid {
        let vm = self.vm.map_or_else(Uuid::nil, |vm| vm.metadata.uid.0);
        self.volume.map_or(vm, |volume| volume.metadata.uid.0)
    }

    /// The storage pools that have the disk, or are to have it.
    fn pools<'b>(&'b self, to: Option<&'b Name>) -> impl Iterator<Item = &'b Name> {
        self.disk.pool.as_ref().into_iter().chain(to)
    }
}

/// Checks a move. Returns the name of the VM or volume, and how the move begins. `own` is the task that is to do it, if
/// there is one already.
pub(super) fn plan(state: &State, spec: &TaskSpec, own: Option<TaskId>) -> Result<(Name, Way), Rejected> {
    let moved = Moved::of(state, spec)?;
    let to = target(spec);
    refuse_target(state, &moved, to.as_ref())?;
    // A volume is one disk, whatever it is called.
    let is_it = |name: &Name| spec.kind == Kind::Volume || moved.disk.name == *name;
    let is_same = |task: &&Task| {
        Some(task.metadata.uid) != own
            && task.spec.uid == spec.uid
            && matches!(&task.spec.act, Act::MoveDisk { disk, .. } if is_it(disk))
    };
    if let Some(other) = state.active_tasks().find(is_same) {
        return Err(wrong(format!("{} is already being moved (task {})", moved.name(), other.metadata.name)));
    }
    let only = only_host(state, spec, &moved)?;
    let way = match moved.vm {
        Some(vm) => of_vm(state, &moved, vm, (to.as_ref(), only))?,
        None => {
            let host = match only {
                Some(host) => able(state, &moved, to.as_ref(), host)?,
                None if to.as_ref().is_some_and(is_local) => return Err(no_host(&moved)),
                None => any_host(state, &moved, to.as_ref(), None)?,
            };
            // There is no VM, so the uid of the volume takes its place.
            Way::By(OrderFor { vm: VmId(moved.owner()), host, incarnation: Incarnation::default() })
        }
    };
    let name = match spec.kind {
        Kind::Volume => moved.volume.map(|volume| &volume.metadata.name),
        _ => moved.vm.map(|vm| &vm.metadata.name),
    };
    Ok((name.unwrap_or(&spec.name).clone(), way))
}

/// Refuses a disk without a file of its own, and a place where it cannot go.
fn refuse_target(state: &State, moved: &Moved<'_>, to: Option<&Name>) -> Result<(), Rejected> {
    refuse_fileless(moved)?;
    // In its own storage a disk is copied only to turn a linked disk into a full one.
    if moved.disk.pool.as_ref() == to && !moved.disk.linked {
        let place = match to {
            None => "on the host of the VM already".to_owned(),
            Some(to) if is_local(to) => {
                "on a host already; to another host it goes through a pool that both have".to_owned()
            }
            Some(to) => format!("in pool {to} already"),
        };
        return Err(wrong(format!("{} is {place}", moved.name())));
    }
    match to {
        Some(pool) => refuse_pool(state, moved, pool),
        None => refuse_taken_out(moved),
    }
}

/// Refuses a disk that is no file made by Dunlin: only such a file can be made anew elsewhere.
fn refuse_fileless(moved: &Moved<'_>) -> Result<(), Rejected> {
    let Moved { disk, volume, .. } = moved;
    let is = match volume.is_some_and(|volume| volume.spec.lun.is_some()) {
        true => "a LUN",
        false if disk.path().is_some() => "a file that is given by its path",
        false if disk.network().is_some() => "on the network",
        false => return Ok(()),
    };
    let problem = format!("{} is {is}", moved.name());
    let allowed = "a volume that is a file, or a disk that was made for the VM";
    Err(Invalid::new("spec.act.disk", problem, allowed).into())
}

/// Refuses a disk if a kept disk of the VM on its host has the same name.
fn refuse_taken_out(moved: &Moved<'_>) -> Result<(), Rejected> {
    let disk = &moved.disk.name;
    let Some(vm) = moved.vm.filter(|vm| vm.status.kept_disks.contains_key(disk)) else { return Ok(()) };
    let name = &vm.metadata.name;
    Err(wrong(format!(
        "a disk {disk} that was taken out of VM {name} is on its host; run `dunlin vm discard-disk` first"
    )))
}

/// Refuses a storage pool that cannot take the disk, or not yet.
fn refuse_pool(state: &State, moved: &Moved<'_>, to: &Name) -> Result<(), Rejected> {
    let pool = state.find::<Pool>(to)?;
    pool.spec.refuse_without(PoolVerb::Moves, "spec.act.pool", to)?;
    moved.vm.iter().try_for_each(|vm| state.refuse_hiding(vm, pool))?;
    if let Some(volume) = moved.volume.filter(|volume| volume.spec.pool != *to) {
        names::refuse_move(
            state,
            volume,
            &dunlin_model::volume::VolumeSpec { pool: to.clone(), ..volume.spec.clone() },
        )?;
    }
    if pool.status.discard.contains(&moved.owner()) {
        let message = format!("what {} had in pool {to} before is still being removed; wait", moved.name());
        return Err(wrong(message));
    }
    Ok(())
}

/// The host that has to do the move, because the volume is there or is to go there.
fn only_host(state: &State, spec: &TaskSpec, moved: &Moved<'_>) -> Result<Option<HostId>, Rejected> {
    let Act::MoveDisk { pool, host, .. } = &spec.act else { return Ok(None) };
    if let Some(host) = host {
        if pool.as_ref().is_some_and(is_local) {
            return Ok(Some(state.find::<Host>(host)?.metadata.uid));
        }
        let problem = "is only for a volume that goes to the pool local";
        return Err(Invalid::new("spec.act.host", problem, "none").into());
    }
    let on = moved.volume.and_then(|volume| volume.status.host);
    match on.filter(|host| state.host(*host).is_none()) {
        Some(_) => Err(wrong(format!("{} went with a host that was removed", moved.name()))),
        None => Ok(on),
    }
}

fn no_host(moved: &Moved<'_>) -> Rejected {
    let problem = format!("is missing, and {} has no VM that was on a host", moved.name());
    Invalid::new("spec.act.host", problem, "the name of a host").into()
}

/// How the move of a VM's disk begins. `to` is the storage pool, and `only` the host that has to do it.
fn of_vm(
    state: &State,
    moved: &Moved<'_>,
    vm: &Vm,
    (to, only): (Option<&Name>, Option<HostId>),
) -> Result<Way, Rejected> {
    let holder = vm.status.task.and_then(|task| state.task(task));
    if let Some(holder) = holder.filter(|task| matches!(task.spec.act, Act::MoveDisk { .. })) {
        return Ok(Way::After(holder.metadata.name.clone()));
    }
    refuse_losing_snapshots(state, moved, vm, to)?;
    let runs = refuse_busy(state, moved, vm)?;
    if moved.volume.is_none() && (vm.status.place().is_none() || !disks::had_host(vm)) {
        refuse_unsure(state, moved, vm)?;
        return Ok(Way::Unmade);
    }
    if !runs {
        state.refuse_unconfirmed(vm)?;
    }
    let host = host_of_vm(state, moved, vm, (to, only), runs)?;
    Ok(Way::By(OrderFor { vm: vm.metadata.uid, host, incarnation: vm.status.incarnation }))
}

/// Refuses a VM whose disks cannot be moved in its current state. Returns whether it has a process.
fn refuse_busy(state: &State, moved: &Moved<'_>, vm: &Vm) -> Result<bool, Rejected> {
    let name = &vm.metadata.name;
    let runs = vm::snapshot::refuse_unsettled(state, vm)?;
    if vm.status.phase == VmPhase::Saved {
        let why = "its saved memory goes with its disks as they are; start it, or cut its power";
        return Err(wrong(format!("VM {name} is Saved: {why}")));
    }
    let is_busy =
        |one: &&Snapshot| one.status.backup.is_some() || one.status.phase == SnapshotPhase::Deleting;
    if let Some(one) = state.snapshots_of(vm.metadata.uid).find(is_busy) {
        let why = match &one.status.backup {
            Some(backup) => format!("is being backed up ({backup}); wait"),
            None => format!("has snapshot {} removed; wait", one.metadata.name),
        };
        return Err(wrong(format!("VM {name} {why}")));
    }
    if runs {
        refuse_running(state, moved, vm)?;
    } else {
        refuse_lost(state, vm)?;
        refuse_kept(state, moved, vm)?;
    }
    Ok(runs)
}

/// Refuses a disk that may exist, although no host is known to have made it.
fn refuse_unsure(state: &State, moved: &Moved<'_>, vm: &Vm) -> Result<(), Rejected> {
    // A VM that came back from a storage pool has disks, but no host knows of them yet.
    if vm.status.restored_disks.contains(&moved.disk.name) {
        return Err(wrong(format!("VM {} {}", vm.metadata.name, disks::unstarted(vm))));
    }
    if vm.status.unsure_disks.contains(&moved.disk.name) {
        // If the disk was made after the backup, its data would stay in the old place.
        state.refuse_unconfirmed(vm)?;
    }
    Ok(())
}

/// The host that moves a disk of a VM: the one to which the VM is tied, if there is one.
fn host_of_vm(
    state: &State,
    moved: &Moved<'_>,
    vm: &Vm,
    (to, only): (Option<&Name>, Option<HostId>),
    runs: bool,
) -> Result<HostId, Rejected> {
    let name = &vm.metadata.name;
    let is_there = |host: &HostId| state.host(*host).is_some();
    let tied = disks::firmware::host_after(state, vm, &moved.disk, to)?;
    let (place, tied) = (vm.status.place().filter(is_there), tied.filter(is_there));
    // A VM that has disks on a host starts there: that host must have the pool.
    let bound = if runs { vm.status.host } else { tied };
    if let Some(host) = bound.filter(|host| only.is_some_and(|only| only != *host)) {
        let host = state.host(host).map_or("another host", |host| host.metadata.name.as_str());
        return Err(wrong(format!("{} can only go to {host}, to which VM {name} is tied", moved.name())));
    }
    let is_to_host = to.is_none_or(is_local);
    if bound.or(only).is_none() && state.is_hostless(vm) {
        return any_host(state, moved, to, place);
    }
    let chosen = || {
        let is_able = |host: &Host| able(state, moved, to, host.metadata.uid).is_ok();
        disks::made::needs_host(state, vm).then(|| disks::made::choose_host(state, vm, is_able))?
    };
    match bound.or(only).or(place.or_else(chosen).filter(|_| is_to_host)) {
        Some(host) => able(state, moved, to, host),
        None if is_to_host && vm.status.place().is_none() => Err(no_host(moved)),
        None if is_to_host => {
            Err(wrong(format!("the host that VM {name} ran on is gone; start it, then move its disk")))
        }
        None => any_host(state, moved, to, place),
    }
}

/// Refuses a disk that cannot be copied while a guest uses it.
fn refuse_running(state: &State, moved: &Moved<'_>, vm: &Vm) -> Result<(), Rejected> {
    let (name, disk) = (&vm.metadata.name, &moved.disk);
    if vm.spec.driver != DriverName::Qemu {
        let message =
            format!("the driver {} cannot move disks of a running VM; stop VM {name} first", vm.spec.driver);
        return Err(Rejected::new(ErrorCode::Unsupported, message));
    }
    if disk.read_only {
        return Err(wrong(format!("VM {name} only reads disk {}; stop the VM to move it", disk.name)));
    }
    if disk.shareable {
        let why = "is shareable, and other VMs may write to it";
        return Err(wrong(format!("disk {} of VM {name} {why}; stop the VM to move it", disk.name)));
    }
    let field = format!("disks[{}]", disk.name);
    if vm.status.pending.contains(&field) {
        return Err(wrong(format!("VM {name} {}", crate::disks::in_process::not_in_process(vm, &field))));
    }
    let kept = snapshots_with(state, disk, vm);
    if kept.is_empty() {
        return Ok(());
    }
    refuse_kept(state, moved, vm)?;
    let message = format!(
        "{} has snapshots ({}), which only move while the VM is off; stop VM {name}, or delete them",
        moved.name(),
        kept.join(", ")
    );
    Err(wrong(message))
}

/// The snapshots of a VM that have this disk.
fn snapshots_with<'a>(state: &'a State, disk: &Disk, vm: &Vm) -> Vec<&'a str> {
    let is_it = |other: &Disk| {
        other.name == disk.name || (disk.volume().is_some() && other.volume() == disk.volume())
    };
    let has_it = |one: &&Snapshot| {
        one.status.phase != SnapshotPhase::Failed
            && one.status.vm_spec.as_ref().is_some_and(|then| then.disks.iter().any(is_it))
    };
    state.snapshots_of(vm.metadata.uid).filter(has_it).map(|one| one.metadata.name.as_str()).collect()
}

/// A move from or to block storage copies only the current content.
fn refuse_losing_snapshots(
    state: &State,
    moved: &Moved<'_>,
    vm: &Vm,
    to: Option<&Name>,
) -> Result<(), Rejected> {
    let mut pools = moved.disk.pool.iter().chain(to).filter_map(|pool| state.pool_named(pool));
    let Some(pool) = pools.find(|pool| pool.spec.kind().is_block_storage()) else { return Ok(()) };
    pool.spec.refuse_driver(vm.spec.driver, "spec.act.pool", &pool.metadata.name)?;
    let kept = snapshots_with(state, &moved.disk, vm).join(", ");
    if kept.is_empty() {
        return Ok(());
    }
    Err(wrong(format!(
        "{} has snapshots ({kept}), which cannot move into or out of pool {}; delete them first",
        moved.name(),
        pool.metadata.name
    )))
}

/// Refuses a linked disk with snapshots as long as some hosts may be unable to copy these.
fn refuse_kept(state: &State, moved: &Moved<'_>, vm: &Vm) -> Result<(), Rejected> {
    let kept = snapshots_with(state, &moved.disk, vm);
    if !moved.disk.linked || kept.is_empty() || state.level() >= Level::FLATTENED_SNAPSHOTS {
        return Ok(());
    }
    let (name, kept) = (moved.name(), kept.join(", "));
    Err(wrong(format!("{name} builds on an image, and so do its snapshots ({kept}); delete them first")))
}

/// Refuses a VM that has lost disks with a host: it starts on no host, so none can move its other disks.
fn refuse_lost(state: &State, vm: &Vm) -> Result<(), Rejected> {
    match state.lost(vm) {
        Some(lost) => Err(wrong(format!("VM {} {}", vm.metadata.name, lost.join("; ")))),
        None => Ok(()),
    }
}

/// This host, if it reaches both storages now.
fn able(state: &State, moved: &Moved<'_>, to: Option<&Name>, id: HostId) -> Result<HostId, Rejected> {
    let host = get::<Host>(state, id.0)?;
    let name = &host.metadata.name;
    if host.status.phase != HostPhase::Up {
        return Err(wrong(format!("{} is on host {name}, which is not up", moved.name())));
    }
    moved.pools(to).try_for_each(|pool| pool::refuse_away(state, pool, host))?;
    Ok(id)
}

/// Any host that reaches both storages now, `first` if possible.
fn any_host(
    state: &State,
    moved: &Moved<'_>,
    to: Option<&Name>,
    first: Option<HostId>,
) -> Result<HostId, Rejected> {
    let all = first.into_iter().chain(state.hosts().map(|host| host.metadata.uid));
    let has_to_wait = |host: &HostId| {
        state.host(*host).is_none_or(|host| !moved.pools(to).all(|pool| state.has_pool(host, pool)))
    };
    all.filter(|host| able(state, moved, to, *host).is_ok()).min_by_key(has_to_wait).ok_or_else(|| {
        let pools: BTreeSet<&str> = moved.pools(to).map(Name::as_str).collect();
        let pools: Vec<&str> = pools.into_iter().collect();
        wrong(format!("no host that is up has the storage pools {}", pools.join(" and ")))
    })
}
