//! Derives the table of networks from the state, once for all hosts, and gives each the part that its guests need.

mod closed;
mod entry;
mod subscription;
mod topics;
mod update;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::network::{ClosedServer, NetworkChange, NetworkOrder, NetworkPeer, VmPorts};
use dunlin_model::{HostId, Kind, Level, Object, Revision, VmId};
use dunlin_state::State;

use self::closed::ClosedServers;
pub use self::entry::Entry;
pub use self::subscription::{Scope, Subscription};
use self::topics::TopicTable;
pub use self::update::Update;
use crate::{HostView, is_newer_than_backup};

/// The VMs whose networks and security groups a host needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guests {
    /// These.
    Known(BTreeSet<VmId>),
    /// Any: the cluster was restored, and does not know the NICs of some guest.
    Unknown,
}

impl Guests {
    /// Those that a host reports, and those that it is assigned.
    pub fn of(state: &State, view: &HostView, assigned: impl Iterator<Item = VmId>) -> Self {
        if view.vms.values().any(|seen| is_newer_than_backup(state, seen)) {
            return Self::Unknown;
        }
        Self::Known(view.vms.keys().copied().chain(assigned).collect())
    }
}

/// The table as of some revision.
#[derive(Debug, Default)]
pub struct NetworkFeed {
    revision: Revision,
    table: TopicTable,
    parts: Parts,
    closed: ClosedServers,
    /// What this controller has looked up, also while the table does not need it.
    bmc_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
}

/// The parts of the table that a cluster needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Parts {
    networks: bool,
    /// Needs feature level 5, at which no agent is connected that could not read it.
    closed_servers: bool,
    /// The entries of VMs depend on it.
    level: Level,
}

impl Parts {
    fn of(state: &State) -> Self {
        Self {
            networks: state.networks().any(|network| !network.spec.host_defined),
            closed_servers: state.cluster().is_some_and(|cluster| cluster.spec.isolation.closed_ports),
            level: state.level(),
        }
    }
}

impl NetworkFeed {
    /// Has it caught up with this state, or a newer one?
    #[must_use]
    pub fn has_seen(&self, state: &State) -> bool {
        state.revision() <= self.revision
    }

    /// Catches up with a state, unless it has seen a newer one.
    pub fn advance(&mut self, state: &State) {
        if self.has_seen(state) {
            return;
        }
        let parts = Parts::of(state);
        match state.changes_after(self.revision) {
            Ok(changes) if parts == self.parts => self.follow(state, changes.map(|change| &*change.object)),
            _ => self.rebuild(state, parts),
        }
        self.revision = state.revision();
    }

    /// Takes in what the name of a BMC resolves to. Empty: no BMC has that name any more.
    pub fn set_bmc_addresses(&mut self, name: String, value: BTreeSet<IpAddr>) {
        self.bmc_addresses.remove(&name);
        self.bmc_addresses.extend((!value.is_empty()).then(|| (name.clone(), value.clone())));
        if self.parts.closed_servers {
            self.table.set(NetworkChange::BmcAddresses { name, value });
        }
    }

    /// How often the table has changed.
    #[must_use]
    pub const fn changes(&self) -> u64 {
        self.table.version()
    }

    /// The message that a host with these guests lacks, if any, and its subscription once it has that.
    #[must_use]
    pub fn update(
        &self,
        sent: &Subscription,
        guests: &Guests,
        scope: Scope,
    ) -> (Option<Update>, Subscription) {
        match guests {
            Guests::Known(vms) => sent.update(&self.table, (sent.needs(&self.table, vms), vms), scope),
            // Such a guest must lose its address as soon as another VM has it.
            Guests::Unknown => {
                sent.update(&self.table, (self.table.all_topics(), &BTreeSet::new()), Scope::All)
            }
        }
    }

    fn rebuild(&mut self, state: &State, parts: Parts) {
        let Self { bmc_addresses, table, .. } = std::mem::take(self);
        (self.parts, self.table) = (parts, table.successor());
        let kinds = [
            Kind::Cluster,
            Kind::Network,
            Kind::SecurityGroup,
            Kind::Vm,
            Kind::Host,
            Kind::Pool,
            Kind::Source,
        ];
        self.follow(state, kinds.into_iter().flat_map(|kind| state.objects_of(kind)).map(|object| &**object));
        for (name, value) in bmc_addresses {
            self.set_bmc_addresses(name, value);
        }
        self.table.forget_recent();
    }

    /// Sets the entries that depend on these objects to what the state says now.
    fn follow<'a>(&mut self, state: &State, objects: impl Iterator<Item = &'a Object>) {
        let mut hosts = BTreeSet::new();
        for object in objects {
            if self.parts.closed_servers {
                self.follow_closed(state, object);
            }
            if !self.parts.networks {
                continue;
            }
            match object {
                // A host that a VM leaves has changed too, by what is reserved on it.
                Object::Host(host) => hosts.extend([host.metadata.uid]),
                Object::Vm(vm) => hosts.extend(vm.status.host),
                Object::Cluster(_) => {
                    self.table.set(NetworkChange::FloatingRange { value: state.networking().floating_range });
                }
                Object::Migration(migration) => {
                    hosts.extend(migration.status.from.into_iter().chain(migration.status.to));
                }
                _ => {}
            }
            if let Some(change) = entry(state, object) {
                self.table.set(change);
            }
        }
        for uid in hosts {
            self.table.set(NetworkChange::Host { uid, value: peer(state, uid) });
        }
    }

    fn follow_closed(&mut self, state: &State, object: &Object) {
        let now = state.object(object.kind(), object.uid()).map(|now| &**now);
        if let Some(Object::Cluster(cluster)) = now {
            self.table
                .set(NetworkChange::OpenToGuests { value: cluster.spec.isolation.open_to_guests.clone() });
        }
        for change in self.closed.set(object.uid(), now.map(ClosedServer::of).unwrap_or_default()) {
            self.table.set(change);
        }
    }
}

fn entry(state: &State, object: &Object) -> Option<NetworkChange> {
    let name = object.name();
    Some(match object {
        Object::Network(_) => {
            let network = state.network_named(name).filter(|network| !network.spec.host_defined);
            let value =
                network.map(|network| NetworkOrder { vni: network.status.vni, spec: network.effective() });
            NetworkChange::Network { name: name.clone(), value }
        }
        Object::SecurityGroup(_) => NetworkChange::Group {
            name: name.clone(),
            value: state.security_group_named(name).map(|group| {
                let mut spec = group.spec.clone();
                for peer in spec.rules.iter_mut().filter_map(|rule| rule.group.as_mut()) {
                    *peer = state.unique_group_name(&group.spec.project, peer);
                }
                spec
            }),
        },
        Object::Vm(vm) => {
            let now = state.vm(vm.metadata.uid).filter(|now| !now.status.ports.is_empty());
            let value = now.map(|now| VmPorts {
                name: now.metadata.name.clone(),
                name_in_project: now.status.name_in_project.clone(),
                ports: now.status.ports.clone(),
                project: (state.level() >= Level::MORE_NETWORKING).then(|| now.spec.project.clone()),
                has_project_domain: state.level() >= Level::PROJECT_DOMAINS,
            });
            NetworkChange::Vm { uid: vm.metadata.uid, value }
        }
        Object::Cluster(_) => {
            let controllers = state.cluster()?.status.controllers.iter();
            let value =
                controllers.map(|controller| controller.endpoint.trim_start_matches("https://").to_owned());
            NetworkChange::Controllers { value: value.collect() }
        }
        _ => return None,
    })
}

/// Both hosts of a migration get the VM's broadcasts, so that the destination is known before the hand-over.
fn peer(state: &State, host: HostId) -> Option<NetworkPeer> {
    let has = &state.host(host)?.status.capabilities;
    let moving = state.host_migrations(host).filter_map(|migration| state.vm(migration.spec.vm));
    let ports = state.host_vms(host).chain(moving).flat_map(|vm| &vm.status.ports);
    let networks = ports.map(|port| port.network.clone()).collect();
    let running = state.host_vms(host).filter(|vm| vm.status.host == Some(host));
    Some(NetworkPeer {
        address: has.address.parse().ok()?,
        other_addresses: has.other_addresses.clone(),
        networking: has.networking.clone(),
        floating: running.flat_map(|vm| &vm.status.ports).filter_map(|port| port.floating).collect(),
        networks,
    })
}

#[cfg(test)]
mod tests;
