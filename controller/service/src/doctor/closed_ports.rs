//! Finds the guests to which `isolation.closed_ports` cannot close what it should.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::capabilities::DriverName;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::network::{ClosedServer, ClosedService};
use dunlin_model::vm::{Nic, NicNetwork, Vm};
use dunlin_model::{Kind, Name};
use dunlin_state::State;

use super::networks::some;
use super::{Finding, Grade, say};

/// Why the host's firewall does not cover a NIC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    /// Its packets come from the QEMU process, which has to reach the servers of disks.
    QemuNat,
    /// Dunlin has no rules for its interface, or does not know the user of its hypervisor.
    Unfiltered,
}

pub(super) fn closed_ports(state: &State, found: &mut Vec<Finding>) {
    let Some(isolation) = state.cluster().map(|cluster| &cluster.spec.isolation).filter(|it| it.closed_ports)
    else {
        return;
    };
    let is_open = |server: &ClosedServer| {
        server
            .address()
            .is_some_and(|address| isolation.open_to_guests.iter().any(|open| open.contains(address)))
    };
    let objects =
        [Kind::Pool, Kind::Host, Kind::Source, Kind::Vm].into_iter().flat_map(|kind| state.objects_of(kind));
    let servers = objects.flat_map(|object| ClosedServer::of(object)).filter(|server| !is_open(server));
    let services: BTreeSet<_> = servers.map(|server| server.service).collect();
    let (mut problems, mut gaps) = (BTreeMap::<&str, Vec<&Name>>::new(), BTreeMap::<Gap, Vec<&Name>>::new());
    for host in state.hosts().filter(|host| host.status.phase == HostPhase::Up) {
        let vms = || state.host_vms(host.metadata.uid).filter(|vm| vm.spec.driver != DriverName::Test);
        let problem = &host.status.capabilities.closed_ports_problem;
        if !problem.is_empty() && vms().any(|vm| !vm.spec.nics.is_empty()) {
            problems.entry(problem).or_default().push(&host.metadata.name);
        }
        for vm in vms() {
            let of_nics: BTreeSet<_> = vm.spec.nics.iter().filter_map(|nic| gap(host, vm, nic)).collect();
            for gap in of_nics {
                gaps.entry(gap).or_default().push(&vm.metadata.name);
            }
        }
    }
    let mut warn =
        |what: String, advice: &str| say(found, Grade::Warning, "network", "closed ports", what, advice);
    for (problem, hosts) in problems {
        let what = format!("guests on {} may reach storage servers or BMCs: {problem}", some(&hosts));
        warn(what, "hosts detect the fix automatically");
    }
    for (gap, vms) in gaps {
        let (is_exposed, what) = match gap {
            Gap::QemuNat => (
                services.contains(&ClosedService::Disk) || services.contains(&ClosedService::Ceph),
                "reach iSCSI, NBD and Ceph servers from the address of their host, through QEMU's NAT",
            ),
            Gap::Unfiltered => (
                services.iter().any(|service| *service != ClosedService::MountedNfs),
                "are not blocked from storage servers and BMCs, because Dunlin does not filter their NICs",
            ),
        };
        if is_exposed {
            let advice = "put them on a managed network; or protect those servers some other way, and list their addresses \
                          in `dunlin cluster set --open-to-guests`";
            warn(format!("these VMs {what}: {}", some(&vms)), advice);
        }
    }
}

fn gap(host: &Host, vm: &Vm, nic: &Nic) -> Option<Gap> {
    let is_nat = match &nic.network {
        _ if vm.status.ports.iter().any(|port| nic.has_port(port)) => return None,
        NicNetwork::User => true,
        NicNetwork::Network(name) => {
            host.status.capabilities.networks.get(name.as_str()).is_some_and(|kind| kind == "user")
        }
        NicNetwork::Tap(_) => false,
    };
    Some(if is_nat && vm.spec.driver == DriverName::Qemu { Gap::QemuNat } else { Gap::Unfiltered })
}
