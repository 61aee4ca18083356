//! Bytes and small packets between two hosts: on an overlay with 4,000 rules, and on a bridge and VXLAN that are set up by hand.

use std::time::Duration;

use anyhow::Context as _;
use dunlin_tests::network::{beside, command_beside};
use dunlin_tests::{Fleet, FleetOptions, eventually};
use serde_json::{Value, json};

use super::{Background, address_of};
use crate::median_and_worst;

const ROUNDS: usize = 7;
const GROUPS: [&str; 4] = ["a", "b", "c", "d"];

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 6, drivers: "lxc" })?;
    fleet.import_container()?;
    create_groups(&fleet)?;
    let start = |number: u8, nic: &str| {
        fleet.start_container(&format!("guest-{number}"), &format!("--host host-{number} --nic {nic}"))
    };
    let guarded = format!("network=default,groups={}", GROUPS.join("+"));
    let sides = [
        ("by hand, no rules", by_hand(&fleet, 5, 6)?, by_hand(&fleet, 6, 5)?, "10.90.0.6"),
        ("overlay, no groups", start(1, "network=default")?, start(2, "network=default")?, "10.78.0.3"),
        ("overlay, 4,000 rules", start(3, &guarded)?, start(4, &guarded)?, "10.78.0.5"),
    ];
    let mut samples = sides.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..ROUNDS {
        for ((_, client, server, address), [bits, packets]) in sides.iter().zip(&mut samples) {
            bits.push(bits_per_second(*client, *server, address)? / 1e9);
            packets.push(
                bits_per_second(*client, *server, &format!("{address} --udp --bitrate 0 --length 18"))?
                    / (18.0 * 8e3),
            );
        }
    }
    println!(
        "| median of {ROUNDS} | TCP, Gbit/s | ratio | 64-byte frames, thousands a second | ratio |\n| --- | --- | --- | --- | --- |"
    );
    let medians = samples.map(|side| side.map(|values| median_and_worst(values).0));
    for ((name, ..), [bits, packets]) in sides.iter().zip(medians) {
        println!(
            "| {name} | {bits:.1} | {:.2} | {packets:.0} | {:.2} |",
            bits / medians[0][0],
            packets / medians[0][1]
        );
    }
    Ok(())
}

/// Only the very last rule allows the traffic.
fn create_groups(fleet: &Fleet) -> anyhow::Result<()> {
    for (at, name) in GROUPS.into_iter().enumerate() {
        let rule = |number: usize| match at * 1_000 + number {
            3_999 => json!({"group": name}),
            port => json!({"protocol": "tcp", "ports": (10_000 + port).to_string()}),
        };
        let group = json!({"kind": "SecurityGroup", "metadata": {"name": name}, "spec": {"rules": (0..1_000).map(rule).collect::<Vec<_>>()}});
        fleet.run_with_input(&["apply", "-f", "-"], &group.to_string())?.ok()?;
    }
    Ok(())
}

/// A container on a host without any managed NIC, and so without a firewall. Returns a process in it.
fn by_hand(fleet: &Fleet, number: u8, peer: u8) -> anyhow::Result<u32> {
    let (host, peer) = (format!("host-{number}"), address_of(fleet, &format!("host-{peer}"))?);
    let guest = fleet.start_container(&format!("guest-{number}"), &format!("--host {host}"))?;
    fleet.on_host(&host, &format!(
        "ip link add br0 up type bridge; ip link add vx0 up mtu 1450 master br0 type vxlan id 1 remote {peer} dstport 4789
         ip link add port0 up mtu 1450 master br0 type veth peer name eth0 netns {guest}"
    ))?;
    beside(guest, &format!("ip link set eth0 up mtu 1450; ip address add 10.90.0.{number}/24 dev eth0"))?;
    Ok(guest)
}

/// What the server has received.
fn bits_per_second(client: u32, server: u32, options: &str) -> anyhow::Result<f64> {
    let _server = Background::start(command_beside(server, "exec iperf3 --server --one-off"))?;
    eventually("iperf3", Duration::from_secs(10), || {
        beside(server, "ss -Hltn | grep 5201").map_err(|e| e.to_string())
    })?;
    let report: Value =
        serde_json::from_str(&beside(client, &format!("iperf3 --json --time 2 --client {options}"))?)?;
    report["end"]["sum_received"]["bits_per_second"].as_f64().with_context(|| report["error"].to_string())
}
