//! The numeric ids and the UUIDs by which libvirt's clients know VMs.

use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, Level, VmId};
use uuid::Uuid;

use crate::claims::Claim;
use crate::{Rejected, State};

/// Highest id: libvirt's are signed. After it they begin at 1 again.
const ID_MAX: u32 = i32::MAX.unsigned_abs();

impl State {
    /// The VM that runs under this id.
    #[must_use]
    pub fn vm_with_id(&self, id: u32) -> Option<&Vm> {
        self.vm(self.holders(&Claim::Id(id)).next()?)
    }

    /// The VM whose guest sees this UUID.
    #[must_use]
    pub fn vm_with_uuid(&self, uuid: Uuid) -> Option<&Vm> {
        let by_uid = self.vm(VmId(uuid)).filter(|vm| vm.uuid() == uuid);
        by_uid.or_else(|| self.vm(self.holders(&Claim::Uuid(uuid)).next()?))
    }
}

/// Gives a VM an id for as long as it has a host.
pub(crate) fn follow(state: &mut State, vm: &mut Vm) {
    if vm.status.host.is_none() {
        vm.status.id = None;
        return;
    }
    while vm.status.id.is_none() && state.level() >= Level::LIBVIRT {
        *state.last_vm_id = *state.last_vm_id % ID_MAX + 1;
        vm.status.id = Some(*state.last_vm_id).filter(|id| state.vm_with_id(*id).is_none());
    }
}

/// Refuses the UUID of a new VM if another one has it. That one is not named, because it may be in another project.
pub(crate) fn refuse_taken(state: &State, spec: &VmSpec) -> Result<(), Rejected> {
    match spec.uuid.filter(|uuid| state.vm_with_uuid(*uuid).is_some()) {
        Some(uuid) => {
            Err(Rejected::new(ErrorCode::AlreadyExists, format!("spec.uuid: another VM has {uuid}")))
        }
        None => Ok(()),
    }
}
