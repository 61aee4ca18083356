//! What domains use. Hosts report that every five seconds, and for a whole VM: only a single disk or card has counters of its own.

use std::collections::HashMap;
use std::time::Duration;

use dunlin_libvirt_wire::calls::{
    BlockInfo, BlockStats, ConnectGetAllDomainStats, DomainBlockStats, DomainGetBlockInfo, DomainGetInfo,
    DomainInfo, DomainInterfaceStats, DomainMemoryStats, DomainState, Packets, number_param, text_param,
};
use dunlin_libvirt_wire::types::{DomainStats, Many};
use dunlin_libvirt_wire::xdr::List;
use dunlin_libvirt_wire::{Param, Value};
use dunlin_model::image::Image;
use dunlin_model::load::{Counters, LoadQuery, Loads, ObjectLoad};
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{Kind, VmId};
use dunlin_service::calls::{Question, ask, load};

use super::domains::is_selected;
use super::lists::many;
use crate::error::{Error, Result, check_flags};
use crate::session::Session;
use crate::table::Table;
use crate::view::View;
use crate::{paths, state};

/// How long a read waits for the leader's figures. During an election it is answered without them.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// A counter that is not known.
const UNKNOWN: i64 = -1;

const STATE: u32 = 1;
const CPU: u32 = 2;
const BALLOON: u32 = 4;
const VCPU: u32 = 8;
const INTERFACE: u32 = 16;
const BLOCK: u32 = 32;
const GROUPS: u32 = STATE | CPU | BALLOON | VCPU | INTERFACE | BLOCK;
/// The flag with which a group that is not supported is an error.
const ENFORCE_GROUPS: u32 = 1 << 31;

const MEMORY_ACTUAL: i32 = 6;
const MEMORY_RSS: i32 = 7;

pub(super) fn add(table: &mut Table) {
    table.call(info);
    table.call(all_stats);
    table.call(memory);
    table.call(block_stats);
    table.call(interface_stats);
    table.read(|view, call: &DomainGetBlockInfo| {
        let vm = view.vm(&call.domain)?;
        let capacity = capacity_bytes(
            view,
            &vm,
            paths::find_disk(view, &vm.metadata.name, &state::current(&vm), &call.path)?,
        );
        let capacity =
            capacity.ok_or_else(|| Error::unsupported("the size of this disk is known only to its host"))?;
        Ok(BlockInfo { allocation: capacity, capacity, physical: capacity })
    });
}

/// What the leader knows about these VMs.
pub(super) async fn loads(session: &Session, vms: &[VmId]) -> Vec<ObjectLoad> {
    let (call, mut all) = (session.call().at_most(LEADER_WAIT), Vec::new());
    for vms in vms.chunks(load::ITEMS_MAX as usize) {
        let names = vms.iter().map(ToString::to_string).collect();
        let question = Question::ListLoad(LoadQuery {
            kind: Kind::Vm,
            names,
            label_selector: String::new(),
            by: String::new(),
            limit: 0,
        });
        all.extend(
            ask::<Loads>(session.node(), &call, &question).await.into_iter().flat_map(|loads| loads.items),
        );
    }
    all
}

async fn counters(session: &Session, vm: &Vm) -> Option<Counters> {
    vm.status.id?;
    loads(session, &[vm.metadata.uid]).await.pop()?.counters
}

fn capacity_bytes(view: &View<'_>, vm: &Vm, disk: &Disk) -> Option<u64> {
    let of_volume = || Some(view.item_at(&paths::of_disk(view, &vm.metadata.name, disk)?).ok()?.size_mib());
    let of_image = || Some(view.inventory.named::<Image>(disk.source.image()?.as_str())?.disk_mib());
    Some(
        vm.status
            .disk_sizes_mib
            .get(&disk.name)
            .copied()
            .or(disk.asked_mib())
            .or_else(of_image)
            .or_else(of_volume)?
            << 20,
    )
}

const fn cpu_ns(counters: &Counters) -> u64 {
    counters.cpu_ms.saturating_mul(1_000_000)
}

async fn info(session: Session, call: DomainGetInfo) -> Result<DomainInfo> {
    let vm = session.vm(&call.domain)?;
    let cpu_time_ns = counters(&session, &vm).await.as_ref().map_or(0, cpu_ns);
    let spec = state::current(&vm);
    Ok(DomainInfo {
        state: state::of(&vm).state.unsigned_abs(),
        max_memory_kib: spec.mem_mib << 10,
        memory_kib: spec.mem_mib << 10,
        cpus: spec.cpus,
        cpu_time_ns,
    })
}

async fn memory(session: Session, call: DomainMemoryStats) -> Result<Many<(i32, u64)>> {
    let vm = session.active_vm(&call.domain)?;
    let resident = counters(&session, &vm).await.map(|counters| (MEMORY_RSS, counters.mem_mib << 10));
    many(
        [(MEMORY_ACTUAL, state::current(&vm).mem_mib << 10)]
            .into_iter()
            .chain(resident)
            .take(call.max as usize),
    )
}

async fn block_stats(session: Session, call: DomainBlockStats) -> Result<BlockStats> {
    let vm = session.active_vm(&call.domain)?;
    // Without a path the call is for all disks together.
    if !call.path.is_empty() {
        paths::find_disk(&session.view()?, &vm.metadata.name, &vm.spec, &call.path)?;
    }
    let counters = counters(&session, &vm).await.filter(|_| call.path.is_empty() || vm.spec.disks.len() == 1);
    let [read_bytes, written_bytes] = counters.map_or([UNKNOWN; 2], |Counters { traffic, .. }| {
        [traffic.disk_read_bytes, traffic.disk_write_bytes].map(u64::cast_signed)
    });
    Ok(BlockStats { reads: UNKNOWN, read_bytes, writes: UNKNOWN, written_bytes, errors: UNKNOWN })
}

async fn interface_stats(session: Session, call: DomainInterfaceStats) -> Result<(Packets, Packets)> {
    let vm = session.active_vm(&call.domain)?;
    if !vm.spec.nics.iter().any(|nic| nic.mac == call.device.parse().ok()) {
        return Err(Error::argument(format_args!(
            "'{}' is not the MAC address of an interface",
            call.device
        )));
    }
    let counters = counters(&session, &vm).await.filter(|_| vm.spec.nics.len() == 1);
    let bytes = counters.map_or([UNKNOWN; 2], |Counters { traffic, .. }| {
        [traffic.net_in_bytes, traffic.net_out_bytes].map(u64::cast_signed)
    });
    Ok(bytes.map(|bytes| Packets { bytes, packets: UNKNOWN, errors: UNKNOWN, dropped: UNKNOWN }).into())
}

async fn all_stats(session: Session, call: ConnectGetAllDomainStats) -> Result<Many<DomainStats>> {
    if call.flags & ENFORCE_GROUPS != 0 {
        check_flags(call.stats, GROUPS)?;
    }
    let (view, groups) = (session.view()?, if call.stats == 0 { GROUPS } else { call.stats });
    let vms = || {
        let all = call.domains.0.is_empty().then(|| view.vms()).into_iter().flatten();
        all.chain(call.domains.0.iter().filter_map(|domain| view.vm(domain).ok()))
            .filter(|vm| is_selected(&view, vm, call.flags))
    };
    let is_measured = groups & (CPU | BALLOON | INTERFACE | BLOCK) != 0;
    let running: Vec<VmId> =
        vms().filter(|vm| is_measured && state::is_active(vm)).map(|vm| vm.metadata.uid).collect();
    let counters: HashMap<_, _> = loads(&session, &running)
        .await
        .into_iter()
        .filter_map(|load| Some((load.uid, load.counters?)))
        .collect();
    many(vms().map(|vm| DomainStats {
        domain: state::reference(&vm),
        params: List(params(&view, &vm, groups, counters.get(&vm.metadata.uid.0))),
    }))
}

fn count_param(field: &str, count: impl TryInto<u32>) -> Param {
    Param { field: field.to_owned(), value: Value::Uint(count.try_into().unwrap_or(u32::MAX)) }
}

fn params(view: &View<'_>, vm: &Vm, groups: u32, counters: Option<&Counters>) -> Vec<Param> {
    let (spec, DomainState { state, reason }, mut all) = (state::current(vm), state::of(vm), Vec::new());
    if groups & STATE != 0 {
        all.extend(
            [("state.state", state), ("state.reason", reason)]
                .map(|(field, number)| Param { field: field.to_owned(), value: Value::Int(number) }),
        );
    }
    if groups & CPU != 0 {
        all.extend(counters.map(|counters| number_param("cpu.time", cpu_ns(counters))));
    }
    if groups & BALLOON != 0 {
        all.extend(
            ["balloon.current", "balloon.maximum"].map(|field| number_param(field, spec.mem_mib << 10)),
        );
        all.extend(counters.map(|counters| number_param("balloon.rss", counters.mem_mib << 10)));
    }
    if groups & VCPU != 0 {
        all.extend(["vcpu.current", "vcpu.maximum"].map(|field| count_param(field, spec.cpus)));
    }
    if groups & INTERFACE != 0 && state::is_active(vm) {
        all.push(count_param("net.count", spec.nics.len()));
        if let (Some(Counters { traffic, .. }), [_]) = (counters, &spec.nics[..]) {
            all.extend([
                number_param("net.0.rx.bytes", traffic.net_in_bytes),
                number_param("net.0.tx.bytes", traffic.net_out_bytes),
            ]);
        }
    }
    if groups & BLOCK != 0 {
        add_disks(view, vm, &spec.disks, counters, &mut all);
    }
    all
}

fn add_disks(view: &View<'_>, vm: &Vm, disks: &[Disk], counters: Option<&Counters>, all: &mut Vec<Param>) {
    all.push(count_param("block.count", disks.len()));
    for (index, disk) in disks.iter().enumerate() {
        all.push(text_param(&format!("block.{index}.name"), disk.name.as_str()));
        all.extend(
            paths::of_disk(view, &vm.metadata.name, disk)
                .map(|path| text_param(&format!("block.{index}.path"), path)),
        );
        all.extend(
            capacity_bytes(view, vm, disk)
                .map(|bytes| number_param(&format!("block.{index}.capacity"), bytes)),
        );
    }
    if let (Some(Counters { traffic, .. }), [_]) = (counters, disks) {
        all.extend([
            number_param("block.0.rd.bytes", traffic.disk_read_bytes),
            number_param("block.0.wr.bytes", traffic.disk_write_bytes),
        ]);
    }
}
