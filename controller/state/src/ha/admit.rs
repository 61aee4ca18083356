//! Keeps the disks of a highly available VM on shared storage. [`crate::admission`] has the rules for its spec.

use dunlin_model::local_pool::is_local;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::{ErrorCode, VmId};

use crate::command::Write;
use crate::{Rejected, State};

pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let Write::CreateTask { spec: TaskSpec { act: Act::MoveDisk { disk, pool, .. }, uid, .. }, .. } = write
    else {
        return Ok(());
    };
    let vm = state.vm(VmId(*uid)).filter(|vm| vm.spec.ha.is_some() && pool.as_ref().is_none_or(is_local));
    let Some(name) = vm.map(|vm| &vm.metadata.name) else { return Ok(()) };
    let message = format!(
        "VM {name} is highly available, so disk {disk} has to stay on shared storage; see `dunlin vm set --no-ha`"
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}
