//! The texts by which a guest identifies its machine and its disks.

use super::VmSpec;
use crate::Invalid;

/// The texts of SMBIOS's system information, by the names that QEMU, libvirt and Proxmox VE share.
pub const SMBIOS_KEYS: [&str; 6] = ["manufacturer", "product", "version", "serial", "sku", "family"];
/// Longest such text, bytes: enough for the URL of a data source for cloud-init.
const SMBIOS_BYTES_MAX: usize = 512;
/// Longest serial number that QEMU's SCSI disks take.
const SERIAL_BYTES_MAX: usize = 36;

/// Can a disk have this serial number? The characters are those that libvirt allows.
#[must_use]
pub fn is_serial(text: &str) -> bool {
    text.len() <= SERIAL_BYTES_MAX && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.+- ".contains(c))
}

/// Can a VM have this entry in `smbios`?
#[must_use]
pub fn is_smbios(key: &str, text: &str) -> bool {
    SMBIOS_KEYS.contains(&key)
        && (1..=SMBIOS_BYTES_MAX).contains(&text.len())
        && !text.contains(char::is_control)
}

impl VmSpec {
    pub(super) fn validate_serials(&self) -> Result<(), Invalid> {
        if let Some(index) = self.disks.iter().position(|disk| !is_serial(&disk.serial)) {
            let allowed = format!("up to {SERIAL_BYTES_MAX} letters, digits, spaces and _.+-");
            return Err(Invalid::new(
                format!("spec.disks[{index}].serial"),
                "is not a serial number",
                allowed,
            ));
        }
        let Some((key, _)) = self.smbios.iter().find(|(key, text)| !is_smbios(key, text)) else {
            return Ok(());
        };
        let allowed =
            format!("{}; each with one line of 1 to {SMBIOS_BYTES_MAX} bytes", SMBIOS_KEYS.join(", "));
        Err(Invalid::new("spec.smbios", format!("{key:?} is unknown, or its text is invalid"), allowed))
    }
}
