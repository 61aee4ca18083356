//! The machine of a VM: accelerator, architecture and board.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::capabilities::{Accel, DriverCapabilities, DriverName};

/// Acceleration of the vCPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccelChoice {
    /// KVM if it works on the host, otherwise TCG.
    #[default]
    Any,
    /// Only KVM.
    Kvm,
    /// Only TCG, the emulation by QEMU.
    Tcg,
}

impl AccelChoice {
    /// Does this choice allow the accelerator?
    #[must_use]
    pub fn allows(self, accel: Accel) -> bool {
        match self {
            Self::Any => true,
            Self::Kvm => accel == Accel::Kvm,
            Self::Tcg => accel == Accel::Tcg,
        }
    }
}

/// CPU architecture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Arch {
    /// 64-bit PC.
    #[default]
    X86_64,
    /// 32-bit PC.
    I686,
}

/// Machine type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineType {
    /// PC with PCI Express.
    #[default]
    Q35,
    /// PC of 1996 (i440FX).
    Pc,
    /// Minimal machine without PCI. Not reliable under TCG.
    Microvm,
}

impl DriverCapabilities {
    /// The release within which a running `microvm` can migrate, as in `7.2`: that board has no versions, and differs between releases of
    /// QEMU. None for other drivers, and if the version is unknown.
    #[must_use]
    pub fn microvm_release(&self) -> Option<&str> {
        let (release, _) = self.version.rsplit_once('.').filter(|_| self.name == DriverName::Qemu)?;
        Some(release)
    }
}

impl MachineType {
    /// QEMU's name of the machine type.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Q35 => "q35",
            Self::Pc => "pc",
            Self::Microvm => "microvm",
        }
    }
}
