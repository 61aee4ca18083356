//! Number of hypervisor threads that serve the disks of a VM.

use super::{MachineType, VmSpec};
use crate::Invalid;
use crate::invalid::in_range;

/// Most threads of one VM: more would outnumber the cores that a host can spare.
pub const IO_THREADS_MAX: u32 = 16;

impl VmSpec {
    pub(super) fn validate_io_threads(&self) -> Result<(), Invalid> {
        in_range("spec.io_threads", self.io_threads.into(), 0..=IO_THREADS_MAX.into())?;
        if self.io_threads > 0 && self.machine == MachineType::Microvm {
            return Err(Invalid::new("spec.io_threads", "a microvm has none", "0, or machine q35 or pc"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use crate::capabilities::DriverName;

    /// Only machines with a PCI bus, and only the driver qemu, have such threads. A VM without them is written as in older releases.
    #[test]
    fn threads_are_bounded() {
        let check = |io_threads, machine, field: &str| {
            let spec = VmSpec { io_threads, machine, ..VmSpec::new(64) };
            let refused = spec.validate_io_threads().map_err(|e| e.field).err();
            assert_eq!(refused.unwrap_or_default(), field, "{io_threads}");
            assert_eq!(serde_json::to_string(&spec).unwrap().contains("io_threads"), io_threads > 0);
            assert_eq!(spec.level() == Level::MORE_MACHINE, io_threads > 0);
            assert_eq!(spec.suits(DriverName::Libvirt).is_err(), io_threads > 0);
        };
        check(0, MachineType::Microvm, "");
        check(16, MachineType::Pc, "");
        check(17, MachineType::Q35, "spec.io_threads");
        check(1, MachineType::Microvm, "spec.io_threads");
    }
}
