//! `host topology`: the NUMA nodes of a host, and what VMs have of them.

use std::collections::BTreeMap;

use dunlin_model::numa::{NumaNode, PageSize};
use dunlin_model::vm::{CpuList, Vm};
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Name, Object};
use dunlin_proto::v1;
use serde::Serialize;

use super::inspect;
use crate::failure::Failure;
use crate::output::table::mib;
use crate::verbs::Session;

#[derive(Serialize)]
struct NodeUse {
    #[serde(flatten)]
    node: NumaNode,
    huge_used_mib: BTreeMap<PageSize, u64>,
    /// The VMs that are bound to it, with their dedicated CPUs.
    vms: BTreeMap<Name, CpuList>,
}

pub(super) async fn run(session: &Session, name: &str) -> Result<(), Failure> {
    let host = match session.fleet.get(Kind::Host, name).await? {
        Object::Host(host) if !host.status.capabilities.topology.is_empty() => host,
        _ => {
            let message = format!("host {name} has not reported its topology; see `dunlin cluster upgrade`");
            return Err(Fault::new(ErrorCode::Unsupported, message).into());
        }
    };
    let uid = host.metadata.uid;
    let field_selector = format!("status.pinning.host={uid}");
    let request = v1::ListRequest { kind: v1::Kind::Vm.into(), field_selector, ..Default::default() };
    let objects = session.fleet.select(request).await?.objects;
    let vms: Vec<&Vm> = objects
        .iter()
        .filter_map(|object| if let Object::Vm(vm) = object { Some(vm) } else { None })
        .collect();
    let nodes = host.status.capabilities.topology.nodes.iter().map(|node| NodeUse::of(node, uid, &vms));
    inspect::print(
        session,
        nodes.collect(),
        ["NODE", "CORES", "CPUS", "MEMORY", "HUGE PAGES", "VMS"],
        NodeUse::cells,
    )
}

impl NodeUse {
    fn of(node: &NumaNode, host: HostId, vms: &[&Vm]) -> Self {
        let mut used = Self { node: node.clone(), huge_used_mib: BTreeMap::new(), vms: BTreeMap::new() };
        for vm in vms {
            let nodes = vm.status.pinned_on(host);
            let Some((here, demand)) =
                nodes.iter().find(|pinned| pinned.node == node.id).zip(vm.numa_demand())
            else {
                continue;
            };
            used.vms.insert(vm.metadata.name.clone(), here.cpus.iter().copied().collect());
            if let Some(size) = demand.huge_pages {
                *used.huge_used_mib.entry(size).or_default() += demand.mem_mib / nodes.len() as u64;
            }
        }
        used
    }

    fn cells(self) -> [String; 6] {
        let Self { node, huge_used_mib, vms } = self;
        let pages = node.huge_pages.iter().map(|pages| {
            let used = huge_used_mib.get(&pages.size).unwrap_or(&0) / pages.size.mib();
            format!("{used}/{} x {}", pages.count, pages.size)
        });
        let vms =
            vms.iter().map(
                |(name, cpus)| {
                    if cpus.is_empty() { name.to_string() } else { format!("{name} (CPUs {cpus})") }
                },
            );
        [
            node.id.to_string(),
            node.cores.len().to_string(),
            node.cpus().collect::<CpuList>().to_string(),
            mib(node.mem_mib),
            pages.collect::<Vec<_>>().join(", "),
            vms.collect::<Vec<_>>().join(", "),
        ]
    }
}
