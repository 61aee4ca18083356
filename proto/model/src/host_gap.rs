//! Parts that some builds of QEMU and its firmware lack, and the VMs that need them.

use crate::vm::{DiskFormat, VmSpec};

/// A part that a host lacks. Hosts report them by name, so that an unknown one is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The block drivers with which a raw disk is backed up while its guest runs.
    CopyBeforeWrite,
    /// A driver for vmdk that can write.
    WritableVmdk,
    /// Microsoft's certificate authorities of 2023 among the keys for secure boot.
    SecureBoot2023,
    /// The watchdog device.
    Watchdog,
    /// The graphics card.
    Display,
    /// The device that passes USB devices of the host through.
    UsbHost,
    /// The version of the board that all hosts use. Without it a guest gets the newest, which older releases of QEMU do not know.
    FixedBoard,
    /// A swtpm that works, where one is installed.
    Swtpm,
}

impl Gap {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::CopyBeforeWrite,
        Self::WritableVmdk,
        Self::SecureBoot2023,
        Self::Watchdog,
        Self::Display,
        Self::UsbHost,
        Self::FixedBoard,
        Self::Swtpm,
    ];

    /// Its name in reports.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::CopyBeforeWrite => "copy-before-write",
            Self::WritableVmdk => "writable-vmdk",
            Self::SecureBoot2023 => "secure-boot-2023",
            Self::Watchdog => "watchdog",
            Self::Display => "display",
            Self::UsbHost => "usb-host",
            Self::FixedBoard => "fixed-board",
            Self::Swtpm => "swtpm",
        }
    }

    /// Would a VM miss it?
    #[must_use]
    pub fn affects(self, spec: &VmSpec) -> bool {
        let writes = |format| spec.disks.iter().any(|disk| disk.format == format && !disk.read_only);
        match self {
            Self::CopyBeforeWrite => writes(DiskFormat::Raw),
            Self::WritableVmdk => writes(DiskFormat::Vmdk),
            Self::SecureBoot2023 => spec.has_secure_boot(),
            Self::Watchdog => spec.watchdog,
            Self::Display => spec.vnc.is_some(),
            Self::UsbHost => !spec.devices.is_empty(),
            Self::FixedBoard => spec.machine.is_pc(),
            Self::Swtpm => spec.tpm,
        }
    }
}
