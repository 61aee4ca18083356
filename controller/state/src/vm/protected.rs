//! Protection from deletion: refuses every write that would delete a protected VM, or the data of its disks.
//!
//! Disks can still be removed from its spec, because their data are kept. A revert is allowed too: snapshots are taken for that.

use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::VmSpec;
use dunlin_model::{ErrorCode, Name, VmId};

use crate::command::Write;
use crate::{Rejected, State};

pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let (uid, what) = match write {
        Write::DeleteVm { uid } | Write::DeleteVmWithVolumes { uid } => {
            (*uid, "it cannot be deleted".to_owned())
        }
        Write::ReleaseVm { uid } => (*uid, "it cannot be released".to_owned()),
        Write::CreateTask { spec: TaskSpec { act: Act::DiscardDisk { disk }, uid, .. }, .. } => {
            (VmId(*uid), format!("its disk {disk} cannot be discarded"))
        }
        Write::RestoreVm { write, .. } => match &**write {
            // The disks of a VM that another site has are outdated, and are kept all the same.
            Write::UpdateVm { uid, .. } if state.site_bar(*uid).is_none() => {
                (*uid, "a backup can be restored only as a new VM (--as NAME)".to_owned())
            }
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };
    let protected = state.vm(uid).filter(|vm| vm.spec.protected);
    protected.map_or(Ok(()), |vm| Err(refusal(&vm.metadata.name, &what)))
}

/// Refuses a spec that is protected and transient. That is also how libvirt undefines a running domain.
pub(super) fn refuse_transient(name: &Name, spec: &VmSpec) -> Result<(), Rejected> {
    if spec.protected && spec.transient {
        return Err(refusal(name, "it cannot be transient, which would delete it when it stops"));
    }
    Ok(())
}

fn refusal(name: &Name, what: &str) -> Rejected {
    let message = format!(
        "VM {name} is protected from deletion, so {what}; `dunlin vm set {name} --no-protect` lifts the protection"
    );
    Rejected::new(ErrorCode::WrongState, message)
}
