//! Single changes of the host. Each can be undone any number of times, also if it was made only in part or not at all.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::PassthroughError;
use super::function::FunctionSettings;
use super::program::run;
use super::sysfs::{Sysfs, read, target, write};

const VFIO: &str = "vfio-pci";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    /// A PCI function goes to vfio-pci from this driver and override, either of which may be empty.
    Driver { address: String, driver: String, driver_override: String },
    /// A network card sets MAC address and VLAN of a function.
    Function { before: FunctionSettings, after: FunctionSettings },
    /// A mediated device is created in the folder of its type.
    Mdev { mdev_type: PathBuf, uuid: String },
    /// A function of an NVIDIA card becomes a vGPU.
    VgpuType { file: PathBuf, id: String },
    /// QEMU detaches the drivers of a USB device itself, but does not attach them again if it is killed.
    Usb { port: String },
}

impl Change {
    /// None if the function is on vfio-pci already, or on a vendor's variant of it.
    pub(super) fn to_vfio(sysfs: &Sysfs, address: &str) -> Option<Self> {
        let folder = sysfs.pci(address);
        let driver = Some(target(folder.join("driver"))).filter(|driver| !driver.contains("vfio"))?;
        let driver_override = read(folder.join("driver_override")).replace("(null)", "");
        Some(Self::Driver { address: address.to_owned(), driver, driver_override })
    }

    pub(super) fn apply(&self, sysfs: &Sysfs) -> Result<(), PassthroughError> {
        match self {
            Self::Driver { address, .. } => {
                load_vfio(sysfs, address)?;
                rebind(sysfs, address, VFIO, VFIO)
            }
            Self::Function { after, .. } => after.write(),
            Self::Mdev { mdev_type, uuid } => write(mdev_type.join("create"), uuid),
            Self::VgpuType { file, id } => write(file, id),
            Self::Usb { .. } => Ok(()),
        }
    }

    pub(super) fn undo(&self, sysfs: &Sysfs) -> Result<(), PassthroughError> {
        match self {
            Self::Driver { address, driver, driver_override } => {
                rebind(sysfs, address, driver, driver_override)
            }
            Self::Function { before, .. } => before.write(),
            Self::Mdev { uuid, .. } if sysfs.mdev(uuid).exists() => {
                write(sysfs.mdev(uuid).join("remove"), "1")
            }
            Self::Mdev { .. } => Ok(()),
            Self::VgpuType { file, .. } => write(file, "0"),
            Self::Usb { port } => {
                let probe = sysfs.path("sys/bus/usb/drivers_probe");
                sysfs.usb_interfaces(port).iter().try_for_each(|interface| write(&probe, interface))
            }
        }
    }
}

fn rebind(sysfs: &Sysfs, address: &str, driver: &str, driver_override: &str) -> Result<(), PassthroughError> {
    let (folder, drivers) = (sysfs.pci(address), sysfs.path("sys/bus/pci/drivers"));
    write(folder.join("driver_override"), driver_override)?;
    match target(folder.join("driver")).as_str() {
        current if current == driver => return Ok(()),
        "" => {}
        current => write(drivers.join(current).join("unbind"), address)?,
    }
    if driver.is_empty() { Ok(()) } else { write(drivers.join(driver).join("bind"), address) }
}

fn load_vfio(sysfs: &Sysfs, address: &str) -> Result<(), PassthroughError> {
    if sysfs.path("sys/bus/pci/drivers").join(VFIO).exists() {
        return Ok(());
    }
    let Err(cause) = run("modprobe", &[VFIO]) else { return Ok(()) };
    Err(PassthroughError::Unavailable {
        address: address.to_owned(),
        why: format!("the kernel module {VFIO} is not loaded ({cause})"),
    })
}
