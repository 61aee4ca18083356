//! Counts the objects that name each closed server, so that hosts hear of a server once, however many VMs have disks there.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::network::{ClosedServer, NetworkChange};
use uuid::Uuid;

#[derive(Debug, Default)]
pub(super) struct ClosedServers {
    of_objects: BTreeMap<Uuid, BTreeSet<ClosedServer>>,
    counts: BTreeMap<ClosedServer, usize>,
}

impl ClosedServers {
    /// Notes the servers that an object names now. Returns the entries that may have changed.
    pub(super) fn set(&mut self, object: Uuid, servers: BTreeSet<ClosedServer>) -> Vec<NetworkChange> {
        let had = self.of_objects.remove(&object).unwrap_or_default();
        let mut changes = Vec::new();
        for server in had.symmetric_difference(&servers) {
            let others = self.counts.remove(server).unwrap_or(0) - usize::from(had.contains(server));
            let count = others + usize::from(servers.contains(server));
            self.counts.extend((count > 0).then(|| (server.clone(), count)));
            changes.push(NetworkChange::Closed { server: server.clone(), value: count > 0 });
        }
        self.of_objects.extend((!servers.is_empty()).then_some((object, servers)));
        changes
    }
}
