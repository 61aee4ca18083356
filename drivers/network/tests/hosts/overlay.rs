//! Overlays: rules, isolation, the gateway's services, and repairs.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::lab::{Lab, lease, vm};
use crate::namespace::{LIMIT, Namespace, arrives, eventually, received};

pub(crate) fn with_blue() -> Lab {
    let mut lab = Lab::new();
    lab.network("blue", json!({"subnet": "10.90.0.0/24", "subnet6": "fd00:90::/64", "mtu": 1450}));
    lab
}

/// A port with 10.90.0.NUMBER, and the IPv6 address that follows from its MAC address.
pub(crate) fn port(number: u8, mut settings: Value) -> Value {
    (settings["network"], settings["ip"]) = (json!("blue"), json!(format!("10.90.0.{number}")));
    settings["ip6"] = json!(format!("fd00:90::5054:ff:fe00:{number}"));
    settings
}

pub(crate) fn on_blue(lab: &mut Lab, number: u8, host: usize, settings: Value) -> Namespace {
    lab.guest(number, host, port(number, settings))
}

/// The server sends, which no rule of the client allows. It is more than a window, so that older entries of conntrack do not fit.
pub(crate) fn carries([client, server]: &mut [TcpStream; 2]) {
    for _ in 0..64 {
        server.write_all(&[7; 8_192]).unwrap();
        client.read_exact(&mut [0; 8_192]).unwrap();
    }
}

#[test]
fn groups_are_stateful_and_move_with_their_guest() {
    let mut lab = with_blue();
    lab.group("web", &[]);
    lab.group("db.eu-1", &["tcp/5432 from web", "icmp from 10.90.0.0/24"]);
    let web = on_blue(&mut lab, 2, 0, json!({"groups": ["web"]}));
    let db = on_blue(&mut lab, 3, 0, json!({"groups": ["db.eu-1"]}));
    let other = on_blue(&mut lab, 4, 1, json!({}));
    let addresses = ["10.90.0.3:5432", "[fd00:90::5054:ff:fe00:3]:5432"];
    let mut connections = addresses.map(|address| web.connect(address, &db));
    carries(&mut db.connect("10.90.0.4:80", &other));
    assert!(addresses.iter().all(|address| !other.reaches(address, &db)));
    assert!(!web.reaches("10.90.0.3:22", &db) && !db.reaches("10.90.0.2:5432", &web));
    carries(&mut web.connect("192.0.2.100:80", &lab.switch));

    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        lab.migrate(2, from, to);
        connections.iter_mut().for_each(carries);
    }
    assert!(!other.reaches("10.90.0.2:80", &web));

    lab.group("web", &["tcp/80,8000-8100", "any to db.eu-1"]);
    carries(&mut other.connect("10.90.0.2:8050", &web));
    web.connect(addresses[0], &db);
    assert!(!web.reaches("10.90.0.4:80", &other) && !web.reaches("192.0.2.100:80", &lab.switch));
}

#[test]
fn a_guest_sends_only_with_its_own_addresses() {
    let mut lab = with_blue();
    let (liar, victim) = (on_blue(&mut lab, 2, 0, json!({})), on_blue(&mut lab, 3, 1, json!({})));
    let targets = ["10.90.0.3:9", "[fd00:90::5054:ff:fe00:3]:9"].map(|address| {
        liar.connect(address, &victim);
        victim.udp(address)
    });
    liar.ip("address add 10.90.0.99/32 dev eth0; address add fd00:90::99/128 dev eth0 nodad");
    let false_sources = ["10.90.0.99:0", "[fd00:90::99]:0"].map(|address| liar.udp(address));
    assert!(!arrives(&false_sources[0], &targets[0]) && !arrives(&false_sources[1], &targets[1]));
    assert!(!victim.reaches("10.90.0.99:80", &liar) && !victim.reaches("[fd00:90::99]:80", &liar));
    assert!(!victim.sh("ip neighbour show 10.90.0.99; ip neighbour show fd00:90::99").contains("lladdr"));
    assert!(!arrives(&liar.udp("10.90.0.2:67"), &victim.udp("10.90.0.3:68")), "a DHCP server");

    lab.port(2, port(2, json!({"allow_spoofing": true})));
    victim.connect("10.90.0.99:80", &liar);
    assert!(arrives(&false_sources[0], &targets[0]) && arrives(&false_sources[1], &targets[1]));
    assert!(!arrives(&false_sources[0], &lab.switch.udp("192.0.2.200:9")));
}

#[test]
fn guests_reach_the_outside_and_nothing_of_the_cluster() {
    let mut lab = with_blue();
    lab.network("red", json!({"subnet": "10.91.0.0/24", "isolated": true, "mtu": 1450}));
    let _busy = lab.hosts[0].namespace.udp("192.0.2.1:123");
    let blue = on_blue(&mut lab, 2, 0, json!({"publish": ["8080:80", "123:123/udp"]}));
    let red = lab.guest(3, 0, json!({"network": "red", "ip": "10.91.0.3"}));
    let (outside, [own, other]) = (&lab.switch, lab.hosts.each_ref().map(|host| &host.namespace));
    for (to, host) in [("192.0.2.100:80", "192.0.2.1"), ("[2001:db8::100]:80", "2001:db8::1")] {
        assert_eq!(blue.connect(to, outside)[1].peer_addr().unwrap().ip().to_canonical().to_string(), host);
    }
    for (client, to) in [(outside, "192.0.2.1:8080"), (other, "[2001:db8::1]:8080"), (own, "192.0.2.1:8080")]
    {
        carries(&mut client.connect_through(to, (&blue, 80)));
    }
    lab.hosts[0].reports("blue", "port 123/udp is not published");

    outside.ip("route add 10.90.0.0/15 via 192.0.2.1");
    for (from, to, address) in [
        (&blue, own, "10.90.0.1:9"),
        (&blue, own, "192.0.2.1:9"),
        (&blue, other, "192.0.2.2:9"),
        (&blue, other, "[2001:db8::2]:9"),
        (&blue, outside, "192.0.2.200:9"),
        (&blue, outside, "192.0.2.100:4789"),
        (&blue, &red, "10.91.0.3:9"),
        (&red, &blue, "10.90.0.2:9"),
        (&red, outside, "192.0.2.100:9"),
        (outside, &blue, "10.90.0.2:9"),
    ] {
        assert!(!arrives(&from.udp("[::]:0"), &to.udp(address)), "{address}");
    }
}

#[test]
fn only_the_tunnels_of_hosts_can_send_vxlan() {
    let mut lab = with_blue();
    let guest = on_blue(&mut lab, 2, 0, json!({}));
    let mut packet = vec![8, 0, 0, 0, 0, 0, 1, 0];
    let frame = etherparse::PacketBuilder::ethernet2([2; 6], [0x52, 0x54, 0, 0, 0, 2]).ipv4(
        [10, 90, 0, 9],
        [10, 90, 0, 2],
        1,
    );
    frame.udp(9, 9).write(&mut packet, b"x").unwrap();
    let (target, peer) = (guest.udp("10.90.0.2:9"), &lab.hosts[1].namespace);
    guest.connect("192.0.2.100:80", &lab.switch);
    for (sender, from, expected) in
        [(&lab.switch, "0.0.0.0:62000", 0), (peer, "0.0.0.0:40000", 0), (peer, "0.0.0.0:62000", 1)]
    {
        sender.udp(from).send_to(&packet, "192.0.2.1:4789").unwrap();
        assert_eq!(received(&target), expected, "{from}");
    }
}

#[test]
fn dhcp_and_dns_work_without_a_leader_and_under_a_flood() {
    let mut lab = with_blue();
    let (guest, flooder) = (on_blue(&mut lab, 2, 0, json!({})), on_blue(&mut lab, 3, 0, json!({})));
    lab.hosts[0].agent = None;
    lab.hosts[0].start();
    lease(&flooder);
    let flood = flooder.udp("0.0.0.0:0");
    flood.set_broadcast(true).unwrap();
    for to in ["10.90.0.1:53", "10.90.0.1:67", "10.90.0.255:9"].repeat(20_000) {
        flood.send_to(&[0; 300], to).unwrap();
    }
    let counters: Value = serde_json::from_str(&guest.sh("ip -j -s link show eth0")).unwrap();
    assert!(
        (1_000..10_000).contains(&counters[0]["stats64"]["rx"]["packets"].as_u64().unwrap()),
        "{counters}"
    );

    let lease = lease(&guest);
    for line in [
        "ip=10.90.0.2",
        "mask=24",
        "router=10.90.0.1",
        "dns=10.90.0.1",
        "domain=blue.internal",
        "mtu=1450",
        "hostname=vm2",
    ] {
        assert!(lease.lines().any(|has| has == line), "{line}: {lease}");
    }
    for (query, answer) in [
        ("VM3.Blue.internal 10.90.0.1", "10.90.0.3"),
        ("vm3.blue.internal fd00:90::1", "fd00:90::5054:ff:fe00:3"),
        ("10.90.0.3 10.90.0.1", "vm3.blue.internal"),
        ("vm4.blue.internal 10.90.0.1", "NXDOMAIN"),
    ] {
        let output = guest.sh(&format!("busybox nslookup {query} || true"));
        assert!(output.contains(answer), "{output}");
    }
    other_names_are_forwarded(&lab, &guest);
}

fn other_names_are_forwarded(lab: &Lab, guest: &Namespace) {
    let query = b"\0\x16id\x01\0\0\x01\0\0\0\0\0\0\x04test\0\0\x01\0\x01";
    let (client, upstream) = (guest.udp("0.0.0.0:0"), lab.switch.udp("192.0.2.100:53"));
    [&client, &upstream].iter().for_each(|socket| socket.set_read_timeout(Some(LIMIT)).unwrap());
    client.send_to(&query[2..], "10.90.0.1:53").unwrap();
    upstream.send_to(b"answer", upstream.recv_from(&mut [0; 64]).unwrap().1).unwrap();
    let mut response = [0; 6];
    client.recv(&mut response).unwrap();
    assert_eq!(&response, b"answer");

    let mut stream = guest.enter(|| TcpStream::connect("10.90.0.1:53").unwrap());
    stream.write_all(query).and_then(|()| stream.read_exact(&mut response)).unwrap();
    assert_eq!(&response[2..], b"id\x81\x82", "the resolver has no TCP, so this is SERVFAIL");
}

#[test]
fn a_host_repairs_itself_and_leaves_nothing() {
    let mut lab = with_blue();
    lab.group("web", &["tcp/80"]);
    let (web, client) =
        (on_blue(&mut lab, 2, 0, json!({"groups": ["web"]})), on_blue(&mut lab, 3, 1, json!({})));
    let mut connection = web.connect("10.90.0.3:80", &client);
    lab.hosts[0].agent = None;
    carries(&mut connection);
    assert!(!client.reaches("10.90.0.2:22", &web));
    // As an agent leaves it that is killed between two steps.
    lab.hosts[0].namespace.ip("link delete dlnet000001; link add dlnet000001 type bridge");
    lab.hosts[0].start();
    carries(&mut connection);

    let host = &lab.hosts[0].namespace;
    for damage in [
        "nft flush ruleset",
        "nft flush chain bridge dunlin inbound",
        "ip link delete dlvx000001",
        "ip link set tap2 nomaster",
    ] {
        host.sh(damage);
        eventually(damage, || {
            (client.reaches("10.90.0.2:80", &web) && !client.reaches("10.90.0.2:22", &web)).then_some(())
        });
    }

    // The host was away while its VM was deleted, and another has got the address.
    lab.table.vms.remove(&vm(2));
    lab.port(4, port(2, json!({})));
    let (from, to) = (web.udp("10.90.0.2:0"), client.udp("10.90.0.3:9"));
    eventually("the old guest is cut off", || (!arrives(&from, &to)).then_some(()));

    let host = &lab.hosts[0];
    host.namespace.ip("link delete tap2");
    host.call(async |networks| networks.detach("tap2"));
    eventually("nothing is left", || {
        host.namespace.sh("nft list ruleset; ip -brief link | grep ^dl || true").is_empty().then_some(())
    });
}

#[test]
fn a_host_says_why_it_lacks_a_network() {
    let mut lab = Lab::new();
    lab.hosts[0].namespace.ip("link add br0 type bridge; route add 10.7.0.128/25 via 192.0.2.100");
    for (name, spec, problem) in [
        ("jumbo", json!({"subnet": "10.90.0.0/24", "mtu": 8950}), "the MTU of eth0 is 1500"),
        ("routed", json!({"subnet": "10.7.0.0/24", "mtu": 1450}), "overlaps the route to 10.7.0.128/25"),
        ("typo", json!({"bridge": "br1"}), "there is no bridge br1"),
        ("tagged", json!({"bridge": "br0", "vlan": 20}), "not VLAN-aware"),
        ("in-use", json!({"uplink": "eth0"}), "has the address 192.0.2.1"),
    ] {
        lab.network(name, spec);
        lab.hosts[0].reports(name, problem);
    }
    lab.hosts[0].namespace.ip("link add br1 up type bridge");
    lab.hosts[0].reports("typo", "problem: \"\"");
}

#[test]
fn two_nics_of_a_guest_share_their_addresses() {
    let mut lab = with_blue();
    let (guest, other) = (on_blue(&mut lab, 2, 0, json!({})), on_blue(&mut lab, 3, 0, json!({})));
    let second = port(9, json!({"mac": "52:54:00:00:00:09"}));
    lab.table.vms.get_mut(&vm(2)).unwrap().ports.push(serde_json::from_value(second).unwrap());
    lab.send();
    let nic =
        serde_json::from_value(json!({"mac": "52:54:00:00:00:09", "network": {"network": "blue"}})).unwrap();
    lab.hosts[0].call(async |networks| networks.attach("tap9", vm(2), &nic).await).unwrap();
    guest.ip("address add 10.90.0.9/32 dev lo");
    other.connect("10.90.0.9:80", &guest);
}
