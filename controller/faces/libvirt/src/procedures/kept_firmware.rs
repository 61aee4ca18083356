//! `undefine --keep-nvram` and `--keep-tpm`.
//!
//! UEFI variables and TPM data belong to a VM, with its rights, and follow it over hosts and pools. So the VM stays, with a label that
//! hides it from clients once it is off. The next domain of that name takes it over, as it would take over libvirt's file.

use dunlin_model::vm::firmware::UNDEFINED_LABEL;
use dunlin_model::vm::{Boot, Power, Vm, VmPhase, VmSpec};
use dunlin_model::{Kind, VmId};
use dunlin_service::calls::writes::{Ask, Deletion};
use dunlin_service::mint;
use uuid::Uuid;

use super::{lifecycle, snapshots};
use crate::error::{Error, Result};
use crate::session::{SHORT_WAIT, Session};
use crate::state;

pub(super) async fn undefine(session: &Session, vm: &Vm) -> Result<()> {
    let uid = vm.metadata.uid;
    // Rights and protection are those of a deletion.
    session.dry_run(Ask::Delete(Deletion::of(Kind::Vm, uid.to_string()))).await?;
    if !state::is_active(vm) && state::saved_as(vm).is_none() {
        return release(session, vm).await;
    }
    session
        .update(uid, &|vm| {
            mark(vm);
            Ok(())
        })
        .await
}

fn mark(vm: &mut Vm) {
    vm.metadata.labels.insert(UNDEFINED_LABEL.to_owned(), vm.metadata.uid.to_string());
    (vm.spec.autostart, vm.spec.next) = (false, None);
}

/// Frees everything of a VM that is off which another domain may want: volumes, images, addresses and its UUID.
pub(super) async fn release(session: &Session, vm: &Vm) -> Result<()> {
    let uid = vm.metadata.uid;
    if state::has_managed_save(vm) {
        lifecycle::set_power(session, uid, Power::Stopped).await?;
        session.until_vm(uid, SHORT_WAIT, &|vm| vm.status.phase != VmPhase::Saved).await?;
    }
    let all: Vec<Uuid> = session.view()?.snapshots(vm).map(|snapshot| snapshot.metadata.uid.0).collect();
    for snapshot in all {
        snapshots::remove(session, snapshot).await?;
    }
    let strip = |vm: &mut Vm| {
        vm.metadata.labels.clear();
        mark(vm);
        let spec = &mut *vm.spec;
        (spec.disks, spec.cdroms, spec.floppy, spec.nics, spec.devices, spec.ha) = Default::default();
        (spec.boot, spec.power) = (Boot::Disk, Power::Stopped);
        Ok(())
    };
    session.update(uid, &strip).await?;
    set_uuid(session, uid, mint::random_uuid()).await
}

/// Prepares the VM for a new domain. That must not end up in another project than its client has chosen.
pub(super) async fn take_over(session: &Session, vm: &mut Vm, new: &VmSpec) -> Result<()> {
    let (name, project) = (&vm.metadata.name, &vm.spec.project);
    if *project != new.project {
        return Err(Error::failed(format_args!(
            "project {project} keeps the UEFI variables or TPM of a domain '{name}': select a project with ?project= in the URI"
        )));
    }
    let uuid = new.uuid.unwrap_or_else(mint::random_uuid);
    vm.spec.uuid = Some(uuid);
    set_uuid(session, vm.metadata.uid, uuid).await
}

async fn set_uuid(session: &Session, vm: VmId, uuid: Uuid) -> Result<()> {
    session
        .update(vm, &|vm| {
            vm.spec.uuid = Some(uuid);
            Ok(())
        })
        .await
}
