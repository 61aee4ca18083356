//! Changes of a simulated guest's devices, which only exist in its record.

use dunlin_model::vm::DiskLimits;

use super::record::{Record, SimDisk, State};
use crate::hypervisor::{Adjustment, Device, DeviceName};

/// The devices of a guest, as its layout.
pub(super) fn layout(record: &Record) -> String {
    let disks: Vec<&str> = record.disks.iter().map(|disk| disk.name.as_str()).collect();
    let nics: Vec<String> = record.nics.iter().map(ToString::to_string).collect();
    format!("disks {}; NICs {}", disks.join(", "), nics.join(", "))
}

/// Adds a device, unless the guest has it. `false` if the state of the guest does not allow it.
pub(super) fn plug(record: &mut Record, device: &Device) -> bool {
    if !matches!(record.state, State::Running | State::Paused) {
        return false;
    }
    match device {
        Device::Disk(disk) if record.disks.iter().all(|has| has.name != disk.name) => {
            let bytes = std::fs::metadata(&disk.path).map_or(0, |file| file.len());
            let (name, path) = (disk.name.clone(), disk.path.clone());
            record.disks.push(SimDisk {
                name,
                path,
                bytes,
                shared: disk.shared,
                limits: DiskLimits::default(),
            });
            record.refitted = true;
        }
        Device::Disk(_) => {}
        Device::Nic { index, .. } => {
            record.refitted |= record.nics.insert(*index);
        }
    }
    true
}

/// Removes a device. The guest always releases it, but only while it runs: `false` if it is paused and has the device.
pub(super) fn unplug(record: &mut Record, device: &DeviceName) -> bool {
    let has = match device {
        DeviceName::Disk(name) => record.disks.iter().any(|disk| disk.name == *name),
        DeviceName::Nic(index) => record.nics.contains(index),
    };
    if !has || record.state != State::Running {
        return !has;
    }
    record.refitted = true;
    match device {
        DeviceName::Disk(name) => record.disks.retain(|disk| disk.name != *name),
        DeviceName::Nic(index) => {
            record.nics.remove(index);
        }
    }
    true
}

/// Changes a device. An error says why this is impossible.
pub(super) fn adjust(record: &mut Record, adjustment: &Adjustment) -> Result<(), String> {
    let (name, bytes) = match adjustment {
        Adjustment::DiskBytes(name, bytes) => (name, bytes),
        // A simulated guest sends nothing over its NICs, and takes no CPU time.
        Adjustment::Link(..) | Adjustment::Cpus(_) | Adjustment::CpuTune(_) => return Ok(()),
        Adjustment::MemoryMib(mem_mib) => {
            record.mem_mib = *mem_mib;
            return Ok(());
        }
        Adjustment::DiskLimits(name, limits) => {
            let disk = record.disks.iter_mut().find(|disk| disk.name == *name);
            disk.ok_or_else(|| format!("it has no disk {name}"))?.limits = *limits;
            return Ok(());
        }
        Adjustment::Medium(drive) => {
            let has = record.cdroms.iter_mut().find(|has| has.name == drive.name);
            let has = has.ok_or_else(|| format!("the VM has no CD drive {}", drive.name))?;
            has.medium.clone_from(&drive.medium);
            return Ok(());
        }
    };
    let disk = record.disks.iter_mut().find(|disk| disk.name == *name);
    let disk = disk.ok_or_else(|| format!("it has no disk {name}"))?;
    if disk.bytes > *bytes {
        return Err(format!("disk {name} is {} MiB, and disks cannot shrink", disk.bytes >> 20));
    }
    disk.bytes = *bytes;
    Ok(())
}
