//! Users' writes of networks.

mod change;
mod floating_address;
pub(crate) mod host_defined;
pub(crate) mod ranges;
mod security_group;
mod view;

use core::net::IpAddr;

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{ETHERNET_MTU, Network, NetworkSpec, Subnet};
use dunlin_model::project::Project;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Invalid, Kind, Level, Name, VmId};

use crate::draft::Draft;
use crate::plain::Plain;
use crate::{Lookup, Rejected, State, ports, quota};

/// VXLAN identifiers have 24 bits. The lower half is left to other users of VXLAN on the hosts, who usually count from 1.
const VNIS: std::ops::Range<u32> = 1 << 23..1 << 24;

impl Plain for Network {
    fn complete(&mut self, state: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        match stored {
            Some(stored) if !stored.spec.host_defined => change::admit(state, stored, &mut self.spec),
            Some(stored) if stored.spec == self.spec => Ok(()),
            _ => {
                host_defined::refuse_takeover(state, self)?;
                complete_new(state, &mut self.spec)
            }
        }
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        self.spec.project.iter().try_for_each(|project| state.find::<Project>(project).map(drop))?;
        let mut others = state.networks().filter(|other| other.metadata.name != self.metadata.name);
        others.try_for_each(|other| refuse_conflict(&self.spec, other))?;
        ranges::refuse_overlap(state.networking(), self)?;
        Ok(refuse_host_addresses(state, &self.spec)?)
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        self.changed(draft, self)
    }

    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        if self.spec.host_defined {
            return Ok(());
        }
        draft.put(with_defaults(draft.state, self.clone()));
        let name = &self.metadata.name;
        let names_it = |vm: &&Vm| vm.spec.nics.iter().any(|nic| nic.network_name() == Some(name));
        for vm in draft
            .state
            .lookup::<Vm>(Lookup::of_reference(Kind::Network, name))
            .filter(names_it)
            .cloned()
            .collect::<Vec<_>>()
        {
            if vm.status.ports.iter().any(|port| port.network == *name) {
                let message =
                    |refusal| format!("VM {} does not allow this change: {refusal}", vm.metadata.name);
                ports::admit(draft.state, &vm)
                    .map_err(|refusal| Rejected::new(ErrorCode::InUse, message(refusal)))?;
            }
            // Storing a VM gives it the ports that it has waited for.
            draft.put(vm);
        }
        Ok(())
    }

    fn may_go(&self, _: &State) -> Result<(), Rejected> {
        let name = &self.metadata.name;
        if self.spec.host_defined {
            let message =
                format!("network {name} is defined by agents: remove it from their option --network");
            return Err(Rejected::new(ErrorCode::InUse, message));
        }
        Ok(())
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        host_defined::list(draft, [self.metadata.name.clone()]);
    }
}

fn complete_new(state: &State, spec: &mut NetworkSpec) -> Result<(), Rejected> {
    if state.level() < Level::MORE_NETWORKING {
        return Ok(());
    }
    if spec.has_gateway() && !spec.no_ipv6 {
        spec.dhcp6.get_or_insert(true);
    }
    let Some(project) = &spec.project else { return Ok(()) };
    quota::admit_network(state, project)?;
    if spec.has_gateway() && spec.subnet.is_none() {
        spec.subnet = Some(ranges::free_subnet(state)?);
    }
    Ok(())
}

/// Refuses something if any of these VMs uses it.
pub(crate) fn refuse_used(
    state: &State,
    what: &str,
    mut vms: impl Iterator<Item = VmId>,
) -> Result<(), Rejected> {
    let Some(first) = vms.next().and_then(|vm| state.vm(vm)) else { return Ok(()) };
    let more = match vms.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Err(Rejected::new(ErrorCode::InUse, format!("{what} is in use by VM {}{more}", first.metadata.name)))
}

/// Hosts track connections by their addresses, so no two networks may have the same ones.
fn refuse_conflict(spec: &NetworkSpec, other: &Network) -> Result<(), Invalid> {
    let name = &other.metadata.name;
    let is_hidden = spec.project.as_ref().is_some_and(|project| !other.spec.is_open_to(project));
    let owner = if is_hidden { "another project".to_owned() } else { format!("network {name}") };
    for subnet in spec.subnets() {
        if let Some(taken) = other.effective().subnets().find(|taken| taken.overlaps(subnet)) {
            return Err(Invalid::new(
                field_of(subnet),
                format!("{subnet} overlaps {taken} of {owner}"),
                "a subnet that no other network has",
            ));
        }
    }
    if spec.uplink.is_some() && (&spec.uplink, spec.vlan) == (&other.spec.uplink, other.spec.vlan) {
        return Err(Invalid::new(
            "spec.uplink",
            format!("network {name} has the same uplink and VLAN"),
            "another uplink or VLAN",
        ));
    }
    Ok(())
}

/// Each host also compares an overlay with its routes. This catches the usual mistake at once.
fn refuse_host_addresses(state: &State, spec: &NetworkSpec) -> Result<(), Invalid> {
    for (host, address) in host_addresses(state).filter(|_| spec.is_overlay()) {
        if let Some(subnet) = spec.subnets().find(|subnet| subnet.contains(address)) {
            let problem = format!("{subnet} contains {address}, the address of host {host}");
            return Err(Invalid::new(field_of(subnet), problem, "a subnet that the hosts do not use"));
        }
    }
    Ok(())
}

fn field_of(subnet: Subnet) -> &'static str {
    if subnet.address().is_ipv4() { "spec.subnet" } else { "spec.subnet6" }
}

fn host_addresses(state: &State) -> impl Iterator<Item = (&Name, IpAddr)> {
    state
        .hosts()
        .filter_map(|host| Some((&host.metadata.name, host.status.capabilities.address.parse().ok()?)))
}

/// Chooses what the spec leaves open. Number and prefix follow from the uid: a host that was away must not take a new network for a
/// deleted one.
fn with_defaults(state: &State, mut network: Network) -> Network {
    let Network { metadata, spec, status } = &mut network;
    let hash = Fnv::of(metadata.uid.0.as_bytes());
    if status.vni == 0 {
        let first = VNIS.start + u32::try_from(hash % VNIS.len() as u64).unwrap_or(0);
        let is_free = |vni: &u32| state.networks().all(|other| other.status.vni != *vni);
        status.vni = (first..VNIS.end).chain(VNIS).find(is_free).unwrap_or(first);
    }
    status.subnet6 =
        spec.subnet6.or_else(|| (spec.has_gateway() && !spec.no_ipv6).then(|| Subnet::unique_local(hash)));
    if change::dependants(state, &metadata.name).next().is_none() {
        let widest = host_addresses(state).map(|(_, address)| address).max().unwrap_or(IpAddr::from([0; 4]));
        status.mtu =
            spec.mtu.or_else(|| spec.is_overlay().then(|| ETHERNET_MTU - spec.overhead_bytes(widest)));
    }
    network
}
