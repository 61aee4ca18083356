//! Gives a VM of Proxmox VE the UEFI variables that it had.

use dunlin_appliance::{Loss, Plan, Remark, uefi};
use dunlin_drivers::import::{self, Package, Workspace};
use dunlin_model::Level;

use crate::verbs::Session;

/// `from_backup` is the EFI disk, if it came with the other disks. Most guests boot without it, so a failure is only a remark.
pub(super) async fn take_variables(
    session: &Session,
    package: &Package,
    plan: &mut Plan,
    from_backup: Option<Vec<u8>>,
) -> Option<Remark> {
    let (data, settings) = plan.efi_disk.as_ref().zip(plan.spec.uefi.as_mut())?;
    let left_out = |message| Some(Remark { loss: Loss::Part, subject: "efidisk0".to_owned(), message });
    if let Err(fault) = session.fleet.refuse_newer(Level::INITIAL_VARIABLES).await {
        return left_out(fault.message);
    }
    let workspace = Workspace { folder: &std::env::temp_dir(), on_step: &mut |_| () };
    match import::efi_disk(package, data, workspace).await {
        Ok(volume) => uefi::take_variables(settings, &volume.or(from_backup).unwrap_or_default()),
        Err(error) => left_out(error.to_string()),
    }
}
