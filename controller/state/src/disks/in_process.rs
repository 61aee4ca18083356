//! What backups need of a VM's process: the disks that it has, and the old data of those that keep no snapshots.

use dunlin_model::backup::BackupPhase;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{Level, Name};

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

/// Why a request about a disk with a pending change is refused, to follow the name of the VM.
pub(crate) fn not_in_process(vm: &Vm, field: &str) -> String {
    let remedy = if vm.status.needs_restart.iter().any(|other| other == field) {
        "restart it first"
    } else {
        "wait, or restart it"
    };
    format!("does not run with the new {field} yet; {remedy}")
}

/// The VM with the disks that its guest has, which differ from those in its spec while a change is pending. Also returns the disks of
/// the spec that the guest does not have yet.
pub(crate) fn as_it_runs(state: &State, mut vm: Vm) -> (Vm, Vec<Name>) {
    let is_pending = vm.status.pending.iter().any(|field| field.starts_with("disks["));
    let built = vm.status.built.as_ref().filter(|_| is_pending && state.level() >= Level::BACKUP_SCHEDULES);
    let Some(built) = built else { return (vm, Vec::new()) };
    let place = |disk: &Disk| vm.spec.disks.iter().position(|asked| asked.name == disk.name);
    // A disk that is being unplugged may be gone before it is read.
    let stays = |disk: &&Disk| place(disk).is_some() || vm.status.waits_for_restart();
    let mut disks: Vec<Disk> = built.disks.iter().filter(stays).cloned().collect();
    disks.sort_by_key(|disk| place(disk).unwrap_or(usize::MAX));
    let asked = vm.spec.disks.iter().map(|disk| &disk.name);
    let unattached = asked.filter(|name| disks.iter().all(|disk| disk.name != **name)).cloned().collect();
    vm.spec.disks = disks;
    vm.status.pending.retain(|field| !field.starts_with("disks["));
    (vm, unattached)
}
