//! Derives the [`NetworkTable`] from the state, once for all hosts, and keeps its last changes for their sessions.

mod closed;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{
    ClosedServer, NetworkChange, NetworkOrder, NetworkPeer, NetworkTable, NetworkUpdate, VmPorts,
};
use dunlin_model::{HostId, Kind, Level, Object, Revision};
use dunlin_state::State;

use self::closed::ClosedServers;

/// Most changes that are kept. A host that has missed more is sent the whole table, which is hardly larger then.
const RECENT_MAX: usize = 8_192;

/// The table as of some revision.
#[derive(Debug, Default)]
pub struct NetworkFeed {
    revision: Revision,
    table: NetworkTable,
    /// Depends only on the content of the table, so a new leader has the same. It is 0 for an empty one.
    digest: u64,
    changes: u64,
    /// The last changes, each with the digest before it.
    recent: VecDeque<(u64, NetworkChange)>,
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
    /// The same.
    projects: bool,
}

impl Parts {
    fn of(state: &State) -> Self {
        Self {
            networks: state.networks().any(|network| !network.spec.host_defined),
            closed_servers: state.cluster().is_some_and(|cluster| cluster.spec.isolation.closed_ports),
            projects: state.level() >= Level::MORE_NETWORKING,
        }
    }
}

impl NetworkFeed {
    /// Catches up with a state, unless it has seen a newer one.
    pub fn advance(&mut self, state: &State) {
        if state.revision() <= self.revision {
            return;
        }
        let (digest, changes) = (self.digest, self.changes);
        let parts = Parts::of(state);
        match state.changes_after(self.revision) {
            Ok(changes) if parts == self.parts => self.follow(state, changes.map(|change| &*change.object)),
            _ => self.rebuild(state, parts),
        }
        self.revision = state.revision();
        self.changes = changes + u64::from(self.digest != digest);
    }

    /// Takes in what the name of a BMC resolves to. Empty: no BMC has that name any more.
    pub fn set_bmc_addresses(&mut self, name: String, value: BTreeSet<IpAddr>) {
        let digest = self.digest;
        self.bmc_addresses.remove(&name);
        self.bmc_addresses.extend((!value.is_empty()).then(|| (name.clone(), value.clone())));
        if self.parts.closed_servers {
            self.set(NetworkChange::BmcAddresses { name, value });
        }
        self.changes += u64::from(self.digest != digest);
    }

    /// How often the table has changed. Unlike the digest, this also tells of a change that was undone.
    #[must_use]
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// The message for a host whose table has this digest. None: it is up to date.
    #[must_use]
    pub fn update_from(&self, digest: u64) -> Option<NetworkUpdate> {
        if digest == self.digest {
            return None;
        }
        let first = self.recent.iter().rposition(|(before, _)| *before == digest);
        let changes = match first {
            Some(first) => self.recent.range(first..).map(|(_, change)| change.clone()).collect(),
            None => self.table.clone().into_changes(),
        };
        Some(NetworkUpdate { complete: first.is_none(), changes, digest: self.digest })
    }

    fn rebuild(&mut self, state: &State, parts: Parts) {
        let bmc_addresses = std::mem::take(self).bmc_addresses;
        self.parts = parts;
        let kinds = [Kind::Cluster, Kind::Network, Kind::SecurityGroup, Kind::Vm, Kind::Host, Kind::Pool];
        self.follow(state, kinds.into_iter().flat_map(|kind| state.objects_of(kind)).map(|object| &**object));
        for (name, value) in bmc_addresses {
            self.set_bmc_addresses(name, value);
        }
        self.recent.clear();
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
                    self.set(NetworkChange::FloatingRange { value: state.networking().floating_range });
                }
                Object::Migration(migration) => {
                    hosts.extend(migration.status.from.into_iter().chain(migration.status.to));
                }
                _ => {}
            }
            if let Some(change) = entry(state, object) {
                self.set(change);
            }
        }
        for uid in hosts {
            self.set(NetworkChange::Host { uid, value: peer(state, uid) });
        }
    }

    fn follow_closed(&mut self, state: &State, object: &Object) {
        let now = state.object(object.kind(), object.uid()).map(|now| &**now);
        if let Some(Object::Cluster(cluster)) = now {
            self.set(NetworkChange::OpenToGuests { value: cluster.spec.isolation.open_to_guests.clone() });
        }
        for change in self.closed.set(object.uid(), now.map(ClosedServer::of).unwrap_or_default()) {
            self.set(change);
        }
    }

    fn set(&mut self, change: NetworkChange) {
        let undo = self.table.apply(change.clone());
        if undo == change {
            return;
        }
        let before = self.digest;
        self.digest = before.wrapping_sub(hash(&undo)).wrapping_add(hash(&change));
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((before, change));
    }
}

/// Sums of FNV hashes of similar texts collide, so the hash is mixed once more.
fn hash(change: &NetworkChange) -> u64 {
    let mut sum = Fnv::default();
    serde_json::to_writer(&mut sum, change).expect("entries have string keys");
    Fnv::of(&sum.0.to_le_bytes())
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
            value: state.security_group_named(name).map(|group| group.spec.clone()),
        },
        Object::Vm(vm) => {
            let now = state.vm(vm.metadata.uid).filter(|now| !now.status.ports.is_empty());
            let value = now.map(|now| VmPorts {
                name: now.metadata.name.clone(),
                ports: now.status.ports.clone(),
                project: (state.level() >= Level::MORE_NETWORKING).then(|| now.spec.project.clone()),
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
