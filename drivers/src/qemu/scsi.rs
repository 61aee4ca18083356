//! SCSI controllers, and the places of disks on them. Pure.
//!
//! A place has a port number like a PCI port, so that a disk is recorded, named and removed in the same way in both. Each bus has its own
//! range of numbers, far above those of PCI. Controllers are a part of the machine: they stay when their last disk is removed.

use std::collections::BTreeMap;
use std::ops::Range;

use dunlin_model::vm::DiskBus;
use dunlin_model::vm::spec::DISKS_MAX;
use serde::{Deserialize, Serialize};

use crate::hypervisor::LaunchDisk;

/// The first port number of each bus, and QEMU's device for its controllers. Running guests have these numbers, so they must not change.
const BUSES: [(DiskBus, u32, &str); 3] = [
    (DiskBus::Scsi, 100, "virtio-scsi-pci"),
    (DiskBus::Pvscsi, 200, "pvscsi"),
    (DiskBus::Mptsas, 300, "mptsas1068"),
];

/// Linux scans only so many targets of pvscsi, because QEMU does not tell it that there are more.
pub(super) const PVSCSI_TARGETS: usize = 16;

/// How many controllers a machine has for each bus.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Controllers(BTreeMap<DiskBus, usize>);

/// Where a disk is attached.
pub(super) struct Place {
    /// The bus that its controller is for.
    pub(super) bus: DiskBus,
    /// QEMU's name for the SCSI bus of that controller.
    pub(super) qemu_bus: String,
    /// The SCSI target.
    pub(super) target: usize,
}

impl Place {
    pub(super) fn is_beyond_scan(&self) -> bool {
        self.bus == DiskBus::Pvscsi && self.target >= PVSCSI_TARGETS
    }

    /// The same place if pvscsi has [`pvscsi_functions`].
    pub(super) fn on_function(self) -> Self {
        if !self.is_beyond_scan() {
            return self;
        }
        Self {
            qemu_bus: format!("pvscsi{}.0", self.target / PVSCSI_TARGETS),
            target: self.target % PVSCSI_TARGETS,
            ..self
        }
    }
}

/// A controller for every [`PVSCSI_TARGETS`] disks. They share a slot, so that no other device moves.
pub(super) fn pvscsi_functions(slot: u32) -> Vec<String> {
    let device = |function| format!("pvscsi,id=pvscsi{function},addr={slot:#x}.{function},multifunction=on");
    (0..DISKS_MAX / PVSCSI_TARGETS).map(device).collect()
}

impl Controllers {
    /// As many as these disks need.
    pub(super) fn of(disks: &[LaunchDisk]) -> Self {
        Self::counted(|bus| {
            disks.iter().filter(|disk| disk.bus == bus).count().div_ceil(bus.disks_per_controller())
        })
    }

    pub(super) fn counted(needed: impl Fn(DiskBus) -> usize) -> Self {
        Self(
            DiskBus::SCSI.into_iter().map(|bus| (bus, needed(bus))).filter(|(_, count)| *count > 0).collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of controllers for a bus. A layout from another host cannot ask for more than a VM has use for.
    fn count(&self, bus: DiskBus) -> usize {
        self.0.get(&bus).map_or(0, |count| DISKS_MAX.div_ceil(bus.disks_per_controller()).min(*count))
    }

    /// The port numbers of all places on a bus. Empty if the machine has no controller for it.
    pub(super) fn ports(&self, bus: DiskBus) -> Range<u32> {
        let first = BUSES.iter().find(|(known, ..)| *known == bus).map_or(0, |(_, first, _)| *first);
        let places = u32::try_from(self.count(bus) * bus.disks_per_controller()).expect("at most DISKS_MAX");
        first..first + places
    }

    /// The place with this port number. `None` for a PCI port.
    pub(super) fn place(&self, port: u32) -> Option<Place> {
        DiskBus::SCSI.into_iter().find_map(|bus| {
            let index = self.ports(bus).position(|other| other == port)?;
            let (controller, target) =
                (index / bus.disks_per_controller(), index % bus.disks_per_controller());
            Some(Place { bus, qemu_bus: format!("{bus}{controller}.0"), target })
        })
    }

    /// The controllers in their order: the device of each, and its id.
    pub(super) fn devices(&self) -> impl Iterator<Item = (&'static str, String)> {
        let of_bus =
            |(bus, _, device)| (0..self.count(bus)).map(move |index| (device, format!("{bus}{index}")));
        BUSES.into_iter().flat_map(of_bus)
    }
}
