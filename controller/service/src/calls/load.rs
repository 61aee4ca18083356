//! The present load of VMs, hosts and storage pools. Only the leader knows it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;

use dunlin_model::invalid::in_range;
use dunlin_model::load::{Load, LoadQuery, LoadSum, Loads, ObjectLoad, Resource, check_kind};
use dunlin_model::observed::{SendProgress, SendState};
use dunlin_model::selector::LabelSelector;
use dunlin_model::vm::Vm;
use dunlin_model::{Fault, Kind, Object};
use dunlin_reconcile::Observed;
use dunlin_state::State;
use uuid::Uuid;

use super::measures::Exposition;
use super::node::Node;
use super::reads;
use crate::caller::Caller;

/// Most objects in a list of loads, and most names in its query: every host of the largest cluster, in under a megabyte.
pub const ITEMS_MAX: u32 = 4_096;

/// The per-VM series for Prometheus: name, help, and the value in thousandths of its unit.
type Series = (&'static str, &'static str, fn(&Load) -> u64);
const SERIES: [Series; 6] = [
    ("dunlin_vm_cpu_cores", "CPUs that the VM uses.", |load| load.cpu_milli),
    ("dunlin_vm_memory_bytes", "Host memory that the VM uses.", |load| {
        load.mem_mib.saturating_mul(1_000 << 20)
    }),
    ("dunlin_vm_disk_read_bytes_per_second", "Reads from storage.", |load| {
        load.disk_read_bytes_s.saturating_mul(1_000)
    }),
    ("dunlin_vm_disk_write_bytes_per_second", "Writes to storage.", |load| {
        load.disk_write_bytes_s.saturating_mul(1_000)
    }),
    ("dunlin_vm_network_receive_bytes_per_second", "Received by its NICs.", |load| {
        load.net_in_bytes_s.saturating_mul(1_000)
    }),
    ("dunlin_vm_network_transmit_bytes_per_second", "Sent by its NICs.", |load| {
        load.net_out_bytes_s.saturating_mul(1_000)
    }),
];

/// The used space of the shared storage pools, which hosts report into the state.
pub(super) fn of_pools(state: &State) -> impl Iterator<Item = (Uuid, Load)> {
    let shared = state.pools().filter(|pool| pool.spec.kind().facts().is_for_all_hosts);
    shared.filter_map(|pool| {
        Some((pool.metadata.uid.0, Load { space_mib: state.room_of_pool(pool).used_mib?, ..Load::default() }))
    })
}

/// The measured objects of a kind that the caller sees: all, or those with these uids.
fn measured<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    kind: Kind,
    only: Option<&BTreeSet<Uuid>>,
) -> Result<Vec<(&'a Object, Load)>, Fault> {
    let grants = reads::reader(node, caller, state, kind, "")?;
    let loads: HashMap<_, _> = match only {
        _ if kind == Kind::Pool => {
            of_pools(state).filter(|(uid, _)| only.is_none_or(|only| only.contains(uid))).collect()
        }
        Some(only) => only.iter().filter_map(|uid| Some((*uid, node.meters.load(*uid)?))).collect(),
        None => node.meters.present(),
    };
    let is_off = |object: &Object| matches!(object, Object::Vm(vm) if vm.status.host.is_none());
    let all = BTreeMap::from_iter(loads)
        .into_iter()
        .filter_map(|(uid, load)| Some((&**state.object(kind, uid)?, load)));
    Ok(all.filter(|(object, _)| !is_off(object) && grants.sees(state, object)).collect())
}

pub(super) fn list_here(node: &Node, caller: &Caller, query: &LoadQuery) -> Result<Loads, Fault> {
    check_kind(query.kind)?;
    in_range("names", query.names.len() as u64, 0..=ITEMS_MAX.into())?;
    let (labels, by) = (LabelSelector::parse(&query.label_selector)?, Resource::parse(&query.by)?);
    let view = node.replica.read();
    let grants = super::access::grants(node, caller, &view)?;
    let names = super::short_names::ShortNames { state: &view, grants: &grants };
    // A name that does not exist is left out like one that the caller may not see: a list may name a VM that was just deleted.
    let named: BTreeSet<Uuid> = query
        .names
        .iter()
        .filter_map(|name| Some(super::names::meant(&view, &grants, (query.kind, name)).ok()?.uid()))
        .collect();
    let mut found = measured(node, caller, &view, query.kind, (!query.names.is_empty()).then_some(&named))?;
    found.retain(|(object, _)| labels.matches(object.labels()));
    let mut sum = LoadSum::default();
    found.iter().for_each(|(_, load)| sum.add(load));
    found.sort_unstable_by_key(|(object, load)| (Reverse(by.of(load)), object.name()));
    found.truncate(if query.limit == 0 { ITEMS_MAX } else { query.limit.min(ITEMS_MAX) } as usize);
    let observed = node.reports.snapshot();
    let items = found.into_iter().map(|(object, load)| {
        let vm = if let Object::Vm(vm) = object { Some(vm) } else { None };
        let (host_name, migration) =
            (vm.and_then(|vm| vm.status.host_name.clone()), vm.and_then(|vm| progress(&observed, vm)));
        ObjectLoad {
            name: names.of(object).unwrap_or(object.name()).clone(),
            uid: object.uid(),
            host_name,
            load,
            migration,
            counters: node.meters.counters(object.uid()),
        }
    });
    Ok(Loads { items: items.collect(), total: sum.total() })
}

fn progress(observed: &Observed, vm: &Vm) -> Option<SendProgress> {
    match observed.host(vm.status.place()?)?.vm(vm.metadata.uid)?.send.as_ref()? {
        (id, SendState::Copying(progress) | SendState::AtSwitchover(progress))
            if Some(*id) == vm.status.migration =>
        {
            Some(*progress)
        }
        _ => None,
    }
}

/// The load of every VM that the caller sees, as Prometheus reads it. Empty on a controller that does not lead, so that scraping all of
/// them yields each series once.
pub async fn exposition(node: Arc<Node>, caller: Arc<Caller>) -> Result<Exposition, Fault> {
    tokio::task::spawn_blocking(move || render(&node, &caller)).await.map_err(crate::fault::internal)?
}

fn render(node: &Node, caller: &Caller) -> Result<Exposition, Fault> {
    let view = node.replica.read();
    let mut vms = measured(node, caller, &view, Kind::Vm, None)?;
    vms.retain(|_| node.leading().is_some());
    let mut text = String::new();
    // Writing to a string does not fail, and names have nothing that would need escaping.
    for (series, help, milli) in SERIES {
        let _ = writeln!(text, "# HELP {series} {help}\n# TYPE {series} gauge");
        for (vm, load) in &vms {
            let (name, project, milli) =
                (vm.name(), vm.project().map_or("", |project| project.as_str()), milli(load));
            let _ = writeln!(
                text,
                "{series}{{vm=\"{name}\",project=\"{project}\"}} {}.{:03}",
                milli / 1_000,
                milli % 1_000
            );
        }
    }
    Ok((dunlin_metrics::TEXT_FORMAT, text))
}
