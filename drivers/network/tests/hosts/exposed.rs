//! Published ports and floating addresses.

use std::net::{TcpStream, UdpSocket};

use serde_json::json;

use crate::lab::Lab;
use crate::namespace::{Namespace, eventually, received};
use crate::overlay::{carries, on_blue, port, with_blue};

const FLOATING: &str = "192.0.2.50";
const WEB: &str = "192.0.2.50:80";

/// Has the table say that the VM with the floating address runs on this host.
fn place(lab: &mut Lab, host: usize) {
    lab.table.floating_range = "192.0.2.50-192.0.2.59".parse().ok();
    for (index, peer) in lab.table.hosts.values_mut().enumerate() {
        peer.floating = FLOATING.parse().into_iter().filter(|_| index == host).collect();
    }
    lab.send();
}

fn client_of([_, server]: &[TcpStream; 2]) -> String {
    server.peer_addr().unwrap().ip().to_canonical().to_string()
}

#[track_caller]
fn until_arrives(client: &UdpSocket, to: &str, server: &UdpSocket) {
    eventually(to, || (client.send_to(b"x", to).is_ok() && received(server) > 0).then_some(()));
}

fn is_answered(lan: &Namespace) -> bool {
    lan.sh(&format!("busybox arping -c 1 -w 1 -I sw0 {FLOATING} || true")).contains("reply from")
}

#[test]
fn guests_reach_published_ports_within_their_groups() {
    let mut lab = with_blue();
    lab.network("red", json!({"subnet": "10.91.0.0/24", "mtu": 1450}));
    lab.group("web", &["tcp/80", "tcp/81 from 192.0.2.100"]);
    let settings = json!({"publish": ["8080:80", "81:81"], "groups": ["web"]});
    let web = on_blue(&mut lab, 2, 0, settings.clone());
    let others = [
        on_blue(&mut lab, 3, 0, json!({})),
        on_blue(&mut lab, 4, 1, json!({})),
        lab.guest(5, 0, json!({"network": "red", "ip": "10.91.0.5"})),
    ];
    lab.relay(0, |host| !host.published.is_empty());
    for client in others.iter().chain([&web]) {
        carries(&mut client.connect_through("192.0.2.1:8080", (&web, 80)));
        assert!(!client.reaches("192.0.2.1:81", &web));
    }
    assert!(!web.reaches("192.0.2.2:8080", &lab.hosts[1].namespace));
    assert_eq!(client_of(&lab.switch.connect("192.0.2.1:81", &web)), "192.0.2.100");

    let mut second = port(2, settings);
    second["default_route"] = json!(false);
    web.ip("route delete default");
    lab.port(2, second);
    assert_eq!(client_of(&lab.switch.connect("192.0.2.1:81", &web)), "10.90.0.1");
    assert!(!lab.hosts[1].namespace.reaches("192.0.2.1:81", &web));
}

#[test]
fn a_client_that_keeps_sending_follows_a_port_and_an_address() {
    let mut lab = with_blue();
    let guests = [2, 3].map(|number| (number, on_blue(&mut lab, number, 0, json!({}))));
    let (client, targets) = (lab.switch.udp("0.0.0.0:0"), ["192.0.2.1:5140", "192.0.2.50:515"]);
    place(&mut lab, 0);
    client.send_to(b"x", targets[0]).unwrap();
    for (number, guest) in &guests {
        lab.port(*number, port(*number, json!({"publish": ["5140:514/udp"], "floating": FLOATING})));
        until_arrives(&client, targets[0], &guest.udp("0.0.0.0:514"));
        until_arrives(&client, targets[1], &guest.udp("0.0.0.0:515"));
        lab.port(*number, port(*number, json!({})));
    }
}

#[test]
fn a_floating_address_moves_with_its_connections() {
    let mut lab = with_blue();
    lab.group("web", &["tcp/80"]);
    place(&mut lab, 0);
    let (web, other) = (
        on_blue(&mut lab, 2, 0, json!({"floating": FLOATING, "groups": ["web"]})),
        on_blue(&mut lab, 3, 1, json!({})),
    );
    let mut connections = [lab.switch.connect(WEB, &web), web.connect("192.0.2.100:80", &lab.switch)];
    assert_eq!(connections.each_ref().map(client_of), ["192.0.2.100", FLOATING]);
    assert!(
        !lab.switch.reaches("192.0.2.50:22", &web)
            && !lab.switch.reaches("192.0.2.50:22", &lab.hosts[0].namespace)
    );
    for (from, to) in [(0, 1), (1, 0)] {
        lab.migrate(2, from, to);
        place(&mut lab, to);
        for client in [&lab.switch, &web, &other, &lab.hosts[to].namespace] {
            client.connect(WEB, &web);
        }
        connections.iter_mut().for_each(carries);
    }
}

#[test]
fn a_host_answers_only_for_a_free_address_of_a_living_guest() {
    let mut lab = with_blue();
    lab.switch.ip("address add 192.0.2.50/32 dev sw0");
    place(&mut lab, 0);
    let web = on_blue(&mut lab, 2, 0, json!({"floating": FLOATING}));
    lab.hosts[0].reports("blue", "192.0.2.50 is not used");
    assert_eq!(client_of(&web.connect("192.0.2.100:80", &lab.switch)), "192.0.2.1");
    lab.switch.ip("address delete 192.0.2.50/32 dev sw0");
    lab.switch.connect(WEB, &web);

    lab.hosts[0].agent = None;
    assert!(is_answered(&lab.switch));
    web.ip("link set eth0 down");
    eventually("silence", || (!is_answered(&lab.switch)).then_some(()));
}

#[test]
fn the_gateway_knows_the_next_owner_of_an_address() {
    let mut lab = with_blue();
    let first = on_blue(&mut lab, 2, 0, json!({}));
    first.connect("192.0.2.100:80", &lab.switch);
    first.ip("link set eth0 down");
    lab.table.vms.clear();
    let _next = lab.guest(3, 0, port(2, json!({})));
    assert!(lab.hosts[0].namespace.sh("ip neighbour show 10.90.0.2").contains("52:54:00:00:00:03"));
}
