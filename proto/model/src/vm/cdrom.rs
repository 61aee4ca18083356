//! CD-ROM drives and their media.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DiskBus, FileRef, MachineType};
use crate::{Invalid, Name};

/// A CD-ROM drive. Its medium can be changed while the VM runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = super::fields::annotate::<Self>)]
pub struct Cdrom {
    /// Name of the drive, different from the names of all disks.
    pub name: Name,
    /// The medium, a raw image or file; none if the drive is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub medium: Option<FileRef>,
    /// Its place in the boot order; lower numbers go first. None: after those that have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_order: Option<u32>,
}

impl Cdrom {
    pub(super) fn validate(&self, machine: MachineType) -> Result<(), Invalid> {
        if Self::bus(machine).is_none() {
            let problem = format!("machine {} cannot have CD-ROM drives", machine.as_str());
            return Err(Invalid::new("", problem, "q35 or pc"));
        }
        self.medium.iter().try_for_each(|medium| medium.validate().map_err(|e| e.under("medium")))
    }

    /// The bus of CD-ROM drives on that machine type. None: it has no such drives.
    #[must_use]
    pub const fn bus(machine: MachineType) -> Option<DiskBus> {
        match machine {
            MachineType::Q35 => Some(DiskBus::Sata),
            MachineType::Pc => Some(DiskBus::Ide),
            MachineType::Virt | MachineType::Pseries => Some(DiskBus::Scsi),
            MachineType::Microvm => None,
        }
    }
}
