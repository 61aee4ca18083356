//! Users' writes of volumes. Which VMs have a volume is decided when VMs are written.

mod host;
pub(crate) mod names;
mod upload;

use dunlin_model::capabilities::Lun;
use dunlin_model::host::Host;
use dunlin_model::image::{Image, ImageFormat};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::sector::SECTOR_BYTES;
use dunlin_model::vm::{Disk, DiskFormat, Vm, VmPhase, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Invalid, Kind, Name, VmId, VolumeId};
use uuid::Uuid;

use crate::command::ObjectWrite;
use crate::draft::Draft;
use crate::names::own_names;
use crate::plain::{self, Plain};
use crate::{Rejected, State, disks, holders, pool, quota, vm};
pub(crate) use upload::end as end_upload;

impl Plain for Volume {
    /// Several for each VM of a large cluster. Only their number is counted one by one.
    const COUNT_MAX: usize = 50_000;

    /// Fills in host, size and sector size. Those of a LUN come from its target.
    fn complete(&mut self, state: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        if let Some(stored) = stored {
            host::keep(state, &mut self.spec, stored);
        }
        let Some(number) = self.spec.lun else {
            let sector_bytes =
                stored.map_or_else(|| self.spec.usual_sector_bytes(), |stored| stored.spec.sector_bytes);
            self.spec.sector_bytes = self.spec.sector_bytes.or(sector_bytes);
            return Ok(());
        };
        if self.spec.format == DiskFormat::default() {
            self.spec.format = DiskFormat::Raw;
        }
        let (size_mib, sector_bytes) = match stored {
            Some(stored) => (stored.spec.size_mib, stored.spec.sector_bytes),
            None => {
                let lun = lun_of(state, self, number)?;
                refuse_other_lun(self, lun)?;
                (lun.size_mib, lun.sector_bytes)
            }
        };
        if self.spec.size_mib == 0 {
            self.spec.size_mib = size_mib;
        }
        self.spec.sector_bytes = self.spec.sector_bytes.or(sector_bytes);
        Ok(())
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        host::default(state, &self.spec)?;
        self.spec.validate()?;
        let stored =
            state.volume(self.metadata.uid).filter(|stored| stored.metadata.name == self.metadata.name);
        match stored {
            Some(stored) => {
                self.spec.can_follow(&stored.spec)?;
                if stored.spec != self.spec {
                    refuse_moving(state, stored, "changed")?;
                }
                if stored.spec.shareable != self.spec.shareable {
                    refuse_used(state, stored, self.spec.shareable)?;
                }
                if stored.spec.project != self.spec.project {
                    refuse_transfer(state, stored, &self.spec, None)?;
                }
            }
            None => {
                refuse_other_kind(self, state.find::<Pool>(&self.spec.pool)?)?;
                refuse_taken_lun(state, self)?;
                let project = Some(&self.spec.project);
                self.spec.image.iter().try_for_each(|image| fits(self, state.image_for(project, image)?))?;
                upload::refuse_full(state, self)?;
            }
        }
        quota::admit_volume(state, stored, &self.spec)
    }

    fn name_in_cluster(&self, state: &State, uid: Uuid) -> Result<Option<Name>, Rejected> {
        let in_pool = names::choose(state, VolumeId(uid), &self.spec, &self.metadata.name)?.unique;
        Ok(Some(own_names::in_cluster(state, (Kind::Volume, uid), &self.spec.pool, &in_pool)))
    }

    /// Stores the uid of the host, because another host may get its name later.
    fn created(&self, draft: &mut Draft<'_>, asked: &Name) -> Result<(), Rejected> {
        let alias = names::choose(draft.state, self.metadata.uid, &self.spec, asked)?.alias;
        let in_pool = if alias.is_some() { &self.metadata.name } else { asked };
        let mut made = names::under(self, in_pool, self.metadata.name.clone());
        made.status.name_in_project = alias;
        if let Some(host) = host::default(draft.state, &self.spec)? {
            (made.spec.host, made.status.unbound) = (Some(host.clone()), self.spec.upload.is_none());
        }
        if let Some(host) = &made.spec.host {
            made.status.host = Some(draft.state.find::<Host>(host)?.metadata.uid);
        }
        draft.put(made.clone());
        upload::begin(draft, &made);
        Ok(())
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        refuse_moving(state, self, "deleted")?;
        refuse_held(state, self, None)
    }

    fn rename(&self, draft: &mut Draft<'_>, to: &Name) -> Result<(), Rejected> {
        names::rename(draft, self, to)
    }

    /// VMs that write to the volume get its new size, running ones at once.
    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        for name in &self.status.vms {
            let Some(held) = draft.state.vm_named(name).cloned() else { continue };
            let mut spec = VmSpec::clone(&held.spec);
            disks::volume::refresh(draft.state, &mut spec);
            if spec != *held.spec && held.status.phase != VmPhase::Deleting {
                vm::follow_volumes(draft, &held, &spec)?;
            }
        }
        Ok(())
    }

    /// Has the file removed. A LUN stays as it is, and can become another volume.
    fn gone(&self, draft: &mut Draft<'_>) {
        if self.spec.lun.is_some() {
            return;
        }
        match self.status.host {
            Some(host) => pool::discard_on(draft, self.metadata.uid.0, host),
            None => pool::discard(draft, self.metadata.uid.0, &[self.spec.pool.clone()].into()),
        }
    }
}

/// Moves a volume to another project. Only the VM that moves `with` it may have it.
pub(crate) fn transfer(
    draft: &mut Draft,
    uid: VolumeId,
    to: &Name,
    with: Option<VmId>,
) -> Result<(), Rejected> {
    let mut volume = draft.take::<Volume>(uid)?;
    if volume.spec.project == *to {
        return Ok(());
    }
    let spec = VolumeSpec { project: to.clone(), ..volume.spec.clone() };
    refuse_moving(draft.state, &volume, "transferred")?;
    refuse_transfer(draft.state, &volume, &spec, with)?;
    quota::admit_volume(draft.state, Some(&volume), &spec)?;
    (volume.spec, volume.metadata.generation) = (spec, volume.metadata.generation.next());
    draft.put(volume);
    Ok(())
}

fn refuse_transfer(
    state: &State,
    volume: &Volume,
    to: &VolumeSpec,
    with: Option<VmId>,
) -> Result<(), Rejected> {
    refuse_held(state, volume, with).map_err(|refusal| refusal.after("cannot move it to another project"))?;
    names::refuse_move(state, volume, to)
}

/// Deletes a VM, and its volumes once it is gone.
pub(crate) fn delete_vm(draft: &mut Draft, uid: VmId) -> Result<(), Rejected> {
    vm::delete(draft, uid)?;
    let mut vm = draft.take::<Vm>(uid)?;
    vm.status.deletes_volumes = true;
    draft.put(vm);
    Ok(())
}

/// Deletes the volumes that a deleted VM wrote to, except for those that are still in use.
pub(crate) fn delete_left(draft: &mut Draft, spec: &VmSpec) -> Result<(), Rejected> {
    for name in spec.disks.iter().filter(|disk| !disk.read_only).filter_map(Disk::volume) {
        if let Some(volume) =
            draft.state.volume_named(name).filter(|volume| volume.may_go(draft.state).is_ok())
        {
            let uid = volume.metadata.uid.0;
            plain::write(draft, &ObjectWrite::Delete { kind: Kind::Volume, uid })?;
        }
    }
    Ok(())
}

/// The LUN that a volume is to be, as a host reports it.
fn lun_of<'a>(state: &'a State, volume: &Volume, number: u16) -> Result<&'a Lun, Rejected> {
    let pool = state.find::<Pool>(&volume.spec.pool)?;
    refuse_other_kind(volume, pool)?;
    let luns = pool::seen_luns(state, pool);
    let missing = || {
        let name = &pool.metadata.name;
        let numbers: Vec<String> = luns.keys().map(u16::to_string).collect();
        match numbers.is_empty() {
            true => Rejected::new(ErrorCode::WrongState, format!("no host sees a LUN of pool {name} yet")),
            false => {
                let problem = format!("no host sees a LUN {number} in pool {name}");
                Invalid::new("spec.lun", problem, numbers.join(", ")).into()
            }
        }
    };
    luns.get(&number).copied().ok_or_else(missing)
}

/// Refuses a volume that contradicts its LUN.
fn refuse_other_lun(volume: &Volume, lun: &Lun) -> Result<(), Invalid> {
    let (spec, Lun { number, size_mib, .. }) = (&volume.spec, lun);
    if spec.size_mib != 0 && spec.size_mib != *size_mib {
        let problem = format!("LUN {number} has {size_mib} MiB");
        return Err(Invalid::new("spec.size_mib", problem, "that size, or none"));
    }
    let has = lun.sector_bytes.unwrap_or(SECTOR_BYTES);
    if spec.sector_bytes.is_some_and(|asked| asked != has) {
        let problem = format!("LUN {number} has sectors of {has} bytes");
        return Err(Invalid::new("spec.sector_bytes", problem, "that size, or none"));
    }
    Ok(())
}

/// Refuses a file in a pool of LUNs, and a LUN in a pool of files.
fn refuse_other_kind(volume: &Volume, pool: &Pool) -> Result<(), Invalid> {
    let name = &pool.metadata.name;
    pool.spec.refuse_without(PoolVerb::Volumes, "spec.pool", name)?;
    match (volume.spec.lun, &pool.spec.iscsi) {
        (None, Some(_)) => {
            let allowed = format!("the number of a LUN; `dunlin pool show {name}` lists them");
            Err(Invalid::new("spec.lun", format!("is missing, and pool {name} has LUNs"), allowed))
        }
        (Some(_), None) => Err(Invalid::new("spec.lun", format!("pool {name} has no LUNs"), "none")),
        _ => Ok(()),
    }
}

/// Refuses a LUN that is already another volume, or a disk of a VM by its URL.
fn refuse_taken_lun(state: &State, volume: &Volume) -> Result<(), Rejected> {
    let Some(number) = volume.spec.lun else { return Ok(()) };
    let name = &volume.spec.pool;
    let has_it = match state.volume_of_lun(name, number) {
        Some(other) => Some(format!("it is volume {}", other.metadata.name)),
        None => {
            let target = state.find::<Pool>(name)?.spec.iscsi.as_ref();
            let vm = target.and_then(|target| disks::network_disk::holder(state, target, number));
            vm.map(|vm| format!("it is a disk of VM {}", vm.metadata.name))
        }
    };
    match has_it {
        Some(why) => {
            let message =
                format!("LUN {number} of pool {name} cannot be volume {}: {why}", volume.metadata.name);
            Err(Rejected::new(ErrorCode::InUse, message))
        }
        None => Ok(()),
    }
}

/// Refuses a volume that is smaller than the disk in its image. If the size of that is unknown, only a host can tell.
fn fits(volume: &Volume, image: &Image) -> Result<(), Rejected> {
    let needs_mib = image.disk_mib();
    let is_known = image.spec.format == ImageFormat::Raw || image.status.disk_bytes.is_some();
    if !is_known || volume.spec.size_mib >= needs_mib {
        return Ok(());
    }
    let problem = format!("image {} has {needs_mib} MiB", image.metadata.name);
    Err(Invalid::new("spec.size_mib", problem, format!("{needs_mib} and more")).into())
}

fn refuse_moving(state: &State, volume: &Volume, what: &str) -> Result<(), Rejected> {
    let Some(task) = disks::volume::moved_by(state, volume) else { return Ok(()) };
    let (name, task) = (&volume.metadata.name, &task.metadata.name);
    let message = format!("volume {name} cannot be {what} now: it is being moved (task {task})");
    Err(Rejected::new(ErrorCode::InUse, message))
}

/// Refuses to change whether a volume is shareable while a guest uses it, whose process has opened it either for itself or
/// with others. A volume that was shareable must have one VM that writes to it, or none.
fn refuse_used(state: &State, volume: &Volume, becomes_shareable: bool) -> Result<(), Rejected> {
    let (name, holders) = (&volume.metadata.name, &volume.status.vms);
    let refuse = |why: String| {
        let what = if becomes_shareable { "made shareable" } else { "given to one VM alone" };
        Err(Rejected::new(ErrorCode::InUse, format!("volume {name} cannot be {what} now: {why}")))
    };
    let is_used = |vm: &&Vm| {
        let Vm { status, .. } = vm;
        let has_guest = status.phase.holds_reservation() || status.phase == VmPhase::Deleting;
        has_guest || status.saved.is_some() || status.task.is_some()
    };
    if let Some(vm) = holders.iter().filter_map(|vm| state.vm_named(vm)).find(is_used) {
        return refuse(format!("VM {} uses it; stop that first", vm.metadata.name));
    }
    if !becomes_shareable && holders.len() > 1 && !volume.status.read_only {
        return refuse(format!("{} VMs have it; take it out of all but one", holders.len()));
    }
    Ok(())
}

/// Refuses while a VM has the volume, or names its file by its path.
fn refuse_held(state: &State, volume: &Volume, except: Option<VmId>) -> Result<(), Rejected> {
    let (object, uid) = (volume.clone().into(), volume.metadata.uid.to_string());
    let by_path = state.vms_with_paths().filter(|vm| vm.spec.paths().any(|path| path.contains(&uid)));
    let by_path = by_path.map(|vm| format!("VM {}, which names its file by its path", vm.metadata.name));
    holders::in_use(&object, holders::blockers_except(state, &object, except).chain(by_path))
}
