//! The check of a network, in which every host sends probes to all others.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Name;

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkCheck {
    /// Every host has the network, serves its guests, and has received packets of the full size from all others.
    pub passed: bool,
    /// The full size, bytes.
    pub mtu: u16,
    /// The result on each host.
    pub hosts: BTreeMap<Name, HostCheck>,
}

/// What one host has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCheck {
    /// Why it took no part; empty if it did.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Number of hosts whose probes have arrived.
    pub received_from: u32,
    /// The first few hosts of which no probe has arrived.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Name>,
    /// The largest size that has arrived from every host that got through, bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Chains of other firewalls that have dropped probes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub firewall: Vec<String>,
    /// What a guest on this host does not get: `DHCP`, `DNS` or `NAT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<String>,
    /// Commands for root on this host that open those firewalls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<String>,
}

/// Has a host send probes and listen for those of the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The network.
    pub network: Name,
    /// Tells the probes of this check from others.
    pub nonce: u64,
    /// The position of this host among all that take part.
    pub position: u16,
    /// How many take part.
    pub hosts: u16,
}

/// What a host has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResponse {
    /// The largest probe from the host at each position, bytes; 0 if there was none.
    pub largest_bytes: Vec<u16>,
    /// As in [`HostCheck`].
    pub firewall: Vec<String>,
    /// As in [`HostCheck`].
    pub blocked: Vec<String>,
    /// As in [`HostCheck`].
    pub remedies: Vec<String>,
}
