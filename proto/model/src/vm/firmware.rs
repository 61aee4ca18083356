//! UEFI firmware and TPMs, which store data of their own.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::device::validate_path;
use super::{Boot, Disk, DiskBus, MachineType, Vm, VmSpec};
use crate::invalid::{in_range, shortened};
use crate::{Invalid, Name, hex};

/// Most that the initial variables take in a spec, bytes. Microsoft's keys with their revocations take half of it.
pub const INITIAL_VARIABLES_BYTES_MAX: usize = 128 << 10;
/// Length of the attributes and the time stamp before the data of a variable, bytes.
pub const VARIABLE_PREFIX_BYTES: usize = 20;
/// Longest key of a variable, bytes. Those in use have less than half of it.
const KEY_BYTES_MAX: usize = 160;

/// Label of a VM whose domain was undefined, and that stays for its UEFI variables and its TPM. Its value is the uid of the VM, so it
/// means nothing on a copy.
pub const UNDEFINED_LABEL: &str = "dunlin.dev/undefined";

/// The first disk of a VM. UEFI variables and TPM data belong to it: they have its boot entries, and the keys that it is encrypted with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BootDisk {
    /// Name of the volume, or else of the disk.
    pub name: Name,
    /// It was made for the VM, unlike a volume, a file at a path or a disk on the network.
    pub is_own: bool,
    /// Its storage pool, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Name>,
}

impl BootDisk {
    /// The first of these disks.
    #[must_use]
    pub fn of(disks: &[Disk]) -> Option<Self> {
        let disk = disks.first()?;
        let name = disk.volume().unwrap_or(&disk.name).clone();
        Some(Self { name, is_own: disk.is_own(), pool: disk.pool.clone() })
    }
}

/// UEFI firmware instead of a BIOS. It stores variables, such as the boot order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Uefi {
    /// File with the variables, under a path that every host can reach; created if it does not exist. Empty: the
    /// variables are stored on the VM's host, and copied to its storage pools.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vars: String,
    /// The firmware starts only programs that are signed with Microsoft's keys, or with keys that the guest has enrolled. Only on q35.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub secure_boot: bool,
    /// Variables that the VM and its clones begin with, such as the boot entries of an imported VM; at most 128 KiB. A key is `NAME-GUID`,
    /// as in efivarfs. A value is in hex: 4 bytes of attributes, 16 of time stamp, and the data. Ignored once the VM has variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub initial_variables: BTreeMap<String, String>,
}

/// The name and the vendor in the key of a variable.
#[must_use]
pub fn split_variable_key(key: &str) -> Option<(&str, uuid::Uuid)> {
    let (name, vendor) = key.split_at_checked(key.len().checked_sub(uuid::fmt::Hyphenated::LENGTH)?)?;
    let is_valid = |name: &&str| !name.is_empty() && !name.contains('\0') && key.len() <= KEY_BYTES_MAX;
    Some((name.strip_suffix('-').filter(is_valid)?, vendor.parse().ok()?))
}

impl Uefi {
    pub(crate) fn validate_initial_variables(&self) -> Result<(), Invalid> {
        let field = "spec.uefi.initial_variables";
        let bytes: usize = self.initial_variables.iter().map(|(key, value)| key.len() + value.len()).sum();
        in_range(&format!("{field} (bytes)"), bytes as u64, 0..=INITIAL_VARIABLES_BYTES_MAX as u64)?;
        for (key, value) in &self.initial_variables {
            let has_data = hex::decode(value).is_some_and(|bytes| bytes.len() > VARIABLE_PREFIX_BYTES);
            if !has_data || split_variable_key(key).is_none() {
                let problem = format!("{:?} is not a valid variable", shortened(key, KEY_BYTES_MAX));
                return Err(Invalid::new(
                    field,
                    problem,
                    "NAME-GUID, with attributes, time stamp and data in lower-case hex",
                ));
            }
        }
        Ok(())
    }
}

impl Vm {
    /// Does it have the [`UNDEFINED_LABEL`]?
    #[must_use]
    pub fn is_undefined(&self) -> bool {
        self.metadata.labels.get(UNDEFINED_LABEL).is_some_and(|uid| *uid == self.metadata.uid.to_string())
    }
}

impl VmSpec {
    /// Does the VM have anything that only its host can reach: a disk, UEFI variables, or TPM data?
    #[must_use]
    pub fn has_local_state(&self) -> bool {
        self.has_local_disks() || self.has_local_firmware()
    }

    /// Do UEFI firmware or a TPM store data on the VM's host?
    #[must_use]
    pub fn has_local_firmware(&self) -> bool {
        self.tpm || self.uefi.as_ref().is_some_and(|uefi| uefi.vars.is_empty())
    }

    /// Path of the file for UEFI variables. Empty if the spec names none.
    #[must_use]
    pub fn uefi_vars(&self) -> &str {
        self.uefi.as_ref().map_or("", |uefi| uefi.vars.as_str())
    }

    /// Does the firmware check signatures?
    #[must_use]
    pub fn has_secure_boot(&self) -> bool {
        self.uefi.as_ref().is_some_and(|uefi| uefi.secure_boot)
    }

    /// Is the first disk on a controller for which the firmware has no driver? Distributions build OVMF without pvscsi and mptsas.
    #[must_use]
    pub fn hides_boot_disk(&self) -> bool {
        let is_hidden =
            self.disks.first().is_some_and(|disk| matches!(disk.bus, DiskBus::Pvscsi | DiskBus::Mptsas));
        is_hidden && self.uefi.is_some() && !matches!(self.boot, Boot::Kernel { .. })
    }

    pub(super) fn validate_firmware(&self) -> Result<(), Invalid> {
        let Some(uefi) = &self.uefi else {
            return match (self.tpm, self.machine) {
                (true, MachineType::Microvm) => {
                    Err(Invalid::new("spec.tpm", "microvm cannot have a TPM", "q35 or pc"))
                }
                _ => Ok(()),
            };
        };
        if self.machine == MachineType::Microvm {
            return Err(Invalid::new("spec.uefi", "microvm has no UEFI firmware", "machine q35 or pc"));
        }
        if uefi.secure_boot && self.machine != MachineType::Q35 {
            let problem = "machine pc cannot protect the keys from the guest";
            return Err(Invalid::new("spec.uefi.secure_boot", problem, "false, or machine q35"));
        }
        uefi.validate_initial_variables()?;
        if uefi.vars.is_empty() { Ok(()) } else { validate_path("spec.uefi.vars", &uefi.vars) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;

    /// UEFI firmware cannot boot from VMware's controllers. Further disks can be on them.
    #[test]
    fn the_boot_disk_is_one_that_uefi_sees() {
        use crate::vm::{Disk, DiskSource};
        let refused = |uefi, buses: [DiskBus; 2]| {
            let disk = |(index, bus): (usize, DiskBus)| Disk {
                bus,
                ..Disk::new(bus.disk_name(index), DiskSource::EmptyMib(8))
            };
            let spec =
                VmSpec { uefi, disks: buses.into_iter().enumerate().map(disk).collect(), ..VmSpec::new(64) };
            spec.refuse_excess().map_err(|e| e.field).err().unwrap_or_default()
        };
        assert_eq!(refused(Some(Uefi::default()), [DiskBus::Pvscsi, DiskBus::Scsi]), "spec.disks[0].bus");
        assert_eq!(refused(Some(Uefi::default()), [DiskBus::Scsi, DiskBus::Mptsas]), "");
        assert_eq!(refused(None, [DiskBus::Pvscsi, DiskBus::Mptsas]), "");
    }

    /// Machines with flash memory can have UEFI, `pc` since feature level 3. Data that one host stores ties the VM to it.
    #[test]
    fn firmware_has_its_board_and_its_place() {
        let uefi = |vars: &str| Some(Uefi { vars: vars.to_owned(), ..Uefi::default() });
        let check = |spec: VmSpec, local: bool, refused: &str| {
            assert_eq!(spec.has_local_state(), local, "{spec:?}");
            let problem = spec.validate().map_err(|e| e.field).err().unwrap_or_default();
            assert_eq!(problem, refused, "{spec:?}");
        };
        let plain = VmSpec::new(256);
        check(plain.clone(), false, "");
        check(VmSpec { uefi: uefi(""), ..plain.clone() }, true, "");
        check(VmSpec { uefi: uefi("/shared/web.vars"), ..plain.clone() }, false, "");
        check(VmSpec { uefi: uefi("web.vars"), ..plain.clone() }, false, "spec.uefi.vars");
        check(VmSpec { tpm: true, ..plain.clone() }, true, "");
        let on = |machine| VmSpec { uefi: uefi(""), machine, ..plain.clone() };
        check(on(MachineType::Microvm), true, "spec.uefi");
        check(on(MachineType::Pc), true, "");
        assert_eq!(
            [on(MachineType::Q35).level(), on(MachineType::Pc).level()],
            [Level::MACHINE, Level::MORE_MACHINE]
        );
    }
}
