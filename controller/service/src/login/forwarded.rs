//! Finds the address of a client behind reverse proxies.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use dunlin_model::network::Subnet;

/// The client of a request from `peer` with this `X-Forwarded-For`.
///
/// Each proxy appends the address that it was called from, so the list is read from its end, for as long as its writer is trusted. The
/// client may have made up the rest.
pub fn client(peer: IpAddr, forwarded_for: &str, trusted: &BTreeSet<Subnet>) -> IpAddr {
    let mut client = peer;
    for hop in forwarded_for.rsplit(',').map_while(address) {
        if !trusted.iter().any(|subnet| subnet.contains(client.to_canonical())) {
            break;
        }
        client = hop;
    }
    client
}

/// Some proxies add a port or brackets.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let with_port = text.parse::<SocketAddr>().map(|socket| socket.ip());
    with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok().map(|ip: IpAddr| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_trusted_proxies_wrote_counts() {
        let trusted = ["10.0.0.0/24".parse().unwrap()].into();
        for (peer, header, expected) in [
            ("192.0.2.7", "198.51.100.1", "192.0.2.7"),
            ("10.0.0.1", "192.0.2.7", "192.0.2.7"),
            ("::ffff:10.0.0.1", "192.0.2.7:4711 , 10.0.0.2", "192.0.2.7"),
            ("10.0.0.1", "[2001:db8::1]", "2001:db8::1"),
            ("10.0.0.1", "unknown", "10.0.0.1"),
            ("10.0.0.1", "", "10.0.0.1"),
        ] {
            for forged in ["", "203.0.113.9,", "203.0.113.9, 10.0.0.3, ", "é,,"] {
                let found = client(peer.parse().unwrap(), &format!("{forged}{header}"), &trusted);
                assert_eq!(found.to_string(), expected, "{forged}{header} from {peer}");
            }
        }
    }
}
