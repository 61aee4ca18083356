//! The disks and files of a descriptor, to which its hardware refers.

use std::collections::BTreeMap;

use dunlin_model::Invalid;
use dunlin_model::vm::DiskBus;

use crate::element::Element;
use crate::machine::{Controller, DiskData, SourceDisk};
use crate::text::{self, is_true};

/// What a descriptor declares, by ids.
#[derive(Debug)]
pub(super) struct Disks<'a> {
    /// The `href` of each file.
    files: BTreeMap<&'a str, &'a str>,
    disks: BTreeMap<&'a str, Element<'a>>,
    /// The default values of properties, which a capacity can name.
    properties: BTreeMap<&'a str, &'a str>,
}

impl<'a> Disks<'a> {
    pub(super) fn of(envelope: Element<'a>) -> Self {
        let pairs = |element: Element<'a>, key, value| element.attribute(key).zip(element.attribute(value));
        let files = envelope.all("References").flat_map(|references| references.all("File"));
        let disks = envelope.all("DiskSection").flat_map(|section| section.all("Disk"));
        let properties = envelope.descendants().filter(|element| element.is("Property"));
        Self {
            files: files.filter_map(|file| pairs(file, "id", "href")).collect(),
            disks: disks.filter_map(|disk| Some((disk.attribute("diskId")?, disk))).collect(),
            properties: properties.filter_map(|property| pairs(property, "key", "value")).collect(),
        }
    }

    pub(super) fn files(&self) -> Vec<String> {
        let files = self.disks.values().filter_map(|disk| self.file(disk.attribute("fileRef")?));
        files.map(str::to_owned).collect()
    }

    /// The file that a reference such as `ovf:/file/ID` names. oVirt's references are `IMAGE/ID`.
    pub(super) fn file(&self, reference: &str) -> Option<&'a str> {
        self.files.get(reference).or_else(|| self.files.get(reference.rsplit('/').next()?)).copied()
    }

    /// The disk of an item, and whether it is marked as the one to boot from.
    pub(super) fn disk(
        &self,
        item: Element<'a>,
        key: &str,
        controller: Controller,
    ) -> Result<(SourceDisk, bool), Invalid> {
        let reference = item.value("HostResource").unwrap_or_default();
        let id =
            reference.split_once("/disk/").map_or_else(|| reference.rsplit('/').next(), |(_, id)| Some(id));
        let Some(disk) = id.and_then(|id| self.disks.get(id)).copied() else {
            let missing =
                || item.invalid(format!("refers to the disk {reference:?}"), "a disk of the <DiskSection>");
            let file = self.file(reference).ok_or_else(missing)?;
            return Ok((SourceDisk::new(key, controller, Some(DiskData::File(file.to_owned()))), false));
        };
        if disk.attribute("parentRef").is_some() {
            return Err(
                disk.invalid("depends on another disk", "a whole disk: export the VM without its snapshots")
            );
        }
        let file = |reference: &str| {
            let missing =
                || disk.invalid(format!("refers to the file {reference:?}"), "a file of the <References>");
            self.file(reference).map(|file| DiskData::File(file.to_owned())).ok_or_else(missing)
        };
        let data = disk.attribute("fileRef").map(file).transpose()?;
        let size_bytes = self.capacity_bytes(disk)?;
        if data.is_none() && size_bytes.is_none() {
            return Err(disk.invalid("has neither a file nor a capacity", "one of them"));
        }
        let source = SourceDisk::new(key, ovirt_controller(disk).unwrap_or(controller), data);
        Ok((SourceDisk { size_bytes, ..source }, disk.attribute("boot").is_some_and(is_true)))
    }

    fn capacity_bytes(&self, disk: Element<'a>) -> Result<Option<u64>, Invalid> {
        let Some(capacity) = disk.attribute("capacity") else { return Ok(None) };
        let key = capacity.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
        let capacity = key.and_then(|key| self.properties.get(key).copied()).unwrap_or(capacity);
        let capacity = text::number("", capacity)
            .map_err(|e| disk.invalid(format!("capacity: {}", e.problem), e.allowed))?;
        disk.bytes(capacity, disk.attribute("capacityAllocationUnits").unwrap_or("byte")).map(Some)
    }
}

/// oVirt has no items for controllers.
fn ovirt_controller(disk: Element<'_>) -> Option<Controller> {
    Some(Controller::Bus(match disk.attribute("disk-interface")?.to_lowercase().as_str() {
        "virtio" => DiskBus::Virtio,
        "virtio_scsi" => DiskBus::Scsi,
        "sata" => DiskBus::Sata,
        "ide" => DiskBus::Ide,
        _ => return None,
    }))
}
