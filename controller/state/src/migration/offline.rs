//! Migrations of VMs that are off. The hosts copy files as they are, so snapshots and saved memory come along.
//!
//! Nothing writes to these files meanwhile, and the source keeps its own until one commit has given the VM to the destination.

use dunlin_model::capabilities::DriverName;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::migration::{Migration, MigrationCause, MigrationOutcome, MigrationSpec};
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::Act;
use dunlin_model::vm::{SavedState, Vm, VmPhase};
use dunlin_model::{ErrorCode, HostId, Level, Name};

use crate::disks::{firmware, made, volume};
use crate::draft::Draft;
use crate::vm::{snapshot, storage};
use crate::{Rejected, State};

/// Is this a request for an offline migration?
pub(super) fn applies(state: &State, vm: &Vm, spec: &MigrationSpec) -> bool {
    state.level() >= Level::OFFLINE_MIGRATION
        && spec.cause == MigrationCause::User
        && vm.spec.driver == DriverName::Qemu
        && matches!(vm.status.phase, VmPhase::Stopped | VmPhase::Saved | VmPhase::Failed)
}

/// The host that has the files of the VM, if they can leave it now.
pub(super) fn source<'a>(state: &'a State, vm: &Vm, to: Option<&Name>) -> Result<&'a Host, Rejected> {
    let wrong = |why: String| Rejected::new(ErrorCode::WrongState, format!("VM {} {why}", vm.metadata.name));
    snapshot::refuse_unsettled(state, vm)?;
    state.refuse_unconfirmed(vm)?;
    // Local disks that are not made yet have no files, so any host will do. They will be made on the destination.
    let is_other = |host: &Host| host.status.phase == HostPhase::Up && Some(&host.metadata.name) != to;
    let any = || state.able_host(vm.status.last_host, is_other).filter(|_| vm.spec.has_local_disks());
    let Some(from) = hosts_with_files(state, vm).next().or_else(any) else {
        return Err(wrong(format!(
            "is {}, and on no host: it starts on any one that has its storage",
            vm.status.phase
        )));
    };
    let host =
        state.host(from).ok_or_else(|| wrong("had its files on a host that was removed".to_owned()))?;
    firmware::refuse_without(vm, from, &host.metadata.name)?;
    match obstacle(state, vm, from) {
        Some(why) => Err(wrong(format!("cannot be migrated: {why}"))),
        None => Ok(host),
    }
}

fn hosts_with_files<'a>(state: &'a State, vm: &'a Vm) -> impl Iterator<Item = HostId> {
    let saved = vm.status.saved.iter().map(|saved| saved.host);
    let kept = vm.status.kept_disks.values().map(|disk| disk.host);
    let snapshots = state.snapshots_of(vm.metadata.uid).filter_map(|one| one.status.host);
    vm.status.volumes_on.into_iter().chain(vm.status.copies_on()).chain(saved).chain(kept).chain(snapshots)
}

fn obstacle(state: &State, vm: &Vm, from: HostId) -> Option<String> {
    let snapshots = || state.snapshots_of(vm.metadata.uid);
    let disks = vm.spec.disks.iter().chain(snapshots().flat_map(volume::then));
    let path = disks.filter(|disk| !disk.is_shared()).find_map(|disk| disk.path());
    if let Some(path) = path.or(Some(vm.spec.uefi_vars()).filter(|vars| !vars.is_empty())) {
        return Some(format!("it names the file {path}, which migrates only while the VM runs"));
    }
    if vm.status.copies_on().is_some() {
        return Some(
            "it is a clone whose data was copied for its first start on that host; start it once".to_owned(),
        );
    }
    if vm.status.adoption.is_some() {
        return Some("it was adopted, and migrates only while it runs".to_owned());
    }
    if hosts_with_files(state, vm).any(|host| host != from) {
        return Some(
            "it has a snapshot or a detached disk on another host than its disks; delete that first"
                .to_owned(),
        );
    }
    let mut unfinished = snapshots().filter(|one| one.status.phase != SnapshotPhase::Deleting);
    if let Some(backup) = unfinished.find_map(|one| one.status.backup.as_ref()) {
        return Some(format!("it is being backed up ({backup})"));
    }
    let mut tasks = state.active_tasks().filter(|task| task.spec.uid == vm.metadata.uid.0);
    let task =
        tasks.find(|task| task.spec.act.is_workflow() || matches!(task.spec.act, Act::DiscardDisk { .. }));
    task.map(|task| format!("task {} uses its disks", task.metadata.name))
        .or_else(|| volume::why_one_stays(state, vm))
        .or_else(|| State::why_filling(vm))
}

/// Gives everything that the source had of the VM to the destination.
pub(super) fn hand_over(
    draft: &mut Draft,
    migration: &mut Migration,
    vm: &mut Vm,
    saved: Option<&SavedState>,
) {
    let status = &mut migration.status;
    let Some(to) = status.to else { return };
    made::begin(draft.state, vm);
    vm.status.incarnation = status.incarnation;
    vm.status.last_host = Some(to);
    vm.status.volumes_on = (vm.status.volumes_on.is_some() || vm.spec.has_local_disks()).then_some(to);
    // It may have been powered off meanwhile.
    vm.status.saved =
        vm.status.saved.take().map(|had| saved.cloned().unwrap_or(SavedState { host: to, ..had }));
    vm.status.kept_disks.values_mut().for_each(|disk| disk.host = to);
    storage::carry_volumes(draft, vm);
    let snapshots = draft.state.snapshots_of(vm.metadata.uid).filter(|one| one.status.host.is_some());
    for mut snapshot in snapshots.cloned().collect::<Vec<Snapshot>>() {
        (snapshot.status.host, snapshot.status.host_name) = (Some(to), status.to_name.clone());
        draft.put(snapshot);
    }
    status.outcome = Some(MigrationOutcome::Moved);
    vm.status.migration = None;
}
