//! Overlays in WireGuard.

use serde_json::json;

use crate::lab::Lab;

#[test]
fn a_host_that_cannot_encrypt_lacks_the_network() {
    let mut lab = Lab::new();
    // For a kernel that has WireGuard.
    std::fs::write(lab.hosts[0].config.file.with_extension("key"), "damaged").unwrap();
    lab.network("vault", json!({"subnet": "10.92.0.0/24", "mtu": 1370, "encrypted": true}));
    lab.hosts[0].reports("vault", "it cannot encrypt");
}

mod nested {
    use std::io::Read as _;

    use socket2::{Domain, Socket, Type};

    use super::*;
    use crate::namespace::{Namespace, SILENCE, arrives, eventually, received};

    const SECRET: &[u8] = b"a secret of the guests";

    /// Sends a datagram from one guest to the other. Returns whether it has arrived, and whether the switch has seen its text.
    fn capture(lab: &Lab, [from, to]: &[Namespace; 2], address: &str) -> (bool, bool) {
        let all_protocols = i32::from(3_u16.to_be()).into();
        let mut wire =
            lab.switch.enter(|| Socket::new(Domain::PACKET, Type::RAW, Some(all_protocols)).unwrap());
        wire.set_read_timeout(Some(SILENCE)).unwrap();
        let (server, mut frame, mut is_seen) = (to.udp(address), [0; 2_048], false);
        from.udp("0.0.0.0:0").send_to(&SECRET.repeat(60), address).unwrap();
        while let Ok(length) = wire.read(&mut frame) {
            is_seen |= frame[..length].windows(SECRET.len()).any(|part| part == SECRET);
        }
        (received(&server) > 0, is_seen)
    }

    #[test]
    fn a_capture_shows_no_payload() {
        let mut lab = Lab::new();
        lab.network("open", json!({"subnet": "10.90.0.0/24", "mtu": 1450}));
        lab.network("vault", json!({"subnet": "10.92.0.0/24", "mtu": 1370, "encrypted": true}));
        [0, 1].into_iter().for_each(|host| lab.relay(host, |report| !report.wireguard_key.is_empty()));
        let [open, vault] = [("open", 90), ("vault", 92)].map(|(network, number)| {
            let guests = [0, 1].map(|host| {
                lab.guest(
                    number + host,
                    host.into(),
                    json!({"network": network, "ip": format!("10.{number}.0.1{host}")}),
                )
            });
            eventually(network, || {
                arrives(&guests[0].udp("0.0.0.0:0"), &guests[1].udp(&format!("10.{number}.0.11:9")))
                    .then_some(())
            });
            guests
        });
        assert!(capture(&lab, &open, "10.90.0.11:9").1);
        eventually("the datagram", || {
            let (has_arrived, is_seen) = capture(&lab, &vault, "10.92.0.11:9");
            assert!(!is_seen);
            has_arrived.then_some(())
        });

        lab.hosts[0].agent = None;
        lab.hosts[0].namespace.ip("link delete dlwg0; route add default via 2001:db8::100");
        assert_eq!(capture(&lab, &vault, "10.92.0.11:9"), (false, false));
    }
}
