//! Checks that hosts have the huge pages that VMs ask for, and that pinned VMs have what they were promised.

use std::collections::BTreeSet;

use dunlin_model::host::Host;
use dunlin_model::numa::{NumaNode, PageSize, PinnedNode};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn pinning(state: &State, found: &mut Vec<Finding>) {
    PageSize::ALL.into_iter().for_each(|size| huge_pages(state, size, found));
    state.hosts().for_each(|host| pinned_vms(state, host, found));
}

fn huge_pages(state: &State, size: PageSize, found: &mut Vec<Finding>) {
    let reason = format!("{:?}", dunlin_scheduler::filter::Reason::HugePages);
    let lacks_pages = |vm: &Vm| vm.status.phase == VmPhase::Pending && vm.status.reason == reason;
    let vms = state.vms().filter(|vm| vm.spec.huge_pages == Some(size));
    let Some(vm) = vms.max_by_key(|vm| (lacks_pages(vm), vm.spec.mem_mib)) else { return };
    let has_pages =
        |host: &&Host| host.status.capabilities.topology.nodes.iter().any(|node| node.huge_mib(size) > 0);
    let (name, need) = (&vm.metadata.name, vm.spec.mem_mib / size.mib());
    let what = match state.hosts().filter(has_pages).take(2).collect::<Vec<_>>()[..] {
        [] => format!("no host has reserved {size} huge pages, and VM {name} needs {need}"),
        _ if lacks_pages(vm) => format!("VM {name} is waiting for {need} free {size} huge pages"),
        [only] if state.hosts().nth(1).is_some() => {
            format!(
                "only host {} has reserved {size} huge pages, so VM {name} cannot migrate or fail over",
                only.metadata.name
            )
        }
        _ => return,
    };
    let advice = format!(
        "on a host, add {need} to /sys/devices/system/node/node0/hugepages/hugepages-{}kB/nr_hugepages; the kernel parameters `hugepagesz={size} hugepages=COUNT` reserve pages at every boot (see `dunlin manual numa`)",
        size.mib() << 10
    );
    say(found, Grade::Warning, "pinning", "cluster", what, &advice);
}

fn pinned_vms(state: &State, host: &Host, found: &mut Vec<Finding>) {
    let (uid, name) = (host.metadata.uid, &host.metadata.name);
    let vms = || state.host_vms(uid).filter(|vm| vm.status.host == Some(uid));
    let dedicated: BTreeSet<u32> =
        vms().flat_map(|vm| PinnedNode::all_cpus(vm.status.pinned_on(uid))).collect();
    let is_online = |cpu| {
        host.status.capabilities.topology.nodes.iter().flat_map(NumaNode::cpus).any(|other| other == cpu)
    };
    for vm in vms() {
        let mut warn = |what, advice| {
            say(found, Grade::Warning, "pinning", &format!("vm {}", vm.metadata.name), what, advice);
        };
        let (nodes, affinity) = (vm.status.pinned_on(uid), &vm.spec.cpu_affinity);
        if !affinity.is_empty() && affinity.numbers().all(|cpu| dedicated.contains(&cpu.into())) {
            warn(
                format!(
                    "runs on the dedicated CPUs of other VMs on host {name}, because its CPU affinity {affinity} allows no others"
                ),
                "widen its affinity with `dunlin vm set NAME --cpu-affinity CPUS`, or migrate it",
            );
        }
        if vm.numa_demand().is_some() && (nodes.is_empty() || !PinnedNode::all_cpus(nodes).all(is_online)) {
            warn(
                format!("is not fully pinned: host {name} no longer has its CPUs or NUMA nodes"),
                "migrate it, or stop and start it, so that it gets others",
            );
        }
        let is_far = |node| !nodes.is_empty() && nodes.iter().all(|pinned| pinned.node != node);
        if let Some(device) = vm.status.devices.iter().find(|device| device.numa_node.is_some_and(is_far)) {
            warn(
                format!(
                    "does not run on the NUMA node of its device {} on host {name}, which makes transfers slower",
                    device.address
                ),
                "free up cores or memory on that node (`dunlin host topology HOST`) or raise --numa-nodes, then stop and start the VM",
            );
        }
    }
}
