//! The names of the interfaces that this crate makes. It removes any other interface with such a name.

use dunlin_model::network::{BRIDGE_PREFIX, NetworkOrder};

pub(crate) const BRIDGE: &str = BRIDGE_PREFIX;
/// It carries all encrypted overlays.
pub(crate) const WIREGUARD: &str = "dlwg0";
pub(crate) const VXLAN: &str = "dlvx";
const VLAN: &str = "dlvl";
const PROBE_PORT: &str = "dlpp";
const PROBE_END: &str = "dlpe";

/// The bridge of a network's guests.
pub(crate) fn bridge(network: &NetworkOrder) -> String {
    network.spec.bridge_name(network.vni)
}

/// The port by which that bridge reaches other hosts, unless an admin has made the bridge.
pub(crate) fn uplink(network: &NetworkOrder) -> Option<String> {
    match (&network.spec.uplink, network.spec.vlan) {
        (Some(_), Some(_)) => Some(numbered(VLAN, network.vni)),
        (Some(uplink), None) => Some(uplink.clone()),
        (None, _) => network.spec.is_overlay().then(|| numbered(VXLAN, network.vni)),
    }
}

/// The veth pair of a check: its port on the bridge, and the end that stands for a guest.
pub(crate) fn probe(nonce: u64) -> [String; 2] {
    [PROBE_PORT, PROBE_END].map(|prefix| numbered(prefix, nonce & 0xff_ffff))
}

/// Has this crate made the interface? The end of a probe does not count, because it goes with its port.
pub(crate) fn is_ours(name: &str) -> bool {
    let mut numbers =
        [BRIDGE, VXLAN, VLAN, PROBE_PORT].into_iter().filter_map(|prefix| name.strip_prefix(prefix));
    name == WIREGUARD
        || numbers.any(|number| number.len() == 6 && number.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

fn numbered(prefix: &str, number: impl std::fmt::LowerHex) -> String {
    format!("{prefix}{number:06x}")
}
