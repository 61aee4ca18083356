//! The order in which the firmware tries disks, CD-ROM drives and NICs. Each device carries its place, which so goes when it is removed.

use super::addresses::{disk_key, nic_key};
use super::{Boot, VmSpec};
use crate::Invalid;

impl VmSpec {
    /// The devices that have a place in the boot order, by the keys of their addresses. The firmware tries them before all others.
    #[must_use]
    pub fn boot_order(&self) -> Vec<String> {
        let disks = self.disks.iter().filter_map(|disk| Some((disk.boot_order?, disk_key(&disk.name))));
        let drives = self.cdroms.iter().filter_map(|drive| Some((drive.boot_order?, disk_key(&drive.name))));
        let nics =
            self.nics.iter().enumerate().filter_map(|(index, nic)| Some((nic.boot_order?, nic_key(index))));
        let mut all: Vec<_> = disks.chain(drives).chain(nics).collect();
        all.sort_by_key(|(place, _)| *place);
        all.into_iter().map(|(_, key)| key).collect()
    }

    /// The same without what is requested for one start only. Old data must never meet such a request.
    #[must_use]
    pub fn without_boot_requests(self) -> Self {
        Self { boot_once: None, uefi_reset: None, tpm_reset: None, enrol_keys: false, ..self }
    }

    /// Is anything requested for one start only?
    #[must_use]
    pub const fn has_boot_requests(&self) -> bool {
        self.boot_once.is_some() || self.uefi_reset.is_some() || self.tpm_reset.is_some() || self.enrol_keys
    }

    pub(super) fn validate_boot_once(&self) -> Result<(), Invalid> {
        let Some(name) = &self.boot_once else { return Ok(()) };
        if matches!(self.boot, Boot::Kernel { .. }) {
            return Err(Invalid::new("spec.boot_once", "the VM boots a kernel", "none"));
        }
        if self.cdroms.iter().any(|drive| drive.name == *name) {
            return Ok(());
        }
        let allowed: Vec<&str> =
            self.cdroms.iter().map(|drive| drive.name.as_str()).chain(["none"]).collect();
        Err(Invalid::new("spec.boot_once", format!("the VM has no CD-ROM drive {name}"), allowed.join(", ")))
    }

    /// Replaces that order. Keys of devices that the VM does not have are skipped.
    pub fn set_boot_order(&mut self, keys: &[String]) {
        let place = |key: String| (1..).zip(keys).find(|(_, one)| **one == key).map(|(place, _)| place);
        self.disks.iter_mut().for_each(|disk| disk.boot_order = place(disk_key(&disk.name)));
        self.cdroms.iter_mut().for_each(|drive| drive.boot_order = place(disk_key(&drive.name)));
        self.nics.iter_mut().enumerate().for_each(|(index, nic)| nic.boot_order = place(nic_key(index)));
    }
}
