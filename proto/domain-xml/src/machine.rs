//! Facts about Dunlin's VMs that both the reader and the writer of domain XML need.

use dunlin_model::capabilities::DriverName;

/// Name of the port that guest agents use.
pub(super) const AGENT: &str = "org.qemu.guest_agent.0";

/// The remark on a VM that should boot from the network.
pub(super) const NO_NETWORK_BOOT: &str =
    "VMs using this driver cannot boot from the network; use a disk, a CD-ROM drive or a kernel";

/// The remark on a VM that should boot from a floppy disk first.
pub(super) const LAST_FLOPPY: &str = "the floppy disk is tried last, after disks and CD-ROM drives";

/// The remark on raw arguments for a hypervisor.
pub(super) const NO_ARGUMENTS: &str = "raw arguments are not passed to the hypervisor";

/// Does this driver support devices and settings that not every hypervisor has?
pub(super) fn has_extras(driver: DriverName) -> bool {
    matches!(driver, DriverName::Qemu | DriverName::Test)
}
