//! The items of a `VirtualHardwareSection`. Their `ResourceType` is that of CIM_ResourceAllocationSettingData.

use std::collections::BTreeMap;

use dunlin_model::Invalid;
use dunlin_model::vm::DiskBus;

use super::disks::Disks;
use crate::Loss;
use crate::element::Element;
use crate::machine::{Controller, KEEPS_WRITES, Machine, NO_SHARES, SourceNic};
use crate::text::is_true;

pub(super) const OTHER: u32 = 1;
pub(super) const CPU: u32 = 3;
pub(super) const MEMORY: u32 = 4;
pub(super) const IDE: u32 = 5;
pub(super) const SCSI: u32 = 6;
pub(super) const NIC: u32 = 10;
const FLOPPY: u32 = 14;
pub(super) const CD: u32 = 15;
const DVD: u32 = 16;
pub(super) const DISK: u32 = 17;
/// SATA and NVMe controllers, but for oVirt a graphics card.
pub(super) const OTHER_STORAGE: u32 = 20;
const SERIAL: u32 = 21;
const USB: u32 = 23;
const GRAPHICS: u32 = 24;
const LOGICAL_DISK: u32 = 31;
/// oVirt's models of cards, by their numbers.
const OVIRT_NICS: [&str; 4] = ["virtio", "rtl8139", "e1000", "virtio"];
/// Most items of a VM in one deployment option. vSphere allows fewer than 300 devices.
const ITEMS_MAX: usize = 512;

pub(super) fn read(
    section: Element<'_>,
    configuration: Option<&str>,
    disks: &Disks<'_>,
    machine: &mut Machine,
) -> Result<(), Invalid> {
    let items = items(section, configuration)?;
    let by_id: BTreeMap<_, _> =
        items.iter().filter_map(|item| Some((item.value("InstanceID")?, *item))).collect();
    let (mut ranked, boot_order) = (Vec::new(), boot_order(section, machine));
    for item in items {
        let name = item.value("ElementName").or_else(|| item.value("Caption")).unwrap_or("device");
        list_losses(item, name, machine);
        match item.number("ResourceType")?.unwrap_or_default() {
            CPU => read_cpus(item, machine)?,
            MEMORY => {
                let quantity = item.number("VirtualQuantity")?.unwrap_or_default();
                let bytes = item.bytes(quantity, item.value("AllocationUnits").unwrap_or("MegaBytes"))?;
                machine.spec.mem_mib = bytes.div_ceil(1 << 20);
            }
            NIC => read_nic(item, name, machine)?,
            CD | DVD => {
                machine.add_cdrom(name, item.value("HostResource").and_then(|medium| disks.file(medium)));
            }
            DISK | LOGICAL_DISK => {
                let parent = item.value("Parent").and_then(|id| by_id.get(id)).copied();
                let (disk, boots) = disks.disk(item, name, controller(item, parent))?;
                let place = boot_order.iter().position(|id| Some(*id) == item.value("InstanceID"));
                ranked.push(((place.unwrap_or(usize::MAX), !boots), disk));
            }
            kind => read_other(item, kind, name, machine),
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    machine.disks = ranked.into_iter().map(|(_, disk)| disk).collect();
    if machine.spec.mem_mib == 0 {
        return Err(section.invalid("has no memory", "an <Item> with the ResourceType 4"));
    }
    Ok(())
}

/// The ids of the items in VMware's boot order.
fn boot_order<'a>(section: Element<'a>, machine: &mut Machine) -> Vec<&'a str> {
    let devices = || section.parent().into_iter().flat_map(|system| system.all("BootOrderSection"));
    let kinds = devices().filter_map(|device| device.attribute("type")).map(str::to_lowercase);
    if kinds.take_while(|kind| kind != "disk").any(|kind| kind.contains("net")) {
        machine.boot_nic = Some(String::new());
    }
    devices().filter_map(|device| device.attribute("instanceId")).collect()
}

fn list_losses(item: Element<'_>, name: &str, machine: &mut Machine) {
    if item.config("backing.diskMode").is_some_and(|mode| mode.to_lowercase().ends_with("nonpersistent")) {
        machine.remark(Loss::Change, name, KEEPS_WRITES);
    }
    if ["Limit", "Reservation"].iter().any(|bound| matches!(item.number::<u64>(bound), Ok(Some(1..))))
        && matches!(item.number("ResourceType"), Ok(Some(CPU | MEMORY)))
    {
        machine.remark(Loss::Detail, name, NO_SHARES);
    }
}

/// The items of a deployment option. One for that option replaces an earlier one with its id and type; bounds of a range do not count.
fn items<'a>(section: Element<'a>, configuration: Option<&str>) -> Result<Vec<Element<'a>>, Invalid> {
    let mut items: Vec<Element<'a>> = Vec::new();
    let mut places = BTreeMap::new();
    for item in section
        .children()
        .filter(|child| ["Item", "StorageItem", "EthernetPortItem"].iter().any(|name| child.is(name)))
    {
        let only = item.attribute("configuration");
        let applies = only.is_none_or(|ids| ids.split_whitespace().any(|id| Some(id) == configuration));
        if !applies || item.attribute("bound").is_some_and(|bound| bound != "normal") {
            continue;
        }
        let place =
            *places.entry((item.value("InstanceID"), item.value("ResourceType"))).or_insert(items.len());
        match items.get_mut(place).filter(|_| only.is_some()) {
            Some(earlier) => *earlier = item,
            None => items.push(item),
        }
        if items.len() > ITEMS_MAX {
            return Err(section.invalid("has too many items", format!("at most {ITEMS_MAX}")));
        }
    }
    Ok(items)
}

fn read_cpus(item: Element<'_>, machine: &mut Machine) -> Result<(), Invalid> {
    let threads: u32 = item.number("threads_per_cpu")?.or(item.number("ThreadsPerCore")?).unwrap_or(1);
    let (cpus, per_socket) = match item.number::<u32>("num_of_sockets")? {
        Some(sockets) => {
            let per_socket = item.number::<u32>("cpu_per_socket")?.unwrap_or(1).saturating_mul(threads);
            (sockets.saturating_mul(per_socket), per_socket)
        }
        None => {
            let cpus = item.number("VirtualQuantity")?.unwrap_or(1);
            // One socket, unless the file says more: desktop editions of Windows use only two.
            (cpus, item.number("CoresPerSocket")?.filter(|cores| *cores > 0).unwrap_or(cpus))
        }
    };
    machine.set_cpus(cpus, per_socket, threads);
    Ok(())
}

fn read_nic(item: Element<'_>, name: &str, machine: &mut Machine) -> Result<(), Invalid> {
    let model = item.config("dunlin.model").or_else(|| item.value("ResourceSubType")).unwrap_or("e1000");
    let model = match model.parse::<usize>().map(|number| OVIRT_NICS.get(number)) {
        Ok(Some(known)) => known,
        Ok(None) => "card of another type",
        Err(_) => model,
    };
    let vlan = item.config("dunlin.vlan").and_then(|vlan| vlan.parse().ok());
    let nic = SourceNic {
        link_down: ["AutomaticAllocation", "Linked"]
            .iter()
            .any(|switch| item.value(switch).is_some_and(|on| !is_true(on))),
        key: name.to_owned(),
        model: machine.nic_model(name, model),
        mac: machine.mac(name, item.value("MACAddress").or_else(|| item.value("Address"))),
        network: item.value("Connection").unwrap_or("none").to_owned(),
        vlan: vlan.or(item.number("DefaultPortVID")?).filter(|vlan| *vlan > 0),
        trunk: item.config("dunlin.trunk").and_then(|trunk| trunk.parse().ok()).unwrap_or_default(),
    };
    machine.nics.push(nic);
    Ok(())
}

fn controller(disk: Element<'_>, parent: Option<Element<'_>>) -> Controller {
    if disk.config("dunlin.bus") == Some("virtio") {
        return Controller::Bus(DiskBus::Virtio);
    }
    let kind = parent.and_then(|parent| parent.number("ResourceType").ok()?);
    let subtype =
        parent.and_then(|parent| parent.value("ResourceSubType")).unwrap_or_default().to_lowercase();
    match kind {
        _ if disk.config("dunlin.bus") == Some("scsi") => Controller::Bus(DiskBus::Scsi),
        Some(IDE) if subtype == "virtio" => Controller::Bus(DiskBus::Virtio),
        Some(IDE) => Controller::Bus(DiskBus::Ide),
        _ if subtype.contains("nvme") => Controller::nvme(),
        Some(OTHER_STORAGE) if subtype.is_empty() || subtype.contains("ahci") => {
            Controller::Bus(DiskBus::Sata)
        }
        // VirtualBox has its SAS and virtio controllers among the other storage.
        Some(SCSI | OTHER_STORAGE) => Controller::scsi(&subtype),
        _ => Controller::Other("an unknown controller".to_owned()),
    }
}

/// Devices that need no more than a switch, that every VM has, or that none can have.
fn read_other(item: Element<'_>, kind: u32, name: &str, machine: &mut Machine) {
    let subtype =
        item.value("ResourceSubType").or_else(|| item.value("Type")).unwrap_or_default().to_lowercase();
    match (kind, subtype.as_str()) {
        (_, "vmware.vtpm" | "tpm") => machine.spec.tpm = true,
        (_, "rng") => machine.spec.rng = true,
        (_, "watchdog") => machine.spec.watchdog = true,
        (_, "vmware.vmci" | "balloon" | "channel" | "console" | "controller" | "graphics" | "video")
        | (IDE | SCSI | OTHER_STORAGE | SERIAL | USB | GRAPHICS, _) => {}
        (FLOPPY, _) if item.value("HostResource").is_none() => {}
        (_, passed) if passed.contains("pci") || passed == "hostdev" => {
            machine.remark(Loss::Part, name, "add the host device with `dunlin vm set --device`");
        }
        _ => machine.remark(Loss::Detail, name, "this type of device is not supported"),
    }
}
