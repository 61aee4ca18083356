//! Restores of VMs from backups. The service has made the spec; here the VM is created or changed, and told what the restore left out.

use dunlin_model::backup::Backup;
use dunlin_model::event::EventLevel;
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{BackupId, Invalid, Level};

use super::write::{self, Intent};
use crate::admission::Path;
use crate::disks::sizes;
use crate::draft::Draft;
use crate::{NewVm, Rejected, Write, pool, project_identity};

pub(crate) fn restore(
    draft: &mut Draft,
    backup: BackupId,
    notes: &[String],
    fills: &std::collections::BTreeMap<dunlin_model::Name, dunlin_model::vm::fill::Fill>,
    write: &Write,
) -> Result<(), Rejected> {
    let backup = draft.take::<Backup>(backup)?;
    let then = backup.status.vm_spec.as_ref().filter(|_| draft.state.level() >= Level::DEVICE_ADDRESSES);
    let with_addresses = |spec: &VmSpec| {
        let mut spec = spec.clone();
        then.into_iter().for_each(|then| spec.keep_addresses_of_backup(then));
        spec
    };
    let uid = match write {
        Write::CreateVm { uid, name, labels, spec, .. } => {
            // The files of the deleted VM may still be on their way out: `State::awaited_removal` keeps this one from starting until then.
            let is_same_machine = backup.status.vm == Some(*uid);
            if !is_same_machine {
                pool::refuse_discarded(draft.state, *uid)?;
            }
            let new = NewVm {
                uid: *uid,
                own_uid: is_same_machine,
                name: name.clone(),
                labels: labels.clone(),
                spec: with_addresses(spec),
            };
            super::create(draft, Path::Copy, &new, None)?;
            *uid
        }
        Write::UpdateVm { uid, revision, labels, spec } => {
            write::change(draft, *uid, *revision, labels, &with_addresses(spec), Intent::Restore)?;
            *uid
        }
        _ => return Err(Invalid::new("write", "restores no VM", "the creation or a change of one").into()),
    };
    let (mut vm, _) = crate::State::without_boot_requests(&draft.take::<Vm>(uid)?);
    if let Some(from) = backup.status.project.as_ref().filter(|from| **from != vm.spec.project) {
        draft.warn(format!(
            "this copies backup {} from project {from} to {}",
            backup.metadata.name, vm.spec.project
        ));
    }
    if let Some(lost) = backup.status.lost_project.as_ref().filter(|lost| **lost == vm.spec.project) {
        let name = &backup.metadata.name;
        draft.warn(format!(
            "backup {name} is of a lost project, so the VM goes to project {lost} by its name"
        ));
    }
    vm.status.restore_notes = notes.to_vec();
    super::fill::begin(draft, &mut vm, &backup, fills)?;
    vm.note_rollback(draft.now());
    let said: String = notes.iter().flat_map(|note| [". ", note]).collect();
    let level = if notes.is_empty() { EventLevel::Normal } else { EventLevel::Warning };
    draft.event(level, "VmRestored", &vm, format!("from backup {}{said}", backup.metadata.name));
    draft.put(vm);
    project_identity::assign_backups_of(draft, uid);
    Ok(())
}

/// When the feature level is raised: counts disks from backups with their real sizes, and notes the pools in which restores may have left
/// earlier disks. Specs stay as they are, because hosts would take another source for another disk.
pub(crate) fn note_earlier_restores(draft: &mut Draft) {
    let is_restored = |vm: &&Vm| vm.spec.disks.iter().any(|disk| disk.backup().is_some());
    let restored: Vec<Vm> = draft.state.vms().filter(is_restored).cloned().collect();
    for mut vm in restored {
        vm.status.disk_sizes_mib = sizes::after(draft.state, &vm, &vm.spec);
        let renamed = vm.spec.disks.iter().filter(|disk| disk.stem() != disk.name.as_str() && disk.is_own());
        vm.status.left_in.extend(renamed.filter_map(|disk| disk.pool.clone()));
        draft.put(vm);
    }
}
