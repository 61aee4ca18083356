//! An entry of the table, shared by all sessions that send it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dunlin_model::network::{ClosedServer, NetworkChange};
use dunlin_model::{HostId, Name, VmId};

/// The value of an entry, or its removal.
#[derive(Debug)]
pub struct Entry {
    change: NetworkChange,
    encoded: OnceLock<Bytes>,
}

impl Entry {
    pub(super) fn new(change: NetworkChange) -> Arc<Self> {
        Arc::new(Self { change, encoded: OnceLock::new() })
    }

    /// The change that gives a table this entry.
    #[must_use]
    pub const fn change(&self) -> &NetworkChange {
        &self.change
    }

    /// Its encoding. Only the first session that sends the entry calls `encode`.
    pub fn encoded(&self, encode: impl FnOnce(NetworkChange) -> Bytes) -> Bytes {
        self.encoded.get_or_init(|| encode(self.change.clone())).clone()
    }
}

/// Identifies an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Network(Name),
    Group(Name),
    Vm(VmId),
    Host(HostId),
    Controllers,
    Closed(Box<ClosedServer>),
    BmcAddresses(String),
    OpenToGuests,
    FloatingRange,
}

impl Key {
    pub(super) fn of(change: &NetworkChange) -> Self {
        match change {
            NetworkChange::Network { name, .. } => Self::Network(name.clone()),
            NetworkChange::Group { name, .. } => Self::Group(name.clone()),
            NetworkChange::Vm { uid, .. } => Self::Vm(*uid),
            NetworkChange::Host { uid, .. } => Self::Host(*uid),
            NetworkChange::Controllers { .. } => Self::Controllers,
            NetworkChange::Closed { server, .. } => Self::Closed(server.clone().into()),
            NetworkChange::BmcAddresses { name, .. } => Self::BmcAddresses(name.clone()),
            NetworkChange::OpenToGuests { .. } => Self::OpenToGuests,
            NetworkChange::FloatingRange { .. } => Self::FloatingRange,
        }
    }

    /// The change that leaves the entry as it is in an empty table.
    pub(super) fn removal(&self) -> NetworkChange {
        match self.clone() {
            Self::Network(name) => NetworkChange::Network { name, value: None },
            Self::Group(name) => NetworkChange::Group { name, value: None },
            Self::Vm(uid) => NetworkChange::Vm { uid, value: None },
            Self::Host(uid) => NetworkChange::Host { uid, value: None },
            Self::Controllers => NetworkChange::Controllers { value: Vec::new() },
            Self::Closed(server) => NetworkChange::Closed { server: *server, value: false },
            Self::BmcAddresses(name) => NetworkChange::BmcAddresses { name, value: [].into() },
            Self::OpenToGuests => NetworkChange::OpenToGuests { value: [].into() },
            Self::FloatingRange => NetworkChange::FloatingRange { value: None },
        }
    }
}
