//! An index of what VMs hold: ids, UUIDs, addresses, ports of hosts, and places in security groups.

use core::net::{IpAddr, Ipv4Addr};

use dunlin_model::network::{Floating, Networking, Port, Transport};
use dunlin_model::vm::{Mac, Nic, Vm};
use dunlin_model::{Level, Name, Object, VmId};
use uuid::Uuid;

use crate::State;
use crate::disks::volume;
use crate::tracked::TrackedSet;

/// Something that a VM or its port holds. Only groups are shared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A MAC address on a network.
    Mac(Name, Mac),
    /// An address on a network.
    Address(Name, IpAddr),
    /// A published port. It is held on all hosts, so that the VM can move to any.
    HostPort(Transport, u16),
    /// A floating address.
    Floating(Ipv4Addr),
    /// A place in a security group.
    Group(Name),
    /// The numeric id of a VM.
    Id(u32),
    /// A UUID beside the uid of a VM.
    Uuid(Uuid),
}

/// VMs by their claims.
pub(crate) type Claims = TrackedSet<(Claim, VmId)>;

/// All claims of a port.
pub(crate) fn of(port: &Port) -> impl Iterator<Item = Claim> {
    std::iter::once(Claim::Mac(port.network.clone(), port.mac))
        .chain(port.addresses().map(|address| Claim::Address(port.network.clone(), address)))
        .chain(port.publish.iter().map(|published| Claim::HostPort(published.transport, published.host)))
        .chain(port.floating.map(Claim::Floating))
        .chain(port.groups.iter().cloned().map(Claim::Group))
}

/// The NICs of the next start, if they may get other ports than the VM has: its pending ones, or those of an adopted guest without ports.
pub(crate) fn awaited_nics(vm: &Vm) -> Option<&[Nic]> {
    let lacks_port =
        |nic: &Nic| nic.network_name().is_some() && !vm.status.ports.iter().any(|port| nic.has_port(port));
    let is_adopted = vm.status.adoption.is_some()
        && (vm.status.host.is_some() || vm.status.saved.is_some())
        && vm.spec.nics.iter().any(lacks_port);
    vm.spec.next.as_deref().or(is_adopted.then_some(&vm.spec)).map(|spec| &spec.nics[..])
}

/// Says so if another VM waits for an address, port or volume that this one waits for.
pub(crate) fn contested(state: &State, vm: &Vm) -> Option<String> {
    let address = is_awaited_by_another(state, vm, awaited_nics(vm)?.iter().flat_map(asked_by))
        .then_some("address or port");
    let what = address.or_else(|| volume::is_contested(state, vm).then_some("volume"))?;
    Some(format!("another VM asks for the same {what} at its next start"))
}

/// Says so if a VM that comes back with these claims takes one that another VM waits for. `vm` is as it was before, if it existed.
pub(crate) fn preempted(state: &State, vm: &Vm, claims: impl Iterator<Item = Claim>) -> Option<String> {
    let sentence = "it takes an address or port that another VM asks for at its next start";
    (state.level() >= Level::ADMISSION && is_awaited_by_another(state, vm, claims))
        .then(|| sentence.to_owned())
}

/// Leaves out the claims that the VM holds already.
fn is_awaited_by_another(state: &State, vm: &Vm, claims: impl Iterator<Item = Claim>) -> bool {
    let held: Vec<Claim> = vm.status.ports.iter().flat_map(of).collect();
    let new = claims.filter(|claim| !held.contains(claim));
    new.flat_map(|claim| state.lookup::<Vm>(crate::Lookup::Awaits(claim)))
        .any(|other| other.metadata.uid != vm.metadata.uid)
}

/// What a NIC asks for by its own settings, and no other port may have.
pub(crate) fn asked_by(nic: &Nic) -> Vec<Claim> {
    let Some(network) = nic.network_name() else { return Vec::new() };
    let addresses = nic.ip.map(IpAddr::V4).into_iter().chain(nic.ip6.map(IpAddr::V6));
    addresses
        .map(|address| Claim::Address(network.clone(), address))
        .chain(nic.mac.map(|mac| Claim::Mac(network.clone(), mac)))
        .chain(nic.publish.iter().map(|published| Claim::HostPort(published.transport, published.host)))
        .chain(nic.floating.and_then(Floating::address).map(Claim::Floating))
        .collect()
}

/// Updates the index after a change of an object.
pub(crate) fn follow(claims: &mut Claims, old: Option<&Object>, new: Option<&Object>) {
    let (had, has) = (held(old), held(new));
    let Some(vm) = old.or(new).filter(|_| had != has).map(|object| VmId(object.uid())) else { return };
    had.0
        .iter()
        .flat_map(of)
        .chain(had.1.into_iter().flatten())
        .for_each(|claim| claims.remove(&(claim, vm)));
    has.0.iter().flat_map(of).chain(has.1.into_iter().flatten()).for_each(|claim| claims.insert((claim, vm)));
}

/// The ports of a VM, and its other claims.
fn held(object: Option<&Object>) -> (&[Port], [Option<Claim>; 2]) {
    match object {
        Some(Object::Vm(vm)) => {
            (&vm.status.ports, [vm.status.id.map(Claim::Id), vm.spec.uuid.map(Claim::Uuid)])
        }
        _ => (&[], [None, None]),
    }
}

impl State {
    /// The VMs that hold this.
    pub fn holders(&self, claim: &Claim) -> impl Iterator<Item = VmId> + use<'_> {
        self.holders_between(claim.clone(), claim.clone())
    }

    /// The VM of each port on a network.
    pub fn vms_on_network(&self, network: &Name) -> impl Iterator<Item = VmId> + use<'_> {
        self.holders_between(
            Claim::Mac(network.clone(), Mac([0; 6])),
            Claim::Mac(network.clone(), Mac([0xff; 6])),
        )
    }

    /// The IPv4 addresses that are held on a network, in order, from this one on.
    pub(crate) fn addresses_from(
        &self,
        network: &Name,
        first: Ipv4Addr,
    ) -> impl Iterator<Item = Ipv4Addr> + use<'_> {
        let key = |ip: Ipv4Addr, vm| (Claim::Address(network.clone(), ip.into()), VmId(vm));
        self.claims.range(key(first, Uuid::nil())..=key(Ipv4Addr::BROADCAST, Uuid::max())).filter_map(
            |(claim, _)| match claim {
                Claim::Address(_, IpAddr::V4(ip)) => Some(*ip),
                _ => None,
            },
        )
    }

    /// The VM of each floating address.
    pub fn vms_with_floating(&self) -> impl Iterator<Item = VmId> + use<'_> {
        self.holders_between(Claim::Floating(Ipv4Addr::UNSPECIFIED), Claim::Floating(Ipv4Addr::BROADCAST))
    }

    /// The addresses that the cluster hands out.
    #[must_use]
    pub fn networking(&self) -> Networking {
        self.cluster().map(|cluster| cluster.spec.networking).unwrap_or_default()
    }

    fn holders_between(&self, first: Claim, last: Claim) -> impl Iterator<Item = VmId> {
        self.claims.range((first, VmId(Uuid::nil()))..=(last, VmId(Uuid::max()))).map(|(_, vm)| *vm)
    }
}
