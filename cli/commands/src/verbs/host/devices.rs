//! `host devices`: the inventory of hosts, with the class and the VMs of each device.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::device_slots::members;
use dunlin_model::host::Host;
use dunlin_model::passthrough::{DeviceClass, HostDevice};
use dunlin_model::{Kind, Name, Object, VmId};
use serde::Serialize;

use super::inspect;
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;

const HEADS: [&str; 11] =
    ["HOST", "ADDRESS", "ID", "GROUP", "NODE", "RESET", "DRIVER", "CLASS", "VMS", "DESCRIPTION", "NOTES"];

#[derive(Serialize)]
struct Row {
    host: Name,
    #[serde(flatten)]
    device: HostDevice,
    class: Option<Name>,
    vms: Vec<String>,
}

pub(super) async fn run(session: &Session, name: Option<String>) -> Result<(), Failure> {
    let hosts = match name {
        Some(name) => vec![session.fleet.get(Kind::Host, &name).await?],
        None => session.fleet.list(Kind::Host, false).await?.objects,
    };
    let classes = session.fleet.list(Kind::DeviceClass, false).await?.objects;
    let classes: Vec<_> = classes
        .iter()
        .filter_map(|object| if let Object::DeviceClass(class) = object { Some(class) } else { None })
        .collect();
    let mut all = Vec::new();
    for object in &hosts {
        let Object::Host(host) = object else { continue };
        let problem = &host.status.capabilities.passthrough_problem;
        if !problem.is_empty() {
            output::remark(&format!(
                "host {} cannot pass PCI devices through: {problem}",
                host.metadata.name
            ));
        }
        all.extend(rows(host, &classes, &holders(session, host).await));
    }
    inspect::print(session, all, HEADS, cells)
}

/// The names of the VMs with devices of this host, as far as the caller can read them.
async fn holders(session: &Session, host: &Host) -> BTreeMap<VmId, String> {
    let mut names = BTreeMap::new();
    for uid in host.status.devices.iter().filter_map(|slot| slot.vm).collect::<BTreeSet<_>>() {
        let vm = session.fleet.get(Kind::Vm, &uid.to_string()).await;
        names.insert(uid, vm.map_or_else(|_| uid.to_string(), |vm| vm.name().to_string()));
    }
    names
}

fn rows(host: &Host, classes: &[&DeviceClass], holders: &BTreeMap<VmId, String>) -> Vec<Row> {
    let (members, devices) = (members(host, classes), &host.status.capabilities.devices);
    let row = |device: &HostDevice| {
        let member = members.iter().find(|member| member.device.address == device.address);
        let group: Vec<_> =
            devices.iter().filter(|other| other.goes_with(device)).map(|other| &other.address).collect();
        let slots = host.status.devices.iter().filter(|slot| group.contains(&&slot.address));
        let problem = member
            .map_or_else(|| device.problem.clone(), |member| member.capacity().err().unwrap_or_default());
        Row {
            host: host.metadata.name.clone(),
            device: HostDevice { problem, ..device.clone() },
            class: member.map(|member| member.class.metadata.name.clone()),
            vms: slots.filter_map(|slot| holders.get(&slot.vm?).cloned()).collect(),
        }
    };
    devices.iter().map(row).collect()
}

fn cells(Row { host, device, class, vms }: Row) -> [String; HEADS.len()] {
    let number = |number: Option<u32>| number.map(|number| number.to_string()).unwrap_or_default();
    let vgpus: Vec<_> = device.vgpu_types.iter().map(|(name, count)| format!("{name} ({count})")).collect();
    let notes = [
        ("unavailable: ", device.problem),
        ("function of ", device.parent),
        ("SR-IOV functions: up to ", number(device.functions_max)),
        ("vGPUs: ", vgpus.join(", ")),
        ("serial ", device.serial),
    ];
    let notes: Vec<_> = notes
        .iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(label, text)| format!("{label}{text}"))
        .collect();
    [
        host.to_string(),
        device.address,
        device.id,
        number(device.iommu_group),
        number(device.numa_node),
        device.reset,
        device.driver,
        class.map(|class| class.to_string()).unwrap_or_default(),
        vms.join(","),
        device.description,
        notes.join("; "),
    ]
}
