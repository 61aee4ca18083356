//! Limits the speed at which the disks of a VM are filled from its backup.

use dunlin_model::task::{TaskPhase, TaskSpec};
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Kind, Name, TaskId, VmId, bandwidth};

use crate::draft::Draft;
use crate::{Rejected, act, task};

/// Changes the speed. The task has ended at once.
pub(crate) fn set(
    draft: &mut Draft,
    (uid, name): (TaskId, &Name),
    spec: &TaskSpec,
    bandwidth_mib_s: u64,
) -> Result<(), Rejected> {
    act::refuse_kind(spec, Kind::Vm)?;
    bandwidth::validate("bandwidth_mib_s", bandwidth_mib_s)?;
    let mut vm = draft.take::<Vm>(VmId(spec.uid))?;
    if vm.status.fills.is_empty() {
        return Err(Rejected::new(
            ErrorCode::WrongState,
            format!("no disk of VM {} is being copied from a backup", vm.metadata.name),
        ));
    }
    vm.status.fills.values_mut().for_each(|fill| fill.bandwidth_mib_s = bandwidth_mib_s);
    task::begin(draft, uid, name, TaskSpec { name: vm.metadata.name.clone(), ..spec.clone() }, None)?;
    draft.put(vm);
    act::progress(draft, uid, TaskPhase::Succeeded, 100, "the limit is set", None)?;
    draft.answer(Kind::Task, uid.0);
    Ok(())
}
