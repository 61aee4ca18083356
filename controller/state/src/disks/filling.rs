//! Disks that are filled from their backups while the VM runs: what has to wait until they are complete.

use dunlin_model::task::Act;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::{ErrorCode, Kind, VmId};

use crate::command::Write;
use crate::{Rejected, State};

impl State {
    /// Can the VM start before this disk is written?
    #[must_use]
    pub fn can_fill(&self, spec: &VmSpec, disk: &Disk) -> bool {
        let pool = disk.pool.as_ref().and_then(|pool| self.pool_named(pool));
        let is_file = !pool.is_some_and(|pool| pool.spec.kind().is_block_storage());
        is_file
            && disk.format == dunlin_model::vm::DiskFormat::Qcow2
            && spec.driver == dunlin_model::capabilities::DriverName::Qemu
    }

    /// Why the disks of a VM can be neither read nor moved, if one of them is incomplete.
    #[must_use]
    pub fn why_filling(vm: &Vm) -> Option<String> {
        let (disk, fill) = vm.spec.disks.iter().find_map(|disk| vm.status.fills.get_key_value(&disk.name))?;
        let remedy = if vm.status.host.is_some() { "wait for that" } else { "that goes on when the VM runs" };
        Some(format!(
            "disk {disk} is still being copied from backup {} ({} %); {remedy}",
            fill.from.name, fill.progress.percent
        ))
    }
}

pub(crate) fn refuse_reading(vm: &Vm) -> Result<(), Rejected> {
    State::why_filling(vm).map_or(Ok(()), |why| {
        Err(Rejected::new(ErrorCode::WrongState, format!("VM {}: {why}", vm.metadata.name)))
    })
}

/// A kept disk stays on its host and is set aside there, where nothing could complete it.
fn refuse_leaving(vm: &Vm) -> Result<(), Rejected> {
    let Some(disk) = vm.status.kept_disks.keys().find(|disk| vm.status.fills.contains_key(*disk)) else {
        return Ok(());
    };
    let name = &vm.metadata.name;
    let message = format!(
        "VM {name}: its kept disk {disk} is not completely copied from its backup; attach it until it is, or run `dunlin vm discard-disk {name} {disk}`"
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Refuses a write that needs complete disks. A backup is refused whenever it begins to read.
pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let vm = match write {
        Write::CreateSnapshot { spec, .. } => spec.vm,
        Write::CreateMigration { spec, .. } => {
            return state.vm(spec.vm).map_or(Ok(()), |vm| refuse_reading(vm).and(refuse_leaving(vm)));
        }
        Write::CloneVm { from, .. } => *from,
        Write::CreateTask { spec, .. } | Write::StartWorkflow { spec, .. } if spec.kind == Kind::Vm => {
            match spec.act {
                Act::Shutdown { .. }
                | Act::Reboot { .. }
                | Act::Reset
                | Act::DiscardDisk { .. }
                | Act::LimitFill { .. } => return Ok(()),
                _ => VmId(spec.uid),
            }
        }
        _ => return Ok(()),
    };
    state.vm(vm).map_or(Ok(()), refuse_reading)
}

/// Refuses a spec in which an incomplete disk grows or becomes read-only, or is taken from a guest that has it.
pub(crate) fn refuse_change(vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let is_changed = |disk: &Disk| {
        let differs = |other: &Disk| {
            other.name == disk.name && (other.size_mib, other.read_only) != (disk.size_mib, disk.read_only)
        };
        let is_unplugged = vm.status.host.is_some() && !super::kept::names(&spec.disks, &disk.name);
        is_unplugged || spec.disks.iter().chain(spec.next.iter().flat_map(|next| &next.disks)).any(differs)
    };
    match vm.spec.disks.iter().any(|disk| vm.status.fills.contains_key(&disk.name) && is_changed(disk)) {
        true => refuse_reading(vm),
        false => Ok(()),
    }
}

/// Forgets disks that the VM no longer has. One that it keeps needs its backup, in case it comes back.
pub(crate) fn follow(vm: &mut Vm) {
    let (disks, status) = (&vm.spec.disks, &mut vm.status);
    status.fills.retain(|disk, _| {
        super::kept::names(disks, disk)
            || status.kept_disks.contains_key(disk)
            || status.kept_in_pools.contains_key(disk)
    });
}
