//! Gives each NIC on a managed network its port, with addresses that it keeps for life.

mod settings;

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{DEFAULT_NETWORK, Floating, Network, Port, Transport};
use dunlin_model::vm::{Mac, Nic, Vm};
use dunlin_model::{ErrorCode, Invalid, Level};

use crate::claims::{self, Claim};
use crate::{Rejected, State, outlived};

/// How many addresses of a network are assigned in order. Beyond them the search begins at a hash of the MAC address, so that it does not
/// grow with the network.
const ORDERED_MAX: usize = 256;

/// Why a NIC cannot have the port that it asks for.
#[derive(Clone, Debug)]
pub(crate) struct Misfit {
    /// The field of the NIC.
    pub(crate) field: String,
    /// The cause, as the end of a sentence.
    pub(crate) cause: String,
    /// The published port that is taken.
    pub(crate) port: Option<(Transport, u16)>,
    pub(crate) refusal: Rejected,
}

impl Misfit {
    fn new(code: ErrorCode, field: &str, cause: String) -> Self {
        Self {
            refusal: Rejected::new(code, format!("{field}: {cause}")),
            field: field.to_owned(),
            cause,
            port: None,
        }
    }

    /// The same with the whole path of the field in its refusal.
    fn of_nic(mut self, index: usize) -> Self {
        self.refusal.message.insert_str(0, &format!("spec.nics[{index}]."));
        self.refusal.details.field = Some(format!("spec.nics[{index}].{}", self.field));
        self
    }
}

impl From<Invalid> for Misfit {
    fn from(invalid: Invalid) -> Self {
        Self {
            field: invalid.field.clone(),
            cause: invalid.problem.clone(),
            port: None,
            refusal: invalid.into(),
        }
    }
}

/// The NICs of a VM that cannot have their ports, by their positions.
pub(crate) fn misfits(state: &State, vm: &Vm) -> Vec<(usize, Misfit)> {
    Allocation::of(state, vm).misfits
}

/// Refuses a VM of which a NIC cannot have its port.
pub(crate) fn admit(state: &State, vm: &Vm) -> Result<(), Rejected> {
    misfits(state, vm).into_iter().next().map_or(Ok(()), |(_, misfit)| Err(misfit.refusal))
}

/// Updates the ports of a VM that is about to be stored. A NIC that cannot have the port it asks for stays as it was.
pub(crate) fn follow(state: &State, vm: &mut Vm) {
    vm.status.ports = Allocation::of(state, vm).ports;
    let is_settled =
        |nic: &Nic| nic.last_ip.is_some() && vm.status.ports.iter().any(|port| nic.has_port(port));
    // Asked first, because a change would copy a spec that is shared.
    if vm.spec.nics.iter().any(is_settled) {
        vm.spec.nics.iter_mut().filter(|nic| is_settled(nic)).for_each(|nic| nic.last_ip = None);
    }
}

/// A sentence for each NIC that would not get the address again that it had in a backup or a record.
pub(crate) fn lost_addresses(state: &State, vm: &Vm) -> Vec<String> {
    if vm.spec.nics.iter().all(|nic| nic.last_ip.is_none()) {
        return Vec::new();
    }
    let ports = Allocation::of(state, vm).ports;
    let lost = |(index, nic): (usize, &Nic)| {
        let (had, has) = (nic.last_ip?, ports.iter().find(|port| nic.has_port(port))?.ip?);
        (had != has)
            .then(|| format!("network card {index} has the address {has}, because {had} is not available"))
    };
    vm.spec.nics.iter().enumerate().filter_map(lost).collect()
}

/// Gives ports to the NICs that a revert brings back, before the VM gets its memory. They would otherwise count as unmanaged.
pub(crate) fn add_returning(state: &State, vm: &mut Vm, before: &[Nic]) {
    if state.level() < Level::MORE_NETWORKING {
        return;
    }
    let is_managed = |port: &Port| {
        let nic = before.iter().find(|nic| nic.has_port(port));
        nic.is_none_or(|nic| vm.status.ports.iter().any(|had| nic.has_port(had)))
    };
    vm.status.ports = Allocation::of(state, vm).ports.into_iter().filter(is_managed).collect();
}

/// Has the VM a process or saved memory?
pub(crate) const fn has_guest(vm: &Vm) -> bool {
    vm.status.host.is_some() || vm.status.saved.is_some()
}

/// The NICs that the process or the saved memory of a VM has.
fn running_nics(vm: &Vm) -> &[Nic] {
    match &vm.status.built {
        _ if !has_guest(vm) => &[],
        Some(built) => &built.nics,
        None => &vm.spec.nics,
    }
}

/// The ports of one VM, as far as they are decided.
struct Allocation<'a> {
    state: &'a State,
    vm: &'a Vm,
    ports: Vec<Port>,
    misfits: Vec<(usize, Misfit)>,
}

impl<'a> Allocation<'a> {
    fn of(state: &'a State, vm: &'a Vm) -> Self {
        let mut allocation = Self { state, vm, ports: Vec::new(), misfits: Vec::new() };
        if (vm.spec.nics.is_empty() && vm.status.ports.is_empty()) || state.level() < Level::NETWORKS {
            return allocation;
        }
        for (index, nic) in vm.spec.nics.iter().enumerate() {
            let had = vm.status.ports.iter().find(|port| nic.has_port(port));
            match allocation.port_of(nic, had) {
                Ok(port) => allocation.ports.extend(port),
                Err(misfit) => {
                    allocation.misfits.push((index, misfit.of_nic(index)));
                    allocation.ports.extend(had.filter(|had| !allocation.ports.contains(had)).cloned());
                }
            }
        }
        // A guest may keep a NIC that was removed from the spec. Its rules must hold until it is gone.
        let has = |nics: &[Nic], port| nics.iter().any(|nic| nic.has_port(port));
        let leaving =
            vm.status.ports.iter().filter(|port| has(running_nics(vm), port) && !has(&vm.spec.nics, port));
        leaving.for_each(|port| allocation.keep_leaving(port));
        allocation
    }

    /// The guest goes on using this port. So it has the default route, and the settings of a NIC that waits to change its network.
    fn keep_leaving(&mut self, had: &Port) {
        let mut leaving = Port { publish: Vec::new(), floating: None, ..had.clone() };
        let network =
            self.state.network_named(&had.network).filter(|_| self.state.level() >= Level::MORE_NETWORKING);
        if let Some((successor, network)) =
            self.ports.iter_mut().find(|port| port.mac == had.mac).zip(network)
        {
            if network.spec.has_nat() && had.ip.is_some() {
                (leaving.publish, leaving.floating) =
                    (std::mem::take(&mut successor.publish), successor.floating.take());
            }
            if !network.spec.no_subnet && had.trunk.is_empty() {
                leaving.groups.extend(successor.groups.iter().cloned());
            }
        }
        let secondary = self.vm.status.ports.iter().filter(|other| had.has_router() && !other.has_router());
        for other in secondary {
            self.ports
                .iter_mut()
                .filter(|port| port.mac == other.mac)
                .for_each(|port| port.default_route = Some(false));
        }
        self.ports.push(leaving);
    }

    /// None: the NIC is not on a managed network.
    fn port_of(&self, nic: &Nic, had: Option<&Port>) -> Result<Option<Port>, Misfit> {
        let network = nic.network_name().and_then(|name| self.state.network_named(name));
        // The network of another project does not exist for a new NIC.
        let network =
            network.filter(|network| had.is_some() || network.spec.is_open_to(&self.vm.spec.project));
        let (Some(network), Some(mac)) = (network, nic.mac) else { return Ok(None) };
        settings::check(self.state, &self.vm.spec, network, nic)?;
        if network.spec.host_defined || (had.is_none() && self.runs_unmanaged(nic, network)) {
            return Ok(None);
        }
        let (ip, floating) = (self.address(nic, mac, network, had)?, self.floating(nic)?);
        let default_route = self.default_route(nic, had);
        let ip6 = nic.ip6.or_else(|| network.status.subnet6?.slaac(mac));
        let Nic { groups, allow_spoofing, publish, vlan, trunk, .. } = nic.clone();
        let network = network.metadata.name.clone();
        let port = Port {
            network,
            mac,
            ip,
            ip6,
            groups: groups
                .iter()
                .map(|name| self.state.unique_group_name(&self.vm.spec.project, name))
                .collect(),
            allow_spoofing,
            publish,
            vlan,
            trunk,
            floating,
            default_route,
        };
        self.refuse_taken(&port)?;
        Ok(Some(port))
    }

    /// Was the NIC connected to something else of this name? Then it stays there until the next start, also in a migration.
    fn runs_unmanaged(&self, nic: &Nic, network: &Network) -> bool {
        (network.metadata.name.as_str() == DEFAULT_NETWORK || self.vm.status.adoption.is_some())
            && running_nics(self.vm).iter().any(|running| running.is_same_device(nic))
    }

    /// A running guest keeps its address until it stops, even if another is reserved for it.
    fn address(
        &self,
        nic: &Nic,
        mac: Mac,
        network: &Network,
        had: Option<&Port>,
    ) -> Result<Option<Ipv4Addr>, Misfit> {
        let spec = &network.spec;
        let fits = |ip: &Ipv4Addr| {
            spec.subnet.is_some_and(|subnet| subnet.has_host(*ip)) && spec.router() != Some(*ip)
        };
        // After a restore, a guest that uses the address wins over a VM that only had it in the backup.
        let may_keep = |ip: &Ipv4Addr| has_guest(self.vm) || self.unadopted(network).all(|used| used != *ip);
        let kept = had.and_then(|had| had.ip).filter(fits).filter(may_keep);
        let reserved = spec.reserved.iter().find(|one| one.mac == Some(mac)).map(|one| one.ip);
        let Some(ip) =
            nic.ip.or(kept.filter(|_| has_guest(self.vm))).or(reserved).or(kept.filter(|_| !spec.no_dhcp))
        else {
            let last = nic.last_ip.filter(|ip| fits(ip) && !spec.no_dhcp && self.is_free(network, *ip));
            return last.map_or_else(|| self.free_address(network, mac), |ip| Ok(Some(ip)));
        };
        settings::refuse_reserved(spec, ip, Some(mac)).map(|()| Some(ip))
    }

    /// The addresses of guests on this network that are newer than a restored backup.
    fn unadopted(&self, network: &Network) -> impl Iterator<Item = Ipv4Addr> {
        let all = outlived::addresses(self.state, self.vm.metadata.uid);
        all.filter(|one| one.network == network.metadata.name).map(|one| one.ip)
    }

    /// Does a VM ask for it from its next start on? Then it is not handed out.
    fn is_awaited(&self, claim: Claim) -> bool {
        self.state.level() >= Level::ADMISSION
            && self.state.lookup::<Vm>(crate::Lookup::Awaits(claim)).next().is_some()
    }

    fn is_free(&self, network: &Network, ip: Ipv4Addr) -> bool {
        let mut asked =
            self.vm.spec.nics.iter().map(|nic| nic.ip).chain(self.ports.iter().map(|port| port.ip));
        let mut holders = self.state.holders(&Claim::Address(network.metadata.name.clone(), ip.into()));
        asked.all(|other| other != Some(ip))
            && holders.all(|holder| holder == self.vm.metadata.uid)
            && network.spec.reserved.iter().all(|one| one.ip != ip)
            && self.unadopted(network).all(|used| used != ip)
    }

    /// A NIC keeps its floating address when it moves to another network.
    fn floating(&self, nic: &Nic) -> Result<Option<Ipv4Addr>, Misfit> {
        let Some(request) = nic.floating else { return Ok(None) };
        let range = self.state.networking().floating_range.ok_or_else(|| {
            Invalid::new(
                "floating",
                "the cluster has no floating range",
                "none, until an admin runs `dunlin cluster set --floating-range`",
            )
        })?;
        let kept = self
            .vm
            .status
            .ports
            .iter()
            .filter(|port| nic.mac == Some(port.mac))
            .find_map(|port| port.floating);
        let is_free = |address: &Ipv4Addr| {
            self.state.holders(&Claim::Floating(*address)).next().is_none()
                && self.state.reservation(*address).is_none()
                && outlived::addresses(self.state, self.vm.metadata.uid).all(|one| one.ip != *address)
                && !self.is_awaited(Claim::Floating(*address))
                && self.ports.iter().all(|port| port.floating != Some(*address))
                && self.vm.spec.nics.iter().all(|nic| nic.floating != Some(Floating::Address(*address)))
        };
        let is_foreign = |address| {
            self.state.reservation(address).is_some_and(|one| one.spec.project != self.vm.spec.project)
        };
        match request.address().or(kept).or_else(|| range.addresses().find(is_free)) {
            Some(address) if is_foreign(address) => Err(Misfit::new(
                ErrorCode::InUse,
                "floating",
                format!("{address} is reserved by another project"),
            )),
            Some(address) if range.contains(address) => Ok(Some(address)),
            Some(address) => Err(Invalid::new(
                "floating",
                format!("{address} is not in the floating range"),
                range.to_string(),
            )
            .into()),
            None => Err(Misfit::new(
                ErrorCode::WrongState,
                "floating",
                format!("all addresses of the range {range} are in use"),
            )),
        }
    }

    /// A port from before the upgrade keeps its router, which its guest may rely on, until a NIC is chosen for the default route.
    fn default_route(&self, nic: &Nic, had: Option<&Port>) -> Option<bool> {
        let nics = &self.vm.spec.nics;
        let is_older =
            had.is_some_and(|had| had.default_route.is_none()) && !nics.iter().any(|nic| nic.default_route);
        let network = |nic: &Nic| Some(&self.state.network_named(nic.network_name()?)?.spec);
        let chosen = Nic::with_default_route(nics.iter().map(|nic| (nic, network(nic))));
        (self.state.level() >= Level::MORE_NETWORKING && !is_older)
            .then(|| chosen.is_some_and(|index| nics[index] == *nic))
    }

    /// None: the network assigns no addresses.
    fn free_address(&self, network: &Network, mac: Mac) -> Result<Option<Ipv4Addr>, Misfit> {
        let (name, Some(range)) = (&network.metadata.name, network.spec.assignable()) else {
            return Ok(None);
        };
        let (first, last) = range.into_inner();
        let offset = Fnv::of(&mac.0) % u64::from(last.to_bits() - first.to_bits() + 1);
        let hashed = Ipv4Addr::from_bits(first.to_bits() + u32::try_from(offset).unwrap_or(0));
        let asked = self.vm.spec.nics.iter().map(|nic| nic.ip).chain(self.ports.iter().map(|port| port.ip));
        let reserved: BTreeSet<_> = asked
            .chain([network.spec.router()])
            .flatten()
            .chain(network.spec.dns.iter().copied())
            .chain(network.spec.reserved.iter().map(|one| one.ip))
            .chain(self.unadopted(network))
            .collect();
        let search = |from: Ipv4Addr, count: usize| {
            let mut held = self.state.addresses_from(name, from).peekable();
            (from..=last).take(count).find(|ip| {
                while held.next_if(|held| held < ip).is_some() {}
                held.peek() != Some(ip)
                    && !reserved.contains(ip)
                    && !self.is_awaited(Claim::Address(name.clone(), (*ip).into()))
            })
        };
        let found = search(first, ORDERED_MAX)
            .or_else(|| search(hashed, usize::MAX))
            .or_else(|| search(first, usize::MAX));
        let message = || format!("all addresses of network {name} are in use, from {first} to {last}");
        found.map(Some).ok_or_else(|| Misfit::new(ErrorCode::WrongState, "ip", message()))
    }

    fn refuse_taken(&self, port: &Port) -> Result<(), Misfit> {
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
            match holder.and_then(|holder| self.taken(&claim, holder)) {
                Some(misfit) => return Err(misfit),
                None => own.push(claim),
            }
        }
        Ok(())
    }

    /// None: several can have this claim.
    fn taken(&self, claim: &Claim, holder: &Vm) -> Option<Misfit> {
        let (field, what) = match claim {
            Claim::Group(_) | Claim::Id(_) | Claim::Uuid(_) => return None,
            Claim::Mac(network, mac) => ("mac", format!("{mac} on network {network}")),
            Claim::Address(network, ip) => ("ip", format!("{ip} on network {network}")),
            Claim::Floating(address) => ("floating", address.to_string()),
            Claim::HostPort(transport, port) => ("publish", format!("port {port}/{transport}")),
        };
        let by = match holder.spec.project == self.vm.spec.project {
            true => format!("by VM {}", holder.metadata.name),
            false => "in another project".to_owned(),
        };
        let misfit = Misfit::new(ErrorCode::InUse, field, format!("{what} is in use {by}"));
        let misfit = Misfit { cause: format!("it is in use {by}"), ..misfit };
        Some(match claim {
            Claim::Address(_, ip) if ip.is_ipv6() => Misfit { field: "ip6".to_owned(), ..misfit },
            Claim::HostPort(transport, port) => Misfit { port: Some((*transport, *port)), ..misfit },
            Claim::Mac(..) => Misfit { cause: format!("its MAC address is in use {by}"), ..misfit },
            _ => misfit,
        })
    }
}
