//! Writes into the spec of a copy what its guest and its clients know, and what the original has only by its order or in its status.

use super::{MachineType, Nic, VmSpec};
use crate::capabilities::DriverName;
use crate::network::{Floating, Port};
use crate::{Level, Shared};

impl VmSpec {
    /// Records the address of every device, so that none moves when a VM with more devices is made from this spec.
    pub fn pin_devices(&mut self) {
        if self.driver == DriverName::Qemu && self.machine != MachineType::Microvm {
            self.addresses = self.device_addresses();
        }
    }
}

impl Shared<VmSpec> {
    /// The spec with which the VM asks for the addresses of these ports when it comes back, from a backup, a storage pool or a host.
    #[must_use]
    pub fn with_addresses_of(mut self, ports: &[Port], level: Level) -> Self {
        for port in ports {
            let is_its = |nic: &Nic| nic.mac == Some(port.mac);
            let Some(at) = self.nics.iter().position(is_its) else { continue };
            if let Some(address) = port.floating {
                self.nics[at].floating = Some(Floating::Address(address));
            }
            let nic = &self.nics[at];
            if level >= Level::PINNED_COPIES && nic.has_port(port) && nic.ip.is_none() && port.ip.is_some() {
                self.nics[at].last_ip = port.ip;
            }
        }
        self
    }
}
