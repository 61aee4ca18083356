//! What the gateway tells guests, and overlays that have none.

use std::net::Ipv6Addr;

use serde_json::json;

use crate::lab::{Lab, lease, vm};
use crate::namespace::{SILENCE, arrives, eventually};
use crate::overlay::{on_blue, with_blue};

#[test]
fn names_are_served_beside_a_server_of_the_host() {
    let mut lab = with_blue();
    lab.network("red", json!({"subnet": "10.91.0.0/24", "mtu": 1450, "reserved": ["10.91.0.9=vip"]}));
    lab.hosts[0].namespace.ip("route add 0.0.0.0/1 dev eth0");
    let _own = lab.hosts[0].namespace.udp("[::]:53");
    let guest = on_blue(&mut lab, 2, 0, json!({"publish": ["53:53"]}));
    lab.port(3, json!({"network": "red", "ip": "10.91.0.3"}));
    lab.port(4, json!({"network": "blue", "ip": "10.90.0.4"}));
    lab.port(5, json!({"network": "blue", "ip": "10.90.0.5"}));
    let second = serde_json::from_value(json!({"network": "red", "mac": "52:54:00:00:01:02"})).unwrap();
    lab.table.vms.get_mut(&vm(2)).unwrap().ports.push(second);
    for (entry, project) in lab.table.vms.values_mut().zip(["shop", "shop", "lab", "lab"]) {
        entry.project = project.parse().ok();
        // In `shop` it has the name that a VM of `lab` has in the cluster.
        entry.name_in_project = "vm5".parse().ok().filter(|_| entry.name.as_str() == "vm2");
    }
    lab.port(6, json!({"network": "blue", "ip": "10.90.0.6"}));
    lab.table.vms.get_mut(&vm(6)).unwrap().name = "vm5.lab".parse().unwrap();
    lab.send();
    for (query, answer) in [
        ("vm3.", "10.91.0.3"),
        ("vip.red.internal", "10.91.0.9"),
        ("10.91.0.3", "vm3.red.internal"),
        ("vm4.blue.internal", "10.90.0.4"),
        ("10.90.0.4", "NXDOMAIN"),
        ("vm4.", "SERVFAIL"),
        ("vm5.", "10.90.0.2"),
        ("vm5.blue.internal", "10.90.0.2"),
        ("vm5.shop.blue.dunlin.internal", "10.90.0.2"),
        ("vm4.shop.blue.dunlin.internal", "NXDOMAIN"),
        ("vm5.lab.blue.dunlin.internal", "10.90.0.5"),
        ("vm5.lab.blue.internal", "10.90.0.6"),
        ("vip.shop.red.dunlin.internal", "10.91.0.9"),
    ] {
        let output = guest.sh(&format!("busybox nslookup {query} 10.90.0.1 || true"));
        assert!(output.contains(answer), "{query}: {output}");
    }
}

#[test]
fn dhcp6_serves_any_link_local_address() {
    let mut lab = Lab::new();
    lab.network(
        "blue",
        json!({"subnet": "10.90.0.0/24", "subnet6": "fd00:90::/64", "mtu": 1450, "dhcp6": true}),
    );
    let guest = lab.guest(2, 0, json!({"network": "blue", "ip": "10.90.0.2", "ip6": "fd00:90::77"}));
    eventually("a router", || guest.sh("ip -6 route").contains("default").then_some(()));
    assert!(!guest.sh("ip -6 address").contains("fd00:90::5054"), "it was told to make an address");
    guest.ip("address flush dev eth0 scope link; address add fe80::1234/64 dev eth0 nodad");
    let (client, mut reply) = (guest.udp("[::]:546"), [0; 512]);
    client.set_read_timeout(Some(SILENCE)).unwrap();
    let solicit = b"\x01xid\0\x01\0\x04duid\0\x0e\0\0\0\x03\0\x0ciaid\0\0\0\0\0\0\0\0";
    let length = eventually("a reply", || {
        client.send_to(solicit, "[ff02::1:2]:547").and_then(|_| client.recv(&mut reply)).ok()
    });
    let message: dhcproto::v6::Message = dhcproto::Decodable::from_bytes(&reply[..length]).unwrap();
    let text = format!("{message:?}");
    assert!(
        ["Reply", "RapidCommit", "addr: fd00:90::77", "[fd00:90::1]", "blue.internal"]
            .iter()
            .all(|part| text.contains(part)),
        "{text}"
    );

    let gateway: Ipv6Addr = dunlin_model::network::link_local(dunlin_model::network::GATEWAY_MAC);
    let ping = format!("busybox ping -c 1 -W 1 {gateway}%eth0");
    guest.sh(&ping);
    // Without `nodad` the address is tentative for a moment, and the ping would come from the global one.
    guest.ip("address flush dev eth0 scope link; address add fe80::5054:ff:fe00:3/64 dev eth0 nodad");
    guest.sh(&format!("! {ping}"));
}

#[test]
fn a_lease_follows_its_network_and_port() {
    let mut lab = with_blue();
    let guest = on_blue(&mut lab, 2, 0, json!({"default_route": false}));
    let spec = &mut lab.table.networks.values_mut().next().unwrap().spec;
    (spec.subnet, spec.dns) = ("10.90.0.0/23".parse().ok(), vec![[10, 90, 0, 53].into()]);
    lab.send();
    let lease = lease(&guest);
    assert!(
        lease.contains("mask=23") && lease.contains("dns=10.90.0.53") && !lease.contains("router="),
        "{lease}"
    );
    eventually("the wider subnet", || {
        lab.hosts[0].namespace.sh("ip route").contains("10.90.0.0/23").then_some(())
    });

    guest.ip("link set eth0 mtu 1500");
    let [_, server] = guest.connect("192.0.2.100:80", &lab.switch);
    assert!(socket2::SockRef::from(&server).tcp_mss().unwrap() <= 1_410);
}

#[test]
fn an_overlay_without_a_subnet_carries_anything_but_not_to_its_host() {
    let mut lab = Lab::new();
    lab.network("drill", json!({"no_subnet": true, "mtu": 1450}));
    let server = lab.guest(2, 0, json!({"network": "drill", "ip": "192.0.2.200"}));
    let client = lab.guest(3, 1, json!({"network": "drill", "ip": "192.0.2.3"}));
    client.connect("192.0.2.200:80", &server);
    assert!(arrives(&server.udp("0.0.0.0:67"), &client.udp("192.0.2.3:68")));
    client.ip("neighbour add 192.0.2.2 lladdr fe:ff:ff:ff:ff:ff dev eth0");
    assert!(!arrives(&client.udp("0.0.0.0:0"), &lab.hosts[1].namespace.udp("192.0.2.2:9")));
}

#[test]
fn a_domain_and_records_are_served() {
    let mut lab = Lab::new();
    let records = ["git.example.org=192.0.2.7", "nas=10.90.0.8"];
    let reserved = ["10.90.0.2=52:54:00:00:00:02=web"];
    lab.network("blue", json!({"subnet": "10.90.0.0/24", "mtu": 1450, "domain": "lab.test", "dns_records": records, "reserved": reserved}));
    let guest = lab.guest(2, 0, json!({"network": "blue", "ip": "10.90.0.2"}));
    let first = lease(&guest);
    assert!(first.contains("domain=lab.test") && first.contains("hostname=web"), "{first}");
    let expect = |query: &str, answer: &str| {
        eventually(query, || {
            guest.sh(&format!("busybox nslookup {query} 10.90.0.1 || true")).contains(answer).then_some(())
        });
    };
    expect("vm2.lab.test", "10.90.0.2");
    expect("vm2.blue.internal", "10.90.0.2");
    expect("Git.Example.org", "192.0.2.7");
    expect("nas.lab.test", "10.90.0.8");
    expect("10.90.0.8", "nas.lab.test");
    expect("other.lab.test", "SERVFAIL");

    lab.table.networks.values_mut().for_each(|network| network.spec.authoritative = true);
    lab.send();
    expect("other.lab.test", "NXDOMAIN");
    lab.table.networks.values_mut().for_each(|network| network.spec.no_dns = true);
    lab.send();
    expect("vm2.lab.test", "REFUSED");
    assert!(!lease(&guest).contains("dns="));
}

#[test]
fn a_routed_guest_keeps_its_address_and_chooses_it_without_dhcp() {
    let mut lab = with_blue();
    lab.network("red", json!({"subnet": "10.91.0.0/24", "mtu": 1450, "routed": true, "no_dhcp": true}));
    lab.switch.ip("route add 10.90.0.0/15 via 192.0.2.1");
    let behind_nat = on_blue(&mut lab, 2, 0, json!({}));
    let guest = lab.guest(3, 0, json!({"network": "red", "ip": "10.91.0.3"}));
    guest.ip(
        "address flush dev eth0; address add 10.91.0.77/24 dev eth0; route replace default via 10.91.0.1",
    );
    assert!(!guest.reaches("192.0.2.100:80", &lab.switch), "a port with an address is held to it");

    lab.port(3, json!({"network": "red"}));
    let [_, server] = guest.connect("192.0.2.100:80", &lab.switch);
    assert_eq!(server.peer_addr().unwrap().ip().to_canonical().to_string(), "10.91.0.77");
    lab.switch.connect("10.91.0.77:80", &guest);
    assert!(!lab.switch.reaches("10.90.0.2:80", &behind_nat));
    assert!(!behind_nat.reaches("10.91.0.77:80", &guest));
    assert!(!guest.reaches("192.0.2.200:7400", &lab.switch), "that is the controller");
}

mod long {
    use super::*;

    #[test]
    fn a_guest_that_fills_the_table_of_connections_is_throttled_alone() {
        let mut lab = with_blue();
        let (flooder, other) = (on_blue(&mut lab, 2, 0, json!({})), on_blue(&mut lab, 3, 0, json!({})));
        let size = lab.hosts[0]
            .namespace
            .sh("cd /proc/sys/net/netfilter; echo 300 >nf_conntrack_udp_timeout; cat nf_conntrack_max");
        flooder.connect("192.0.2.100:80", &lab.switch);
        for source in 0..size.trim().parse::<usize>().unwrap() * 8 / 10 / 1_000 {
            let socket = flooder.udp(&format!("0.0.0.0:{}", 10_000 + source));
            (10_000..11_000).for_each(|port| drop(socket.send_to(b"x", ("192.0.2.100", port))));
        }
        lab.hosts[0].reports("blue", "10.90.0.2 cannot open more connections");
        eventually("the rule", || (!flooder.reaches("192.0.2.100:80", &lab.switch)).then_some(()));
        other.connect("192.0.2.100:80", &lab.switch);
    }
}
