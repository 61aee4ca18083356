//! The servers that guests must not reach in a cluster with `isolation.closed_ports`.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The port of NFS, unless an option of the mount names another.
const NFS_PORT: u16 = 2_049;

/// A server that trusts the addresses of hosts, or controls their machines.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedServer {
    /// What it serves.
    pub service: ClosedService,
    /// Its name or address, without brackets.
    pub host: String,
    /// The port that hosts or controllers use. Its service may have more.
    pub port: u16,
}

/// What a [`ClosedServer`] serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClosedService {
    /// NFS.
    Nfs,
    /// Stands for the NFS servers in each host's mount table, and has neither host nor port.
    MountedNfs,
    /// iSCSI or NBD, to which QEMU connects itself.
    Disk,
    /// A monitor of Ceph, to which QEMU connects itself.
    Ceph,
    /// The API of a vCenter, an ESXi host or an oVirt engine.
    Source,
    /// A BMC. It stays last, so that hosts find the few other servers without passing thousands of these.
    Bmc,
}

impl ClosedServer {
    /// An NFS server, with the port from these options of nfs(5).
    #[must_use]
    pub fn nfs(host: &str, options: &str) -> Self {
        let port =
            options.split(',').filter_map(|option| option.strip_prefix("port=")?.parse().ok()).next_back();
        Self::new(ClosedService::Nfs, host, port.filter(|port| *port > 0).unwrap_or(NFS_PORT))
    }

    /// Its address, unless it is known by a name.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// The name that has to be looked up, if it has one.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        (!self.host.is_empty() && self.address().is_none()).then_some(&self.host)
    }

    pub(crate) fn new(service: ClosedService, host: &str, port: u16) -> Self {
        Self { service, host: host.to_ascii_lowercase(), port }
    }
}
