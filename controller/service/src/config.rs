//! The configuration of one controller.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

pub use dunlin_model::cluster::host_of;
use dunlin_model::{ControllerId, Invalid, Level, Name, Secret};
use dunlin_pki::{Clock, PublicFiles};

use crate::login::ProviderConfig;
use dunlin_raft::{Member, SnapshotPolicy, Timers};

/// Most controllers of a cluster: each write waits for a majority of them.
pub const CONTROLLERS_MAX: usize = 5;

/// Where the package `dunlin-selftest` has its guests.
pub const SELFTEST_GUESTS: &str = "/usr/lib/dunlin-selftest";

/// Name of a cluster that is founded without one.
pub const CLUSTER_NAME: &str = "dunlin";

/// Another controller, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its number.
    pub id: ControllerId,
    /// Where clients and agents reach it: `https://host:port`.
    pub api_endpoint: String,
    /// Where its raft transport listens: `host:port`.
    pub raft_endpoint: String,
}

/// Where libvirt's clients reach a controller, besides the port of the API and the socket in the data directory.
#[derive(Clone, Debug, Default)]
pub struct LibvirtConfig {
    /// The address for `qemu+tls`.
    pub listen: Option<SocketAddr>,
    /// Take the socket of `qemu:///system`.
    pub system_socket: bool,
    /// Ports on which displays are relayed to viewers.
    pub display_ports: dunlin_model::network::Ranges,
}

/// The configuration of one controller.
#[derive(Clone, Debug)]
pub struct Config {
    /// Number of this controller, from 1, which no other controller ever gets.
    pub id: ControllerId,
    /// The data directory, which no other process may use. Created when missing.
    pub data_dir: PathBuf,
    /// Where it listens for clients and agents.
    pub api_listen: SocketAddr,
    /// Where clients, agents and the other controllers reach that: `https://host:port`.
    pub api_endpoint: String,
    /// Where it listens for the raft transport of the other controllers.
    pub raft_listen: SocketAddr,
    /// Where the other controllers reach that: `host:port`.
    pub raft_endpoint: String,
    /// The other controllers. If the cluster's state has a list of them, that is used instead.
    pub peers: Vec<Peer>,
    /// Name of the cluster: a new one gets it, and the data of a cluster with another name are refused. None: `dunlin`, or any.
    pub cluster_name: Option<Name>,
    /// Form a new cluster of these controllers (this one and peers), unless this one already belongs to a cluster. All of them may be given
    /// the same list at every start. Empty: wait to be contacted.
    pub init: Vec<ControllerId>,
    /// One-time token to join an existing cluster; needed until this controller has an identity.
    pub token: Option<Secret>,
    /// Controllers of that cluster, which the token is sent to: `https://host:port`.
    pub join_at: Vec<String>,
    /// The clock by which certificates are checked.
    pub clock: Clock,
    /// The identity provider through which users may log in, if any.
    pub provider: Option<ProviderConfig>,
    /// An operator's own certificate, for browsers that use one of its names.
    pub public_certificate: Option<PublicFiles>,
    /// Where libvirt's clients reach it.
    pub libvirt: LibvirtConfig,
    /// The folder with the guests of the self-test, one for each architecture.
    pub selftest_guests: PathBuf,
    /// Intervals of heartbeats and elections.
    pub timers: Timers,
    /// When the log is compacted to a snapshot.
    pub snapshots: SnapshotPolicy,
    /// The highest feature level this controller reads: that of its release. A lower one is for tests of rolling upgrades.
    pub level: Level,
}

impl Config {
    /// A controller that forms a cluster of its own in `data_dir`.
    #[must_use]
    pub fn single(data_dir: PathBuf, api_listen: SocketAddr, raft_listen: SocketAddr, name: Name) -> Self {
        Self {
            id: ControllerId(1),
            data_dir,
            api_listen,
            api_endpoint: format!("https://{api_listen}"),
            raft_listen,
            raft_endpoint: raft_listen.to_string(),
            peers: Vec::new(),
            cluster_name: Some(name),
            init: vec![ControllerId(1)],
            token: None,
            join_at: Vec::new(),
            clock: Clock::system(),
            provider: None,
            public_certificate: None,
            libvirt: LibvirtConfig::default(),
            selftest_guests: SELFTEST_GUESTS.into(),
            timers: Timers::default(),
            snapshots: SnapshotPolicy::default(),
            level: Level::NEWEST,
        }
    }

    /// Refuses a configuration that contradicts itself.
    pub fn validate(&self) -> Result<(), Invalid> {
        let mut ids = BTreeSet::from([self.id]);
        validate_endpoint("api_endpoint", &self.api_endpoint)?;
        self.provider.iter().try_for_each(ProviderConfig::validate)?;
        for (index, peer) in self.peers.iter().enumerate() {
            let field = |name: &str| format!("peers[{index}].{name}");
            if peer.id.0 == 0 || !ids.insert(peer.id) {
                let problem = format!("{} is 0, this controller, or listed twice", peer.id);
                return Err(Invalid::new(field("id"), problem, "a different number for each controller"));
            }
            validate_endpoint(&field("api_endpoint"), &peer.api_endpoint)?;
        }
        if ids.len() > CONTROLLERS_MAX {
            return Err(Invalid::new("peers", format!("{} controllers", ids.len()), "1, 3 or 5 in total"));
        }
        for id in &self.init {
            if !ids.contains(id) {
                let problem = format!("controller {id} is neither this one nor a peer");
                return Err(Invalid::new("init", problem, "this controller and its peers"));
            }
        }
        if !self.init.is_empty() && !self.init.contains(&self.id) {
            return Err(Invalid::new(
                "init",
                "this controller is not in it",
                "a list that contains this controller",
            ));
        }
        Ok(())
    }

    /// The host name or address at which this controller is reached.
    pub fn api_host(&self) -> &str {
        host_of(&self.api_endpoint).unwrap_or_default()
    }

    /// The members of the cluster that this controller is to form; empty when it is not to form one.
    pub fn founders(&self) -> BTreeMap<ControllerId, Member> {
        let member =
            |raft: &str, api: &str| Member { raft: raft.to_owned(), api: api.to_owned(), store: None };
        let this = member(&self.raft_endpoint, &self.api_endpoint);
        let peers = self.peers.iter().map(|peer| (peer.id, member(&peer.raft_endpoint, &peer.api_endpoint)));
        let all = peers.chain([(self.id, this)]);
        all.filter(|(id, _)| self.init.contains(id)).collect()
    }
}

pub fn validate_endpoint(field: &str, endpoint: &str) -> Result<(), Invalid> {
    match endpoint.strip_prefix("https://").and_then(|rest| rest.rsplit_once(':')) {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(()),
        _ => Err(Invalid::new(field, format!("{endpoint:?} is not an endpoint"), "https://host:port")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A configuration that contradicts itself is refused with the field that does.
    #[test]
    fn contradictions_are_named() {
        let here: SocketAddr = "127.0.0.1:7000".parse().unwrap();
        let good = Config::single("/tmp/x".into(), here, here, "c".parse().unwrap());
        assert_eq!(good.validate(), Ok(()));
        assert_eq!(good.founders().len(), 1);
        let peer = |id, api: &str| Peer {
            id: ControllerId(id),
            api_endpoint: api.into(),
            raft_endpoint: "127.0.0.2:7001".into(),
        };
        let check = |config: Config, field: &str| {
            assert_eq!(config.validate().map_err(|e| e.field), Err(field.to_owned()));
        };
        let with = |peers: Vec<Peer>| Config { peers, ..good.clone() };
        let init = |init: &[u64]| init.iter().map(|id| ControllerId(*id)).collect();
        check(with(vec![peer(1, "https://127.0.0.2:7000")]), "peers[0].id");
        check(with(vec![peer(2, "127.0.0.2:7000")]), "peers[0].api_endpoint");
        check(with((2..8).map(|id| peer(id, "https://h:1")).collect()), "peers");
        check(Config { api_endpoint: "https://:7000".into(), ..good.clone() }, "api_endpoint");
        check(Config { init: init(&[1, 2]), ..good.clone() }, "init");
        check(Config { init: init(&[2]), ..with(vec![peer(2, "https://h:1")]) }, "init");
    }
}
