//! The UEFI variables with which a VM starts for the first time.
//!
//! A disk that was installed elsewhere, as that of an import or a clone, may have its boot loader where firmware without a boot entry does
//! not look. Debian installs it that way.

use std::io;
use std::path::Path;

use dunlin_appliance::uefi::{Variables, default_loader, find_loader};
use dunlin_model::hex;
use dunlin_model::vm::{Boot, DiskSource, Uefi};

use super::{DiskFile, firmware_changes, secure_boot_keys};
use crate::hypervisor::{Launch, LaunchDisk, LaunchMode};

/// Most disks that are searched. Each takes a process, and the boot disk is nearly always the first.
const DISKS_MAX: usize = 4;
/// The part of an Arm board's flash that has the variables and their journal, bytes.
const ARM_VOLUME_BYTES: usize = 768 << 10;
/// How it begins: the headers of a firmware volume and of a variable store.
const ARM_HEADERS: &str = concat!(
    "00000000000000000000000000000000", // reserved
    "8d2bf1ff96768b4ca9852747075b4f50", // GUID of non-volatile data
    "00000c00000000005f465648360e0000", // length, "_FVH", attributes
    "4800f8f800000002",                 // header length, checksum, revision
    "00010000000004000000000000000000", // 256 blocks of 256 KiB
    "782cf3aa7b949a43a1802e144ec37792", // GUID of authenticated variables
    "b8ff03005afe000000000000",         // length, formatted, healthy
);

/// The content of the file of variables. `folder` is for a socket.
pub(super) fn of(launch: &Launch, uefi: &Uefi, template: &Path, folder: &Path) -> io::Result<Vec<u8>> {
    let is_reset = launch.spec.uefi_reset.is_some();
    let mut variables =
        if is_reset { Variables::default() } else { Variables::from_spec(&uefi.initial_variables) };
    let boots_from_disk = launch.mode == LaunchMode::Boot && !matches!(launch.spec.boot, Boot::Kernel { .. });
    if boots_from_disk
        && !variables.has_boot_order()
        && let Some(loader) =
            loader(launch, folder).filter(|loader| loader != default_loader(launch.spec.arch()))
    {
        variables.boot_from(&loader);
    }
    variables.note_settings(firmware_changes::settings_of(&launch.spec));
    let mut template = secure_boot_keys::completed(template)?;
    if !launch.spec.arch().is_x86() {
        format_if_blank(&mut template);
    }
    let file = variables.added_to(&template).or(uefi.initial_variables.is_empty().then_some(template));
    file.ok_or_else(|| io::Error::other("spec.uefi.initial_variables do not fit this host's firmware"))
}

/// Debian's template for Arm is all zeros, and has no store to add variables to. This writes the empty one that the firmware would write
/// at its first boot. Firmware with another layout finds it invalid, and writes its own.
fn format_if_blank(flash: &mut [u8]) {
    let headers = hex::decode(ARM_HEADERS).expect("hex digits");
    if let Some(volume) = flash.get_mut(..ARM_VOLUME_BYTES).filter(|volume| volume.starts_with(&[0; 128])) {
        volume.fill(0xff);
        volume[..headers.len()].copy_from_slice(&headers);
    }
}

/// Disks that a spec names by a path or URL are not searched: only the confined QEMU opens those.
fn loader(launch: &Launch, folder: &Path) -> Option<String> {
    // An empty disk may have data by now, as that of a clone has.
    let has_data = |disk: &&LaunchDisk| {
        launch.spec.disks.iter().any(|own| own.name == disk.name && !matches!(own.source, DiskSource::Url(_)))
    };
    let disks = launch.disks.iter().filter(|disk| !disk.is_external);
    disks.filter(has_data).take(DISKS_MAX).find_map(|disk| {
        let file = DiskFile { network: disk.network.clone(), ..DiskFile::new(std::path::absolute(&disk.path).ok()?, disk.format) };
        let warn = |error: &io::Error| tracing::warn!(disk = %disk.path.display(), %error, "could not look for a boot loader");
        let mut served = file.serve(false, folder).inspect_err(warn).ok()?;
        find_loader(launch.spec.arch(), disk.sector_bytes.unwrap_or(512), |offset, bytes| {
            let length = u32::try_from(bytes).ok().filter(|_| offset + bytes as u64 <= served.size_bytes())?;
            Some(served.read(offset, length).ok()?.unwrap_or_else(|| vec![0; bytes]))
        })
    })
}
