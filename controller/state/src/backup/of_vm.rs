//! The backups of one VM. A cluster has far more backups than anything else, so they are never scanned for these.

use dunlin_model::backup::{Backup, BackupStatus};
use dunlin_model::{Timestamp, VmId};

use crate::{Lookup, State};

/// Most backups of a VM that are compared to find an equal spec.
const COMPARED_MAX: usize = 32;

impl State {
    /// The backups of a VM in all pools, newest first.
    pub fn backups_of(&self, vm: VmId) -> impl Iterator<Item = &Backup> {
        self.lookup_range(Lookup::Created(vm, Timestamp(0)), Lookup::Created(vm, Timestamp(u64::MAX))).rev()
    }

    /// Has a backup share its spec with the VM or another backup that has an equal one. It is its largest part, and rarely changes.
    pub(crate) fn share_spec(&self, status: &mut BackupStatus) {
        let Some((vm, spec)) = status.vm.zip(status.vm_spec.as_mut()) else { return };
        let stored =
            self.backups_of(vm).take(COMPARED_MAX).filter_map(|backup| backup.status.vm_spec.as_ref());
        let mut known = self.vm(vm).map(|vm| &vm.spec).into_iter().chain(stored);
        if let Some(equal) = known.find(|other| *other == spec) {
            spec.clone_from(equal);
        }
    }
}
