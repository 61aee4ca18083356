//! Backups that read the disks of a VM through its process, and so fail if that ends.

use dunlin_model::Name;
use dunlin_model::backup::BackupPhase;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::Vm;

use crate::State;

impl State {
    /// The backup that is being made of a running VM with disks that keep no snapshots. Only its process has their old data.
    #[must_use]
    pub fn backup_in_process(&self, vm: &Vm) -> Option<&Name> {
        let needs_process =
            |snapshot: &&Snapshot| snapshot.status.vm_spec.as_ref().is_some_and(|then| then.needs_asides());
        let snapshots = self.snapshots_of(vm.metadata.uid).filter(needs_process);
        let mut backups =
            snapshots.filter_map(|snapshot| self.backup_named(snapshot.status.backup.as_ref()?));
        let backup = backups.find(|backup| backup.status.phase == BackupPhase::Creating)?;
        (!backup.status.was_off()).then_some(&backup.metadata.name)
    }
}
