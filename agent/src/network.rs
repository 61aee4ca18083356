//! Connects NICs on this host: to the hypervisor's NAT, or to a tap interface.
//!
//! A NIC with a port is on a managed network, and any other on one of the configuration. Taps are made with iproute2. The caller is
//! told which ones are made here, remembers them and has them removed. A tap that was there already is used and left alone.

pub(crate) mod seed;
pub(crate) mod shaping;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use dunlin_drivers::hypervisor::LaunchNic;
use dunlin_model::Name;
use dunlin_model::capabilities::DriverName;
use dunlin_model::fnv::Fnv;
use dunlin_model::network::{DEFAULT_NETWORK, HostNetwork};
use dunlin_model::vm::{Nic, NicNetwork};
use dunlin_network::{Mode, Networks};
use dunlin_program::{Deadline, command};
use thiserror::Error;

use crate::config::{Config, Network};
use crate::journal::Record;

/// Longest run of `ip` or `tc`. They take milliseconds, unless the kernel is busy with thousands of other links.
const TOOL_DEADLINE: Deadline = Deadline::After(std::time::Duration::from_secs(60));
/// Why a NIC cannot be connected.
#[derive(Debug, Error)]
pub(crate) enum NetworkError {
    /// The configuration of this agent has no such network.
    #[error("network {name} is not known on this host; it has: {known}")]
    Unknown {
        /// The network that the NIC names.
        name: Name,
        /// The networks that the configuration has.
        known: String,
    },
    /// The NIC has settings that only a managed network would enforce.
    #[error(
        "the NIC has no port on network {name}: that is not a managed network, or the NIC's settings do not fit it"
    )]
    NoPort {
        /// The network that the NIC names.
        name: Name,
    },
    /// The bridge of a network of the configuration does not exist.
    #[error("there is no bridge {0}, which is specified in the agent's --network")]
    NoBridge(String),
    /// A managed network cannot take the NIC.
    #[error("managed network: {0}")]
    Managed(#[from] dunlin_network::Error),
    /// A container has to create its interfaces itself, but one of this name exists.
    #[error("interface {interface} already exists, but a container has to create it")]
    Taken {
        /// The name of the interface.
        interface: String,
    },
    /// A program has failed.
    #[error("{arguments}: {words}")]
    Refused {
        /// Its command line.
        arguments: String,
        /// What it wrote to its standard error.
        words: String,
    },
}

/// A tap that a NIC needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tap {
    interface: String,
    /// The bridge of a network of the configuration.
    bridge: Option<String>,
    is_managed: bool,
    mtu: Option<u16>,
}

/// All networks of this host.
#[derive(Debug)]
pub(crate) struct HostNetworks {
    defined: BTreeMap<Name, Network>,
    pub(crate) managed: Networks,
}

impl HostNetworks {
    /// `file` keeps the state of managed networks.
    pub(crate) fn open(config: &Config, file: &Path) -> io::Result<Self> {
        let has_real_guests = config.qemu || config.lxc || config.uml || config.libvirt.is_some();
        let mode = match (has_real_guests, config.manages_networks) {
            (false, _) => Mode::Simulated,
            (true, true) => Mode::Kernel,
            (true, false) => Mode::Off,
        };
        let reserved = config
            .networks
            .iter()
            .filter(|(name, network)| name.as_str() != DEFAULT_NETWORK || **network != Network::User);
        let managed = Networks::open(dunlin_network::Config {
            file: file.to_owned(),
            // Only a simulated host has something else for an address.
            address: config.address.parse().unwrap_or([127, 0, 0, 1].into()),
            mode,
            reserved: reserved.map(|(name, _)| name.clone()).collect(),
            resolv_conf: "/etc/resolv.conf".into(),
            mount_table: "/proc/self/mounts".into(),
        })?;
        Ok(Self { defined: config.networks.clone(), managed })
    }

    /// A warning for each network of the configuration whose bridge does not exist.
    pub(crate) fn missing_bridges(&self) -> impl Iterator<Item = (Name, HostNetwork)> {
        self.defined.iter().filter_map(|(name, network)| match network {
            Network::Bridge(bridge) if !is_there(bridge) => Some((
                name.clone(),
                HostNetwork {
                    warning: NetworkError::NoBridge(bridge.clone()).to_string(),
                    ..HostNetwork::default()
                },
            )),
            _ => None,
        })
    }

    fn resolve(&self, record: &Record, index: usize, nic: &Nic) -> Result<Option<Tap>, NetworkError> {
        let Some(port) = self.managed.find(record.vm, nic) else {
            return resolve(&self.defined, record, index, nic);
        };
        Ok(Some(Tap {
            interface: tap_name(record, index),
            bridge: None,
            is_managed: true,
            mtu: port.network.spec.mtu,
        }))
    }

    /// The interfaces that have to be made for `nics`, so that they can be journaled before that.
    pub(crate) fn missing(&self, record: &Record, nics: &[Nic]) -> Result<Vec<String>, NetworkError> {
        let mut names = Vec::new();
        for (index, nic) in nics.iter().enumerate() {
            let Some(tap) = self.resolve(record, index, nic)? else { continue };
            names.push(tap.interface);
            names.extend((nic.limits.out_mib_s > 0).then(|| shaping::name(record, index)));
        }
        names.retain(|name| !is_there(name));
        Ok(names)
    }

    /// The host's ends of a container's NICs, which are veth pairs. The driver makes them.
    pub(crate) fn ends(&self, record: &Record, nics: &[Nic]) -> Result<Vec<LaunchNic>, NetworkError> {
        let end = |(index, nic)| {
            Ok(match self.resolve(record, index, nic)? {
                Some(Tap { interface, bridge, mtu, .. }) => LaunchNic::Veth { interface, bridge, mtu },
                None => LaunchNic::User,
            })
        };
        nics.iter().enumerate().map(end).collect()
    }

    /// Puts the rules for those ends in force, and connects the ones that exist to their managed networks.
    pub(crate) async fn attach_ends(&self, record: &Record, nics: &[Nic]) -> Result<(), NetworkError> {
        for (index, nic) in nics.iter().enumerate() {
            self.managed.attach(&tap_name(record, index), record.vm, nic).await?;
        }
        Ok(())
    }

    /// Makes the taps that are missing, and connects every NIC.
    pub(crate) async fn plug(&self, record: &Record, nics: &[Nic]) -> Result<Vec<LaunchNic>, NetworkError> {
        let mut plugged = Vec::with_capacity(nics.len());
        for (index, nic) in nics.iter().enumerate() {
            plugged.push(self.plug_one(record, index, nic).await?);
        }
        Ok(plugged)
    }

    /// Does the same for the NIC with that index.
    pub(crate) async fn plug_one(
        &self,
        record: &Record,
        index: usize,
        nic: &Nic,
    ) -> Result<LaunchNic, NetworkError> {
        let Some(tap) = self.resolve(record, index, nic)? else { return Ok(LaunchNic::User) };
        if let Some(bridge) = tap.bridge.clone().filter(|bridge| !is_there(bridge)) {
            return Err(NetworkError::NoBridge(bridge));
        }
        let was_there = is_there(&tap.interface);
        if !was_there {
            let is_qemu = record
                .assignment
                .as_ref()
                .is_some_and(|assignment| assignment.spec.driver == DriverName::Qemu);
            // A tap that the spec names may exist on another host, with one queue.
            add_tap(&tap.interface, is_qemu && matches!(nic.network, NicNetwork::Network(_))).await?;
        }
        self.managed.attach(&tap.interface, record.vm, nic).await?;
        if let Some(bridge) = &tap.bridge {
            ip(&["link", "set", "dev", &tap.interface, "master", bridge]).await?;
        }
        if !tap.is_managed {
            ip(&["link", "set", "dev", &tap.interface, "up"]).await?;
        }
        // An existing tap may still have the limits of another guest.
        if was_there || !nic.limits.is_none() {
            shaping::shape(&tap.interface, &shaping::name(record, index), nic.limits).await?;
        }
        Ok(LaunchNic::Tap { interface: tap.interface, mtu: tap.mtu })
    }

    /// Removes an interface, and then its rules.
    pub(crate) async fn unplug(&self, interface: &str) -> Result<(), NetworkError> {
        unplug(interface).await?;
        self.managed.detach(interface);
        Ok(())
    }
}

async fn add_tap(interface: &str, is_multiqueue: bool) -> Result<(), NetworkError> {
    let add = ["tuntap", "add", "dev", interface, "mode", "tap"];
    if !is_multiqueue {
        return ip(&add).await;
    }
    ip(&[&add[..], &["multi_queue"]].concat()).await?;
    shaping::remove_queueing(interface).await;
    Ok(())
}

/// The tap of a NIC without a port. None: it uses the hypervisor's NAT.
fn resolve(
    networks: &BTreeMap<Name, Network>,
    record: &Record,
    index: usize,
    nic: &Nic,
) -> Result<Option<Tap>, NetworkError> {
    match &nic.network {
        NicNetwork::User => Ok(None),
        NicNetwork::Tap(interface) => Ok(Some(Tap { interface: interface.clone(), ..Tap::default() })),
        NicNetwork::Network(name) if nic.needs_port() => Err(NetworkError::NoPort { name: name.clone() }),
        NicNetwork::Network(name) => match networks.get(name) {
            Some(Network::User) => Ok(None),
            Some(Network::Bridge(bridge)) => Ok(Some(Tap {
                interface: tap_name(record, index),
                bridge: Some(bridge.clone()),
                ..Tap::default()
            })),
            None => {
                let known: Vec<_> = networks.keys().map(Name::as_str).collect();
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                Err(NetworkError::Unknown { name: name.clone(), known })
            }
        },
    }
}

/// `dl` + ten hex digits for the VM + the NIC: within Linux's 15 bytes, and the same at every start.
pub(crate) fn tap_name(record: &Record, index: usize) -> String {
    // Release 0.3 took the beginning of the uid, which is a time: VMs that are created together have the same.
    let older = format!("dl{}n{index}", &record.vm.0.simple().to_string()[..10]);
    if record.taps.contains(&older) {
        return older;
    }
    format!("dl{:010x}n{index}", Fnv::of(record.vm.0.as_bytes()) & 0xff_ffff_ffff)
}

/// Refuses interfaces that exist and were not made for this container. Its own are made anew at each start, and vanish with it.
pub(crate) fn refuse_taken(names: &[String], own: &BTreeSet<String>) -> Result<(), NetworkError> {
    let taken = names.iter().find(|name| !own.contains(*name) && is_there(name));
    taken.map_or(Ok(()), |interface| Err(NetworkError::Taken { interface: interface.clone() }))
}

/// Removes an interface. It is no error if there is none.
async fn unplug(interface: &str) -> Result<(), NetworkError> {
    if !is_there(interface) {
        return Ok(());
    }
    ip(&["link", "delete", "dev", interface]).await
}

pub(crate) fn is_there(interface: &str) -> bool {
    Path::new("/sys/class/net").join(interface).exists()
}

pub(crate) async fn ip(arguments: &[&str]) -> Result<(), NetworkError> {
    run("ip", arguments).await.map(drop)
}

/// Runs a program, and returns what it prints.
pub(crate) async fn run(tool: &str, arguments: &[&str]) -> Result<String, NetworkError> {
    match dunlin_program::run(command(tool).args(arguments), TOOL_DEADLINE).await {
        Ok(output) => Ok(String::from_utf8_lossy(&output).into_owned()),
        Err(error) => Err(NetworkError::Refused {
            arguments: format!("{tool} {}", arguments.join(" ")),
            words: error.reason(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(uid: u128) -> Record {
        Record::new(dunlin_model::VmId(uuid::Uuid::from_u128(uid)), "web".parse().unwrap())
    }

    #[test]
    fn vms_of_one_instant_have_different_taps_and_running_ones_keep_theirs() {
        let (mut first, second) = (record(1), record(2));
        assert_ne!(tap_name(&first, 0), tap_name(&second, 0));
        first.taps.insert("dl0000000000n0".to_owned());
        assert_eq!(tap_name(&first, 0), "dl0000000000n0");
    }

    /// A NIC finds its network by name, an unknown one is refused by name, and a VM's taps never collide.
    #[test]
    fn networks_resolve() {
        let networks = BTreeMap::from([
            ("lan".parse().unwrap(), "bridge:br0".parse().unwrap()),
            ("nat".parse().unwrap(), Network::User),
        ]);
        let nic = |network| Nic { network, ..Default::default() };
        let record = record(7);
        let on = |index, network| resolve(&networks, &record, index, &nic(network));
        let named = |name: &str| NicNetwork::Network(name.parse().unwrap());

        assert_eq!(on(0, NicNetwork::User).unwrap(), None);
        assert_eq!(on(0, named("nat")).unwrap(), None);
        let [first, second] = [0, 15].map(|index| on(index, named("lan")).unwrap().unwrap());
        assert_eq!(first.bridge.as_deref(), Some("br0"));
        assert_ne!(first.interface, second.interface);
        assert!(second.interface.len() <= 15, "{}", second.interface);
        assert_eq!(
            on(0, named("san")).unwrap_err().to_string(),
            "network san is not known on this host; it has: lan, nat"
        );
        for bad in ["bridge:", "bridge:a/b", "tap", "bridge:far-too-long-name", "user:x"] {
            bad.parse::<Network>().unwrap_err();
        }
    }
}
