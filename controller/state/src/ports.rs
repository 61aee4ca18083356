//! Gives each NIC on a managed network its port, with addresses that it keeps for life.

mod settings;

use core::net::Ipv4Addr;

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{DEFAULT_NETWORK, Network, Port};
use dunlin_model::vm::{Mac, Nic, Vm};
use dunlin_model::{ErrorCode, Level};

use crate::claims::{self, Claim};
use crate::{Rejected, State};

/// How many addresses of a network are assigned in order. Beyond them the search begins at a hash of the MAC address, so that it does not
/// grow with the network.
const ORDERED_MAX: usize = 256;

/// Refuses a VM of which a NIC cannot have its port.
pub(crate) fn admit(state: &State, vm: &Vm) -> Result<(), Rejected> {
    Allocation::of(state, vm).refusal.map_or(Ok(()), Err)
}

/// Updates the ports of a VM that is about to be stored. A NIC that cannot have the port it asks for stays as it was.
pub(crate) fn follow(state: &State, vm: &mut Vm) {
    vm.status.ports = Allocation::of(state, vm).ports;
}

/// The NICs that the process or the saved memory of a VM has.
fn running_nics(vm: &Vm) -> &[Nic] {
    match &vm.status.built {
        _ if vm.status.host.is_none() && vm.status.saved.is_none() => &[],
        Some(built) => &built.nics,
        None => &vm.spec.nics,
    }
}

/// The ports of one VM, as far as they are decided.
struct Allocation<'a> {
    state: &'a State,
    vm: &'a Vm,
    ports: Vec<Port>,
    /// Why the first NIC without the port that it asks for has none.
    refusal: Option<Rejected>,
}

impl<'a> Allocation<'a> {
    fn of(state: &'a State, vm: &'a Vm) -> Self {
        let mut allocation = Self { state, vm, ports: Vec::new(), refusal: None };
        if (vm.spec.nics.is_empty() && vm.status.ports.is_empty()) || state.level() < Level::NETWORKS {
            return allocation;
        }
        for (index, nic) in vm.spec.nics.iter().enumerate() {
            let had = vm.status.ports.iter().find(|port| nic.has_port(port));
            match allocation.port_of(nic, had) {
                Ok(port) => allocation.ports.extend(port),
                Err(refusal) => {
                    let message = format!("spec.nics[{index}].{}", refusal.message);
                    allocation.refusal.get_or_insert(Rejected { message, ..refusal });
                    allocation.ports.extend(had.filter(|had| !allocation.ports.contains(had)).cloned());
                }
            }
        }
        // A guest may keep a NIC that was removed from the spec. Its rules must hold until it is gone.
        let has = |nics: &[Nic], port| nics.iter().any(|nic| nic.has_port(port));
        let leaving =
            vm.status.ports.iter().filter(|port| has(running_nics(vm), port) && !has(&vm.spec.nics, port));
        allocation.ports.extend(leaving.map(|port| Port { publish: Vec::new(), ..port.clone() }));
        allocation
    }

    /// None: the NIC is not on a managed network.
    fn port_of(&self, nic: &Nic, had: Option<&Port>) -> Result<Option<Port>, Rejected> {
        let network = nic.network_name().and_then(|name| self.state.network_named(name));
        // The network of another project does not exist for a new NIC.
        let network =
            network.filter(|network| had.is_some() || network.spec.is_open_to(&self.vm.spec.project));
        let (Some(network), Some(mac)) = (network, nic.mac) else { return Ok(None) };
        settings::check(self.state, &self.vm.spec.project, network, nic)?;
        if network.spec.host_defined || (had.is_none() && self.runs_unmanaged(nic, network)) {
            return Ok(None);
        }
        let ip = match nic.ip.or_else(|| had?.ip.filter(|_| network.spec.subnet.is_some())) {
            None => self.free_address(network, mac)?,
            known => known,
        };
        let ip6 = nic.ip6.or_else(|| network.status.subnet6?.slaac(mac));
        let Nic { groups, allow_spoofing, publish, vlan, trunk, .. } = nic.clone();
        let network = network.metadata.name.clone();
        let port = Port { network, mac, ip, ip6, groups, allow_spoofing, publish, vlan, trunk };
        self.refuse_taken(&port)?;
        Ok(Some(port))
    }

    /// Was the NIC connected to something else of this name? Then it stays there until the next start, also in a migration.
    fn runs_unmanaged(&self, nic: &Nic, network: &Network) -> bool {
        (network.metadata.name.as_str() == DEFAULT_NETWORK || self.vm.status.adoption.is_some())
            && running_nics(self.vm).iter().any(|running| running.is_same_device(nic))
    }

    /// None: the network assigns no addresses.
    fn free_address(&self, network: &Network, mac: Mac) -> Result<Option<Ipv4Addr>, Rejected> {
        let (name, Some(range)) = (&network.metadata.name, network.spec.assignable()) else {
            return Ok(None);
        };
        let (first, last) = range.into_inner();
        let offset = Fnv::of(&mac.0) % u64::from(last.to_bits() - first.to_bits() + 1);
        let hashed = Ipv4Addr::from_bits(first.to_bits() + u32::try_from(offset).unwrap_or(0));
        let asked = self.vm.spec.nics.iter().map(|nic| nic.ip).chain(self.ports.iter().map(|port| port.ip));
        let reserved: Vec<_> =
            asked.chain([network.spec.router()]).flatten().chain(network.spec.dns.iter().copied()).collect();
        let is_free = |ip: &Ipv4Addr| {
            !reserved.contains(ip)
                && self.state.holders(&Claim::Address(name.clone(), (*ip).into())).next().is_none()
        };
        let found = (first..=last).take(ORDERED_MAX).chain(hashed..=last).chain(first..hashed).find(is_free);
        let message = || format!("ip: all addresses of network {name} are in use, from {first} to {last}");
        found.map(Some).ok_or_else(|| Rejected::new(ErrorCode::WrongState, message()))
    }

    fn refuse_taken(&self, port: &Port) -> Result<(), Rejected> {
        let mut own: Vec<Claim> = self.ports.iter().flat_map(claims::of).collect();
        for claim in claims::of(port) {
            let uid = self.vm.metadata.uid;
            let holder = if own.contains(&claim) {
                Some(self.vm)
            } else {
                self.state
                    .holders(&claim)
                    .find(|holder| *holder != uid)
                    .and_then(|holder| self.state.vm(holder))
            };
            let (holder, what) = match (holder, &claim) {
                (None, _) | (_, Claim::Group(_) | Claim::Id(_) | Claim::Uuid(_)) => {
                    own.push(claim);
                    continue;
                }
                (Some(holder), Claim::Mac(network, mac)) => {
                    (holder, format!("mac: {mac} on network {network}"))
                }
                (Some(holder), Claim::Address(network, ip)) => {
                    (holder, format!("ip: {ip} on network {network}"))
                }
                (Some(holder), Claim::HostPort(transport, port)) => {
                    (holder, format!("publish: port {port}/{transport}"))
                }
            };
            let message = match holder.spec.project == self.vm.spec.project {
                true => format!("{what} is in use by VM {}", holder.metadata.name),
                false => format!("{what} is in use in another project"),
            };
            return Err(Rejected::new(ErrorCode::InUse, message));
        }
        Ok(())
    }
}
