//! Changes the disks, NICs, vCPUs and memory of a running VM until they match its spec.
//!
//! [`device_change`](crate::device_change) names one change; [`Host::change_device`] makes it. The journal has how the process is built,
//! and gets each change when it is done. So a change that was interrupted is made again, and the driver finds it done or completes it. One
//! that cannot be made is noted with the reason, and waits for another spec, a repeated request or the next start. One that only has to wait,
//! as for the end of a backup, is tried again for as long as that takes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::{Adjustment, Device, DeviceName, LaunchCdrom, LaunchDisk, LaunchNic};
use dunlin_drivers::{DriverError, Hypervisor};
use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::addresses::{disk_key, nic_key};
use dunlin_model::vm::{Built, Cdrom, DiskLimits, MachineType, Nic, NicNetwork, VmSpec};
use dunlin_model::{Name, VmId};
use dunlin_storage::volumes::{Need, VolumeError};
use tokio_util::sync::CancellationToken;

use super::execute::Trouble;
use crate::device_change::Change;
use crate::host::Host;
use crate::network::{self, shaping};
use crate::vm_table::Look;

/// Tries to add, remove or change a device, before that waits for the next start.
const TRIES_MAX: u32 = 2;

impl Host {
    /// Does one change, or notes why it cannot be done.
    pub(super) async fn change_device(
        &self,
        vm: VmId,
        look: &Look,
        change: &Change,
        tries: u32,
    ) -> Result<(), Trouble> {
        let Some(desired) = &look.desired else { return Ok(()) };
        let done = Box::pin(self.apply(vm, look, &desired.spec, change)).await;
        self.refresh(vm, look).await?;
        match done {
            Ok(()) => {
                tracing::info!(%vm, name = %look.record.name, ?change, "changed the running VM");
                self.amend(vm, |record| {
                    record.built.iter_mut().for_each(|built| note(built, &desired.spec, change));
                    record.waiting.remove(&change.field());
                    if let Change::PlugDisk(name) | Change::UnplugDisk(name) = change {
                        record.plugging.remove(name);
                    }
                })
                .await
            }
            Err(trouble) if has_to_wait(change, &trouble) => {
                self.amend(vm, |record| drop(record.waiting.insert(change.field(), trouble.to_string())))
                    .await?;
                Err(trouble)
            }
            Err(trouble) if tries >= TRIES_MAX || is_final(&trouble) => {
                tracing::warn!(%vm, name = %look.record.name, ?change, %trouble, "could not apply a change to the running VM");
                self.amend(vm, |record| {
                    record.waiting.remove(&change.field());
                    record.stuck.insert(change.field(), trouble.to_string());
                })
                .await
            }
            Err(trouble) => Err(trouble),
        }
    }

    async fn apply(&self, vm: VmId, look: &Look, spec: &VmSpec, change: &Change) -> Result<(), Trouble> {
        let driver = self.driver_of(look)?;
        match change {
            Change::PlugDisk(name) => self.plug_disk(driver, vm, look, spec, name).await?,
            Change::UnplugDisk(name) => {
                refuse_fixed(look.record.built.as_ref(), spec.machine, name, driver.name())?;
                driver.unplug(vm, DeviceName::Disk(name.clone())).await?;
            }
            Change::GrowDisk(name) => {
                let Some(disk) = spec.disks.iter().find(|disk| disk.name == *name) else { return Ok(()) };
                if let Some(bytes) = self.volumes.grown_bytes(&self.pools, vm, disk).await? {
                    self.volumes.reserve_growth(&self.pools, vm, disk, bytes).await?;
                    driver.adjust(vm, Adjustment::DiskBytes(name.clone(), bytes)).await?;
                }
            }
            Change::LimitDisk(name) => {
                let limits = limits_of(spec, name).unwrap_or_default();
                driver.adjust(vm, Adjustment::DiskLimits(name.clone(), limits)).await?;
            }
            Change::SwapMedium(name) => {
                let Some(drive) = spec.cdroms.iter().find(|drive| drive.name == *name) else { return Ok(()) };
                let drive = self.insert_medium(vm, look, spec, drive).await?;
                driver.adjust(vm, Adjustment::Medium(drive)).await?;
            }
            Change::PlugNic(index) => {
                let nics = &spec.nics[..=*index];
                let end = self.make_nic_end(vm, look, nics, *index).await?;
                let port = spec.device_addresses().ports.remove(&nic_key(*index));
                driver.plug(vm, Device::Nic { index: *index, card: nics[*index].clone(), end, port }).await?;
            }
            Change::UnplugNic(index) => {
                driver.unplug(vm, DeviceName::Nic(*index)).await?;
                self.remove_nic_end(vm, look, *index).await?;
            }
            Change::SetLink(index) => {
                driver.adjust(vm, Adjustment::Link(*index, !spec.nics[*index].link_down)).await?;
            }
            Change::CpuTune => driver.adjust(vm, Adjustment::CpuTune(spec.cpu_tune)).await?,
            Change::Cpus => driver.adjust(vm, Adjustment::Cpus(spec.cpus)).await?,
            Change::Memory => driver.adjust(vm, Adjustment::MemoryMib(spec.mem_mib)).await?,
            // A simulated guest sends nothing over its NICs.
            Change::LimitNic(_) if spec.driver == DriverName::Test => {}
            Change::LimitNic(index) => drop(self.make_nic_end(vm, look, &spec.nics, *index).await?),
        }
        Ok(())
    }

    /// Adds a disk to the guest, with its limits.
    async fn plug_disk(
        &self,
        driver: &Arc<dyn Hypervisor>,
        vm: VmId,
        look: &Look,
        spec: &VmSpec,
        name: &Name,
    ) -> Result<(), Trouble> {
        let disk = Box::pin(self.make_disk(look, spec, name)).await?;
        self.note_plugging(vm, spec, name).await?;
        let barred =
            spec.disks.iter().find(|disk| disk.name == *name && self.barring_pool(look, disk).is_some());
        if let (Some(wanted), Device::Disk(launch)) = (barred, &disk) {
            driver.prepare_plug(vm, launch.clone()).await?;
            if let Err(why) = self.register_new_disk(look, wanted, &launch.path).await {
                driver.unplug(vm, disk.name()).await?;
                return Err(Trouble::NotYet(why));
            }
        }
        driver.plug(vm, disk).await?;
        if let Some(limits) = limits_of(spec, name).filter(|limits| !limits.is_none()) {
            driver.adjust(vm, Adjustment::DiskLimits(name.clone(), limits)).await?;
        }
        Ok(())
    }

    /// Makes the disk's file, and returns the disk as the driver needs it.
    async fn make_disk(&self, look: &Look, spec: &VmSpec, name: &Name) -> Result<Device, Trouble> {
        let missing = || Trouble::NotYet(format!("disk {name} is no longer in the VM's spec"));
        let wanted = spec.disks.iter().find(|disk| disk.name == *name).cloned().ok_or_else(missing)?;
        self.refuse_held(look, std::slice::from_ref(&wanted)).await?;
        let made = self.make_disks(look, vec![wanted], &CancellationToken::new()).await?;
        let (all, key) = (spec.device_addresses(), disk_key(name));
        let port = all.ports.get(&key).or_else(|| all.targets.get(&key)).copied();
        made.into_iter().next().map(|disk| Device::Disk(LaunchDisk { port, ..disk })).ok_or_else(missing)
    }

    /// The CD drive with the file of its medium.
    async fn insert_medium(
        &self,
        vm: VmId,
        look: &Look,
        spec: &VmSpec,
        drive: &Cdrom,
    ) -> Result<LaunchCdrom, Trouble> {
        let (catalog, none, given_up) = (self.vms.images(), BTreeMap::new(), CancellationToken::new());
        let need = Need {
            network: &Default::default(),
            vm,
            name: &look.record.name,
            spec,
            receiving: false,
            made: &none,
            pooled: &look.record.pooled,
            pools: &self.pools,
            sizes: &BTreeMap::new(),
            catalog: &catalog,
            disk_copies: &BTreeMap::new(),
            restored: &BTreeSet::new(),
            fills: const { &std::collections::BTreeMap::new() },
            starts: false,
            unsure: &BTreeSet::new(),
            driver: None,
            given_up: &given_up,
        };
        Ok(self.volumes.drive(need, drive, &self.images, &|_| {}).await?)
    }

    /// Makes the host's end of the NIC with that index, within its limits. Interfaces that are missing for these NICs are journaled first.
    async fn make_nic_end(
        &self,
        vm: VmId,
        look: &Look,
        nics: &[Nic],
        index: usize,
    ) -> Result<LaunchNic, Trouble> {
        if look.driver == Some(DriverName::Test) && self.networks.managed.find(vm, &nics[index]).is_some() {
            // A simulated guest sends nothing over its NICs.
            return Ok(LaunchNic::User);
        }
        let missing = self.networks.missing(&look.record, nics)?;
        self.amend(vm, |record| record.taps.extend(missing)).await?;
        Ok(self.networks.plug_one(&look.record, index, &nics[index]).await?)
    }

    /// Journals that the guest may have a volume or a disk on the network, before it gets it. Refuses one that was taken out of the spec
    /// while its file was made: another VM may have it by now.
    async fn note_plugging(&self, vm: VmId, spec: &VmSpec, name: &Name) -> Result<(), Trouble> {
        let disk = spec.disks.iter().find(|disk| disk.name == *name);
        let Some(disk) = disk.filter(|disk| disk.volume().is_some() || disk.network().is_some()) else {
            return Ok(());
        };
        self.amend(vm, |record| drop(record.plugging.insert(name.clone(), disk.clone()))).await?;
        let now = self.vms.look(vm).and_then(|look| look.desired);
        if now.is_some_and(|now| now.spec.disks.contains(disk)) {
            return Ok(());
        }
        Err(Trouble::NotYet(format!("disk {name} is no longer in the VM's spec")))
    }

    /// Removes the tap of a NIC that is gone, if the agent made it.
    async fn remove_nic_end(&self, vm: VmId, look: &Look, index: usize) -> Result<(), Trouble> {
        let nic = look.record.built.as_ref().and_then(|built| built.nics.get(index));
        let Some(NicNetwork::Network(_)) = nic.map(|nic| &nic.network) else { return Ok(()) };
        for interface in [network::tap_name(&look.record, index), shaping::name(&look.record, index)] {
            if look.record.taps.contains(&interface) {
                self.networks.unplug(&interface).await?;
                self.amend(vm, |record| record.taps.retain(|kept| *kept != interface)).await?;
            }
        }
        Ok(())
    }
}

fn limits_of(spec: &VmSpec, disk: &Name) -> Option<DiskLimits> {
    spec.disks.iter().find(|one| one.name == *disk).map(|one| one.limits)
}

/// Refuses to remove a disk that the guest would keep because of its bus. It stays in the record, so that no other VM gets it before the
/// next start.
fn refuse_fixed(
    built: Option<&Built>,
    machine: MachineType,
    name: &Name,
    driver: DriverName,
) -> Result<(), DriverError> {
    let disk = built.and_then(|built| built.disks.iter().find(|disk| disk.name == *name));
    if disk.is_none_or(|disk| disk.bus.is_hot_pluggable() && machine.has_ports()) {
        return Ok(());
    }
    let why = format!("disk {name} cannot be removed while the VM runs, because of its bus");
    Err(DriverError::new(driver, "unplug", DriverErrorKind::Refused, why))
}

/// Makes the same change in the record of how the process is built.
fn note(built: &mut Built, spec: &VmSpec, change: &Change) {
    match change {
        Change::CpuTune => built.cpu_tune = spec.cpu_tune,
        Change::Cpus => built.cpus = spec.cpus,
        Change::Memory => built.mem_mib = spec.mem_mib,
        Change::UnplugDisk(name) => built.disks.retain(|disk| disk.name != *name),
        Change::UnplugNic(index) => built.nics.truncate(*index),
        Change::PlugDisk(name) => {
            built.disks.extend(spec.disks.iter().find(|disk| disk.name == *name).cloned());
        }
        Change::PlugNic(index) => built.nics.extend(spec.nics.get(*index).cloned()),
        Change::SwapMedium(name) => {
            let wanted = spec.cdroms.iter().find(|drive| drive.name == *name);
            let has = built.cdroms.iter_mut().find(|drive| drive.name == *name);
            if let (Some(has), Some(wanted)) = (has, wanted) {
                has.medium.clone_from(&wanted.medium);
            }
        }
        Change::GrowDisk(name) | Change::LimitDisk(name) => {
            let wanted = spec.disks.iter().find(|disk| disk.name == *name);
            let has = built.disks.iter_mut().find(|disk| disk.name == *name);
            match (has, wanted) {
                (Some(has), Some(wanted)) if matches!(change, Change::GrowDisk(_)) => {
                    *has = has.sized(wanted.asked_mib());
                }
                (Some(has), Some(wanted)) => has.limits = wanted.limits,
                _ => {}
            }
        }
        Change::SetLink(index) => {
            if let (Some(has), Some(wanted)) = (built.nics.get_mut(*index), spec.nics.get(*index)) {
                has.link_down = wanted.link_down;
            }
        }
        Change::LimitNic(index) => {
            if let (Some(has), Some(wanted)) = (built.nics.get_mut(*index), spec.nics.get(*index)) {
                has.limits = wanted.limits;
            }
        }
    }
}

/// Does the change only wait for other work on the VM to end, or for storage to come back? A restart would not help then. It does help with
/// a guest that keeps a device or a disc.
pub(super) const fn has_to_wait(change: &Change, trouble: &Trouble) -> bool {
    let guest_decides = matches!(
        change,
        Change::UnplugDisk(_) | Change::UnplugNic(_) | Change::SwapMedium(_) | Change::Cpus | Change::Memory
    );
    match trouble {
        Trouble::Driver(DriverError { kind: DriverErrorKind::InUse, .. })
        | Trouble::Volume(VolumeError::Pool { .. } | VolumeError::Silent { .. }) => true,
        Trouble::Driver(DriverError { kind: DriverErrorKind::Busy, .. }) => !guest_decides,
        _ => false,
    }
}

/// Is there no use in trying it again?
fn is_final(trouble: &Trouble) -> bool {
    match trouble {
        Trouble::Driver(error) => {
            matches!(error.kind, DriverErrorKind::Unsupported | DriverErrorKind::Refused)
        }
        Trouble::Volume(error) => !error.is_transient(),
        Trouble::Network(_) => true,
        Trouble::Journal(_) | Trouble::NotYet(_) | Trouble::Saved(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::DiskBus;
    use dunlin_model::vm::{Disk, DiskSource};

    use super::*;

    /// Every change outlasts a backup. Other work is waited for too, but not a guest that keeps its device.
    #[test]
    fn other_work_is_waited_for() {
        let name: Name = "vdb".parse().unwrap();
        let (grow, unplug) = (Change::GrowDisk(name.clone()), Change::UnplugDisk(name));
        let waits =
            |change, kind| has_to_wait(change, &DriverError::new(DriverName::Qemu, "", kind, "").into());
        assert!(waits(&grow, DriverErrorKind::InUse) && waits(&unplug, DriverErrorKind::InUse));
        assert!(waits(&grow, DriverErrorKind::Busy) && !waits(&unplug, DriverErrorKind::Busy));
        assert!(!waits(&grow, DriverErrorKind::Refused));
    }

    /// Only a disk on virtio or paravirtual SCSI can be taken from a running guest; for others that is refused for good.
    #[test]
    fn a_disk_that_the_guest_would_keep_is_not_removed() {
        let name: Name = "vdb".parse().unwrap();
        let refused = |bus, machine| {
            let disk = Disk { bus, ..Disk::new(name.clone(), DiskSource::EmptyMib(8)) };
            let built = Built { disks: vec![disk], ..Built::default() };
            refuse_fixed(Some(&built), machine, &name, DriverName::Qemu).err()
        };
        assert!(refused(DiskBus::Virtio, MachineType::Q35).is_none());
        let fixed = [
            (DiskBus::Sata, MachineType::Q35),
            (DiskBus::Mptsas, MachineType::Q35),
            (DiskBus::Ide, MachineType::Pc),
            (DiskBus::Virtio, MachineType::Microvm),
        ];
        for (bus, machine) in fixed {
            let error = refused(bus, machine).expect("it stays");
            assert!(is_final(&error.into()), "{bus} on {machine:?}");
        }
    }
}
