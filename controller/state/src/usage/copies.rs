//! The space that backups, snapshots and saved memory take. It counts for quotas, but is not promised of a storage pool: it does not grow.

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::local_pool::local_pool;
use dunlin_model::project::Used;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::Task;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::workflow::name_suffix;
use dunlin_model::{Name, Object, VmId};

use crate::tracked::{Tracked, Undo};
use crate::{Lookup, State};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Copies {
    by_project: Tracked<Name, Used>,
    /// What the snapshots and the saved memory of each VM were last counted as, and for which project.
    by_vm: Tracked<VmId, (Name, Used)>,
}

impl Copies {
    pub(crate) fn tracked(&mut self) -> [&mut dyn Undo; 2] {
        [&mut self.by_project, &mut self.by_vm]
    }

    /// Counts all objects.
    pub(crate) fn of(state: &State) -> Self {
        let mut copies = Self::default();
        state.backups().for_each(|backup| copies.change(of_backup(backup).as_ref(), Used::plus));
        state.vms().for_each(|vm| copies.set_vm(vm.metadata.uid, of_vm(state, vm)));
        copies
    }

    pub(super) fn of_project(&self, project: &Name) -> Option<&Used> {
        self.by_project.get(project)
    }

    pub(crate) fn of_vm(&self, vm: VmId) -> Option<&Used> {
        self.by_vm.get(&vm).map(|(_, used)| used)
    }

    fn change(&mut self, share: Option<&(Name, Used)>, operation: fn(Used, &Used) -> Used) {
        let Some((project, used)) = share else { return };
        match operation(self.of_project(project).cloned().unwrap_or_default(), used) {
            Used { storage_mib: 0, .. } => drop(self.by_project.remove(project)),
            sum => self.by_project.insert(project.clone(), sum),
        }
    }

    fn set_vm(&mut self, vm: VmId, share: Option<(Name, Used)>) {
        if self.by_vm.get(&vm) == share.as_ref() {
            return;
        }
        let before = self.by_vm.get(&vm).cloned();
        self.change(before.as_ref(), Used::minus);
        self.change(share.as_ref(), Used::plus);
        match share {
            Some(share) => self.by_vm.insert(vm, share),
            None => drop(self.by_vm.remove(&vm)),
        }
    }
}

/// Updates the counts after a change of an object, which is already stored and indexed.
pub(crate) fn follow(state: &mut State, old: Option<&Object>, new: Option<&Object>) {
    if let Some(Object::Backup(backup)) = old {
        state.copies.change(of_backup(backup).as_ref(), Used::minus);
    }
    if let Some(Object::Backup(backup)) = new {
        state.copies.change(of_backup(backup).as_ref(), Used::plus);
    }
    let vm = match new.or(old) {
        Some(Object::Vm(vm))
            if vm.status.saved.is_some() || state.copies.of_vm(vm.metadata.uid).is_some() =>
        {
            vm.metadata.uid
        }
        Some(Object::Snapshot(snapshot)) => snapshot.spec.vm,
        Some(Object::Task(task)) if task.spec.act.is_workflow() => VmId(task.spec.uid),
        _ => return,
    };
    let share = state.vm(vm).and_then(|vm| of_vm(state, vm));
    state.copies.set_vm(vm, share);
}

/// So many bytes in a storage pool, or else on a host.
pub(crate) fn in_pool(pool: Option<&Name>, bytes: u64) -> Used {
    let storage_mib = bytes.div_ceil(1 << 20);
    let pools_mib = (bytes > 0).then(|| (pool.cloned().unwrap_or_else(local_pool), storage_mib));
    Used { storage_mib, pools_mib: pools_mib.into_iter().collect(), ..Used::default() }
}

/// Memory of a VM that is written beside its disks.
pub(crate) fn memory(spec: &VmSpec, bytes: u64) -> Used {
    in_pool(own_disks(spec).find_map(|disk| disk.pool.as_ref()), bytes)
}

fn own_disks(spec: &VmSpec) -> impl Iterator<Item = &Disk> {
    spec.disks.iter().filter(|disk| !disk.read_only && !disk.shareable)
}

/// A backup on request counts with all its data. What it has added would not do: that stays when the backup which added it is deleted.
fn of_backup(Backup { spec, status, .. }: &Backup) -> Option<(Name, Used)> {
    let bytes = match status.phase {
        _ if spec.expires => status.stored_bytes,
        BackupPhase::Creating => {
            let sizes_mib = own_disks(status.vm_spec.as_ref()?).filter_map(Disk::asked_mib);
            sizes_mib.fold(1, u64::saturating_add).saturating_mul(1 << 20)
        }
        _ => status.data_bytes,
    };
    Some((status.project.clone().filter(|_| bytes > 0)?, in_pool(Some(&spec.pool), bytes)))
}

fn of_vm(state: &State, vm: &Vm) -> Option<(Name, Used)> {
    let saved = memory(&vm.spec, vm.status.saved.as_ref().map_or(0, |saved| saved.size_bytes));
    let snapshots = state.snapshots_of(vm.metadata.uid).filter(|snapshot| !is_temporary(state, snapshot));
    let used = snapshots.filter_map(of_snapshot).fold(saved, |sum, more| sum.plus(&more));
    (used.storage_mib > 0).then(|| (vm.spec.project.clone(), used))
}

/// Is it on its way out, or there only until a backup, clone or export has been made?
fn is_temporary(state: &State, snapshot: &Snapshot) -> bool {
    let is_its = |task: &Task| {
        task.spec.act.is_workflow()
            && !task.status.phase.is_terminal()
            && snapshot.called().as_str().ends_with(&name_suffix(task.metadata.uid))
    };
    snapshot.status.phase == SnapshotPhase::Deleting
        || snapshot.status.backup.is_some()
        || snapshot.spec.copy_before_write
        || state.lookup(Lookup::About(snapshot.spec.vm.0)).any(is_its)
}

/// Hosts report one size for all disks, which is divided evenly among them.
fn of_snapshot(snapshot: &Snapshot) -> Option<Used> {
    let (spec, size) = (snapshot.status.vm_spec.as_ref()?, snapshot.status.size);
    let disk_bytes = size.disk_bytes / own_disks(spec).count().max(1) as u64;
    Some(own_disks(spec).fold(memory(spec, size.memory_bytes), |sum, disk| {
        sum.plus(&in_pool(disk.pool.as_ref(), disk_bytes))
    }))
}
