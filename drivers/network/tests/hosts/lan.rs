//! LANs, on a bridge of the admin and on an uplink.

use serde_json::json;

use crate::lab::{Lab, lease};
use crate::namespace::{arrives, received};

#[test]
fn dhcp_and_filters_are_off_unless_asked_for() {
    let mut lab = Lab::new();
    lab.switch.ip("address add 10.1.0.1/24 dev sw1");
    lab.hosts[0]
        .namespace
        .ip("link add br0 up type bridge; link set eth1 up master br0; address add 10.1.0.200/24 dev br0");
    let own = |lab: &Lab| {
        lab.hosts[0]
            .namespace
            .sh("ip -4 -oneline address; ip route | cut -d' ' -f1-3; ip link show br0 | grep ether")
    };
    let (before, server) = (own(&lab), lab.switch.udp("0.0.0.0:67"));
    lab.network("plain", json!({"bridge": "br0"}));
    lab.network(
        "served",
        json!({"uplink": "eth1", "subnet": "10.1.0.0/24", "dns": ["10.1.0.53"], "filter": true}),
    );
    let plain = lab.guest(2, 0, json!({"network": "plain", "ip": "10.1.0.2"}));
    let served = lab.guest(3, 1, json!({"network": "served", "ip": "10.1.0.3"}));
    plain.connect("10.1.0.3:80", &served);
    assert_eq!(own(&lab), before);

    let lease = lease(&served);
    assert!(lease.contains("ip=10.1.0.3") && lease.contains("dns=10.1.0.53"), "{lease}");
    assert_eq!(received(&server), 0, "a request has left by the uplink");
    plain.sh("! busybox udhcpc -fqn -t 1 -T 1 -s /bin/true");
    assert_eq!(received(&server), 1);

    for (guest, may_lie) in [(&plain, true), (&served, false)] {
        guest.connect("10.1.0.1:80", &lab.switch);
        guest.ip("address add 10.1.0.99/32 dev eth0");
        assert_eq!(arrives(&guest.udp("10.1.0.99:0"), &lab.switch.udp("10.1.0.1:9")), may_lie);
    }
}

mod nested {
    use super::*;

    /// The first host has a VLAN-aware bridge, and the second an uplink. All guests are in one subnet, so only VLANs keep them apart.
    #[test]
    fn vlans_keep_guests_apart() {
        let mut lab = Lab::new();
        lab.hosts[0]
            .namespace
            .ip("link add br0 up type bridge vlan_filtering 1; link set eth1 up master br0");
        lab.hosts[0].namespace.sh("bridge vlan add dev eth1 vid 20-30");
        lab.network("bridge20", json!({"bridge": "br0", "vlan": 20}));
        lab.network("bridge", json!({"bridge": "br0"}));
        lab.network("uplink20", json!({"uplink": "eth1", "vlan": 20}));
        lab.network("uplink", json!({"uplink": "eth1"}));
        lab.group("web", &["tcp/80"]);
        let web = lab.guest(2, 0, json!({"network": "bridge20", "ip": "10.1.0.2", "groups": ["web"]}));
        let in_20 = lab.guest(3, 1, json!({"network": "uplink20", "ip": "10.1.0.3"}));
        let in_30 = lab.guest(4, 1, json!({"network": "uplink", "ip": "10.1.0.4", "vlan": 30}));
        let router = lab.guest(5, 0, json!({"network": "bridge", "trunk": "25-30"}));
        router.ip(&[(20, 3), (30, 4)].map(|(vlan, peer)| format!(
            "link add link eth0 name v{vlan} up type vlan id {vlan}; address add 10.1.0.{vlan} peer 10.1.0.{peer} dev v{vlan}"
        )).join(";"));

        in_20.connect("10.1.0.2:80", &web);
        web.connect("10.1.0.3:22", &in_20);
        router.connect("10.1.0.4:80", &in_30);
        assert!(!in_20.reaches("10.1.0.2:22", &web));
        assert!(
            lab.hosts[0]
                .namespace
                .sh("nft list chain bridge dunlin inbound")
                .contains("ct state established")
        );
        assert!(!in_30.reaches("10.1.0.2:80", &web) && !in_30.reaches("10.1.0.3:80", &in_20));
        assert!(!router.reaches("10.1.0.3:80", &in_20));

        lab.port(5, json!({"network": "bridge", "trunk": "20"}));
        router.connect("10.1.0.3:80", &in_20);
        assert!(!router.reaches("10.1.0.4:80", &in_30));
    }
}
