//! The configuration with which an agent is started. The command line checks it; nothing here touches the host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use dunlin_model::{Invalid, Labels, Level, Name, Secret};

/// The configuration of the agent of one host.
#[derive(Clone, Debug)]
pub struct Config {
    /// Folder of everything that the agent keeps: identity, journal, images, volumes, and the drivers' own state.
    pub data_dir: PathBuf,
    /// Endpoints of controllers, `https://ADDRESS:PORT` or `ADDRESS:PORT`. The identity remembers more of them; at
    /// least one is needed to join.
    pub controllers: Vec<String>,
    /// Join token, needed until the host has joined.
    pub token: Option<Secret>,
    /// Name under which the host joins.
    pub name: Name,
    /// Labels with which the host joins.
    pub labels: Labels,
    /// Address at which other hosts reach this one, for overlays and migrations.
    pub address: String,
    /// Address on which migrations are received instead.
    pub migration_address: Option<String>,
    /// Run guests with QEMU.
    pub qemu: bool,
    /// The program of QEMU. None: the driver looks for it.
    pub qemu_program: Option<PathBuf>,
    /// Run guests with the libvirt daemon at this URI.
    pub libvirt: Option<String>,
    /// URI at which agents of other hosts reach that daemon for migrations; `ADDRESS` in it stands for this host's address. Without it they
    /// use TLS at that address.
    pub libvirt_peer: Option<String>,
    /// Run containers with LXC.
    pub lxc: bool,
    /// Run guests with User Mode Linux.
    pub uml: bool,
    /// Run simulated guests, on a simulated host of this size.
    pub test: Option<SimulatedHost>,
    /// Most space that downloaded images may take, MiB. Images that a VM here needs are kept even beyond it.
    pub image_cache_mib: u64,
    /// Loopback address at which metrics and health are served. None: they are not served.
    pub metrics_listen: Option<SocketAddr>,
    /// The highest feature level this agent reads: that of its release. A lower one is for tests of rolling upgrades.
    pub level: Level,
    /// Networks that NICs of VMs on this host may name.
    pub networks: BTreeMap<Name, Network>,
    /// The program that a rolling maintenance runs on this host.
    pub maintenance_program: Option<PathBuf>,
    /// Whether it may change links and firewall for managed networks.
    pub manages_networks: bool,
}

/// The size of a simulated host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimulatedHost {
    /// CPUs.
    pub cpus: u32,
    /// Memory, MiB.
    pub mem_mib: u64,
}

/// What stands behind a network's name on this host. Reads as `user` or `bridge:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Network {
    /// The hypervisor's own NAT.
    User,
    /// An existing bridge of the kernel; each NIC gets a tap on it.
    Bridge(String),
}

impl std::fmt::Display for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::User => f.write_str("user"),
            Self::Bridge(bridge) => write!(f, "bridge:{bridge}"),
        }
    }
}

impl FromStr for Network {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let sound = |name: &str| (1..=15).contains(&name.len()) && !name.contains(['/', ' ', ':']);
        match text.split_once(':') {
            None if text == "user" => Ok(Self::User),
            Some(("bridge", bridge)) if sound(bridge) => Ok(Self::Bridge(bridge.to_owned())),
            _ => Err(Invalid::new("network", format!("{text:?} is invalid"), "user or bridge:INTERFACE")),
        }
    }
}
