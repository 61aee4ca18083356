//! The boot index of each device. Pure.

use dunlin_model::Name;
use dunlin_model::vm::Boot;
use dunlin_model::vm::addresses::disk_key;

use crate::hypervisor::{Launch, LaunchMode};

/// Room for the boot ROM of a NIC, twice what iPXE needs. It is fixed because the ROM migrates, and hosts may have other builds of it.
pub(super) const ROM_BYTES: u32 = 512 << 10;

/// All devices that the firmware tries, by the keys of their addresses.
pub(super) struct BootOrder(Vec<String>);

impl BootOrder {
    pub(super) fn of(launch: &Launch) -> Self {
        let disks: Vec<_> = launch.disks.iter().map(|disk| disk_key(&disk.name)).collect();
        let drives: Vec<_> = launch.cdroms.iter().map(|drive| disk_key(&drive.name)).collect();
        let (first, mut rest) = (
            launch.spec.boot_order(),
            if launch.spec.boot == Boot::Cdrom { [drives, disks] } else { [disks, drives] }.concat(),
        );
        rest.retain(|key| !first.contains(key));
        Self([first, rest].concat())
    }

    /// The drive that comes first at this boot only, with the index 0. A VM with a kernel has none.
    pub(super) fn once(launch: &Launch) -> Option<&Name> {
        launch.spec.boot_once.as_ref().filter(|_| launch.mode == LaunchMode::Boot)
    }

    /// The index of a device, or the one after the last. 0 is that of a kernel.
    pub(super) fn index(&self, key: &str) -> usize {
        1 + self.0.iter().take_while(|one| *one != key).count()
    }
}
