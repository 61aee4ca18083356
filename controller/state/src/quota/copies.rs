//! Refuses backups, snapshots and saved memory for which a project has no room.
//!
//! How much a disk holds is known only afterwards. So a copy of disks needs some room left, and the last one may exceed the quota.

use dunlin_model::project::Used;
use dunlin_model::task::Act;
use dunlin_model::vm::Vm;
use dunlin_model::{Name, Object, VmId};

use super::{coming, refuse_beyond};
use crate::command::{ObjectWrite, Write};
use crate::usage::copies::{in_pool, memory};
use crate::usage::taken_by;
use crate::{Rejected, State};

pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let Some((project, more)) = needed(state, write).filter(|_| state.isolation(|on| on.full_quotas)) else {
        return Ok(());
    };
    let now = state.used(project).plus(&coming(state, Some(project)));
    refuse_beyond(state, project, &now, &now.clone().plus(&more))
}

/// The project in which a write needs room for copies, and how much at least.
fn needed<'a>(state: &'a State, write: &'a Write) -> Option<(&'a Name, Used)> {
    let with_memory = |vm: &'a Vm, bytes| (&vm.spec.project, memory(&vm.spec, bytes));
    match write {
        Write::CreateSnapshot { spec, .. } => {
            let vm = state.vm(spec.vm).filter(|vm| !(spec.copy_before_write && vm.status.host.is_some()))?;
            Some(with_memory(vm, if spec.memory { vm.spec.mem_mib << 20 } else { 1 }))
        }
        Write::CreateTask { spec, .. } if spec.act == Act::Save => {
            state.vm(VmId(spec.uid)).map(|vm| with_memory(vm, vm.spec.mem_mib << 20))
        }
        // A full quota must not end the protection that an admin has scheduled.
        Write::Object(ObjectWrite::Create { object, .. }) => match &**object {
            Object::Backup(backup) if !backup.spec.expires && backup.spec.copy_of.is_none() => Some((
                &state.vm_named(&backup.spec.vm_name)?.spec.project,
                in_pool(Some(&backup.spec.pool), 1),
            )),
            _ => None,
        },
        Write::UpdateVm { uid, spec, .. } => {
            let (copies, vm) = (state.copies.of_vm(*uid)?, state.vm(*uid)?);
            (vm.spec.project != spec.project).then(|| (&spec.project, taken_by(state, vm).plus(copies)))
        }
        _ => None,
    }
}
