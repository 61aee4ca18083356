//! SCSI controllers in domain XML: which one a disk is on, for the reader and the writer.

use std::collections::BTreeMap;

use dunlin_model::vm::{Disk, DiskBus};

use super::element::Element;

/// libvirt's models of controllers. The first of each bus is written.
const MODELS: [(&str, DiskBus); 5] = [
    ("virtio-scsi", DiskBus::Scsi),
    ("vmpvscsi", DiskBus::Pvscsi),
    ("lsisas1068", DiskBus::Mptsas),
    ("virtio-transitional", DiskBus::Scsi),
    ("virtio-non-transitional", DiskBus::Scsi),
];

/// The SCSI controllers of a domain by their indexes, with their buses. None: VMs do not have that model.
#[derive(Default)]
pub(super) struct Controllers(BTreeMap<usize, Option<DiskBus>>);

impl Controllers {
    /// Reads the controllers among the devices.
    pub(super) fn read(devices: &mut Element<'_>) -> Self {
        let all = devices.all("controller").into_iter().filter(|one| one.peek(None, "type") == Some("scsi"));
        let read = |(position, one): (usize, Element<'_>)| {
            let index = one.peek(None, "index").and_then(|index| index.parse().ok()).unwrap_or(position);
            let model = MODELS.iter().find(|(model, _)| one.peek(None, "model") == Some(model));
            (index, model.map(|(_, bus)| *bus))
        };
        Self(all.enumerate().map(read).collect())
    }

    /// The bus of a `<disk>` on SCSI: that of the controller in its address, or of the first one.
    pub(super) fn bus_of(&self, disk: &Element<'_>) -> Option<DiskBus> {
        match disk.peek(Some("address"), "controller") {
            Some(index) => *self.0.get(&index.parse().ok()?)?,
            None => *self.0.values().next()?,
        }
    }

    /// The controllers that these disks need.
    pub(super) fn of(disks: &[Disk]) -> Self {
        let needed = |bus: DiskBus| {
            let count = disks.iter().filter(|disk| disk.bus == bus).count();
            std::iter::repeat_n(Some(bus), count.div_ceil(bus.disks_per_controller()))
        };
        Self(DiskBus::SCSI.into_iter().flat_map(needed).enumerate().collect())
    }

    /// The `<address>` of a disk that follows the disks `before`. None if it is not on SCSI.
    pub(super) fn address(&self, disk: &Disk, before: &[Disk]) -> Option<String> {
        let (first, _) = self.0.iter().find(|(_, bus)| **bus == Some(disk.bus))?;
        let (index, room) =
            (before.iter().filter(|other| other.bus == disk.bus).count(), disk.bus.disks_per_controller());
        let (controller, target) = (first + index / room, index % room);
        Some(format!("<address type='drive' controller='{controller}' bus='0' target='{target}' unit='0'/>"))
    }

    /// The `<controller>` elements.
    pub(super) fn elements(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|(index, bus)| {
            let (model, _) = MODELS.iter().find(|(_, known)| Some(*known) == *bus)?;
            Some(format!("<controller type='scsi' index='{index}' model='{model}'/>"))
        })
    }
}
