//! The settings of a local cluster, stored in its folder, so that a later `up` or `down` uses the same ones.

use std::path::Path;

use dunlin_model::capabilities::DriverName;
use dunlin_model::fnv::Fnv;
use serde::{Deserialize, Serialize};

use dunlin_commands::failure::Failure;

/// Version of the record's format.
pub(super) const VERSION: u32 = 1;
/// Name of the file in the cluster's folder.
const FILE: &str = "fleet.json";

/// The settings of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FleetRecord {
    pub(super) version: u32,
    pub(super) controllers: u8,
    pub(super) hosts: u8,
    pub(super) port: u16,
    pub(super) namespaces: bool,
    pub(super) subnet: String,
    /// Distinguishes the network interfaces of this cluster from those of others.
    pub(super) tag: String,
    pub(super) drivers: Vec<DriverName>,
    /// Whether this machine routes for the hosts. Clusters of releases up to 0.4 have no way out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_way_out: bool,
    /// Name of the context for this cluster.
    #[serde(default = "context", skip_serializing_if = "is_usual")]
    pub(super) context: String,
}

/// Default name of the context.
pub(super) fn context() -> String {
    "local".to_owned()
}

fn is_usual(name: &String) -> bool {
    *name == context()
}

impl FleetRecord {
    /// Reads the record from `dir`, if there is one.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join(FILE);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Failure::Io { what: format!("reading {}", path.display()), source }),
        };
        let record: Self = serde_json::from_slice(&text)
            .map_err(|e| Failure::Local(format!("{} is not a valid cluster record: {e}", path.display())))?;
        if record.version != VERSION {
            return Err(Failure::Local(format!(
                "{} was written by another version of Dunlin",
                path.display()
            )));
        }
        Ok(Some(record))
    }

    /// Writes the record to `dir`.
    pub(super) fn write(&self, dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(self).expect("a struct of plain fields is JSON");
        std::fs::write(dir.join(FILE), text)
            .map_err(Failure::io(format!("writing {}", dir.join(FILE).display())))
    }

    /// Removes the record from `dir`.
    pub(super) fn remove(dir: &Path) -> Result<(), Failure> {
        let path = dir.join(FILE);
        std::fs::remove_file(&path).map_err(Failure::io(format!("removing {}", path.display())))
    }

    /// Endpoints of the controllers for clients.
    pub(super) fn endpoints(&self) -> Vec<String> {
        (1..=self.controllers).map(|id| format!("https://{}", self.api_address(id))).collect()
    }

    /// Address of a controller for clients and agents.
    pub(super) fn api_address(&self, id: u8) -> String {
        format!("{}:{}", self.controller_host(), self.port + u16::from(id - 1) * 2)
    }

    /// Address of a controller for the other controllers.
    pub(super) fn raft_address(&self, id: u8) -> String {
        format!("{}:{}", self.controller_host(), self.port + u16::from(id - 1) * 2 + 1)
    }

    /// Address of a host.
    pub(super) fn host_address(&self, number: u8) -> String {
        if self.namespaces { format!("{}.{number}", self.subnet) } else { format!("127.0.0.{}", 10 + number) }
    }

    /// Address of this machine on the bridge.
    pub(super) fn controller_host(&self) -> String {
        if self.namespaces { format!("{}.254", self.subnet) } else { "127.0.0.1".to_owned() }
    }

    /// The first half of the IPv6 addresses on the bridge: a unique local prefix that is made of the IPv4 network.
    pub(super) fn prefix6(&self) -> String {
        format!("fd64:{}", self.subnet.replace('.', ":"))
    }

    /// Name of a host's network namespace.
    pub(super) fn namespace(&self, number: u8) -> String {
        format!("dunlin-{}-{number}", self.tag)
    }

    /// Name of the bridge between the hosts.
    pub(super) fn bridge(&self) -> String {
        format!("dl{}", self.tag)
    }
}

/// Six hex digits made from the path of the folder, short enough for the name of an interface.
pub(super) fn tag(dir: &Path) -> String {
    format!("{:06x}", Fnv::of(dir.as_os_str().as_encoded_bytes()) & 0x00ff_ffff)
}
