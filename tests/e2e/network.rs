//! Tests managed networks with real guests. drivers/network tests the rules one by one.

mod long;
mod way_out;

use std::time::Duration;

use anyhow::ensure;
use dunlin_model::network::NetworkCheck;
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::network::beside;
use dunlin_tests::{Background, Fleet, FleetOptions, eventually};

/// Limit for a change to reach the hosts.
const LIMIT: Duration = Duration::from_secs(30);

fn boot(fleet: &Fleet, name: &str, options: &str) -> anyhow::Result<()> {
    fleet.create_guest(name, "empty=1", "", &options.split_whitespace().collect::<Vec<_>>())
}

/// Waits until a command prints this, whatever its exit status.
fn shows(fleet: &Fleet, line: &str, text: &str) -> anyhow::Result<()> {
    eventually(text, LIMIT, || {
        let output = fleet.run(&line.split(' ').collect::<Vec<_>>()).map_err(|e| e.to_string())?;
        if output.stdout.contains(text) || output.stderr.contains(text) {
            Ok(())
        } else {
            Err(format!("{output:?}"))
        }
    })
}

/// `web` and `db` are on the network of one project, and `other` on that of another.
#[test]
fn real_qemu_guests_keep_to_their_networks_and_rules() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 3, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.line("project create lab")?;
    fleet.line("network create blue --subnet 10.90.0.0/24 --project default")?;
    fleet.line("network create red --subnet 10.91.0.0/24 --project lab")?;
    fleet.line("security-group create web")?;
    fleet.ok(&[
        "security-group",
        "create",
        "db",
        "--allow",
        "tcp/5432 from web",
        "--allow",
        "icmp from 10.90.0.99",
    ])?;
    boot(&fleet, "web", "--nic network=blue --security-group web --publish 8080:80 --host host-1")?;
    boot(&fleet, "db", "--nic network=blue,groups=db,ip=10.90.0.50 --host host-2")?;
    boot(&fleet, "other", "--nic network=red --project lab --host host-2")?;
    ["web", "db", "other"].into_iter().try_for_each(|vm| fleet.wait_address(vm))?;
    shows(&fleet, "vm list", "10.90.0.50")?;

    lies_do_not_pass(&fleet)?;
    projects_do_not_meet(&fleet)?;
    a_connection_survives_a_migration(&fleet)?;
    there_are_ways_in(&fleet)?;

    fleet.controller(1)?.kill()?;
    fleet.agent("host-3")?.kill()?;
    fleet.up()?;
    shows(&fleet, "vm logs web", "tick")?;
    send(&fleet, "restarted")?;
    ensure!(fleet.run(&["network", "delete", "red"])?.stderr.contains("in use by VM other"));
    Ok(())
}

/// A script that succeeds if the guest has received this many pings. A reply may get lost for other reasons than the request.
fn has_pings(count: u32) -> String {
    format!("awk '/^Icmp: [0-9]/ {{ exit $10 != {count} }}' /proc/net/snmp")
}

fn lies_do_not_pass(fleet: &Fleet) -> anyhow::Result<()> {
    let ping = "ping -c 1 -W 1 -I 10.90.0.99 10.90.0.50";
    fleet.in_guest(
        "web",
        &format!("! ping -c 1 -W 1 10.90.0.50 && ip address add 10.90.0.99/32 dev eth0 && ! {ping}"),
    )?;
    fleet.in_guest("db", &has_pings(0))?;
    fleet.line("vm set web --set-nic 0,allow-spoofing=yes")?;
    fleet.until_in_guest("web", ping)?;
    fleet.in_guest("db", &format!("! {}", has_pings(0)))?;
    fleet.line("vm set web --set-nic 0,allow-spoofing=no")?;
    fleet.until_in_guest("web", &format!("! {ping}"))?;
    fleet.until_in_guest("other", "ping -c 1 -W 1 10.91.0.1")?;
    let with_mac = |mac: &str| format!("ip link set eth0 address {mac}");
    let [own, of_db] =
        [fleet.vm("other")?, fleet.vm("db")?].map(|vm| with_mac(&vm.status.ports[0].mac.to_string()));
    fleet.in_guest("other", &format!("{of_db} && ! ping -c 1 -W 1 10.91.0.1 && {own}"))
}

/// `other` has no security group, and is on the host of `db`.
fn projects_do_not_meet(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.in_guest(
        "db",
        "! ping -c 1 -W 1 10.91.0.2 && ip route add 10.91.0.2 dev eth0 && ! ping -c 1 -W 1 10.91.0.2",
    )?;
    fleet.in_guest("other", &has_pings(0))?;
    let endpoint = fleet.endpoints()?.remove(0).replace("https://", "").replace(':', " ");
    fleet.in_guest("db", &format!("! nc -w 1 {endpoint} -e true"))?;
    shows(fleet, "vm create spy --project lab --nic network=blue", "project lab has no network blue")?;
    ensure!(fleet.vm("spy")?.status.ports.is_empty());
    Ok(())
}

/// The server sends first, to a host that has not seen the connection begin.
fn a_connection_survives_a_migration(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.in_guest("db", ": >/tmp/sent; (nc -l -p 5432 -e tail -f /tmp/sent &)")?;
    fleet.until_in_guest("db", "netstat -tln | grep -q 5432")?;
    fleet.in_guest("web", "(sleep 9999 | nc db.blue.internal 5432 >/tmp/got &)")?;
    send(fleet, "before")?;
    fleet.line("vm set web --no-host")?;
    let moved = fleet.run(&["vm", "migrate", "web", "--to", "host-3", "--wait"])?;
    ensure!(moved.status == 0 && moved.stderr.contains("through NAT are dropped"), "{moved:?}");
    send(fleet, "after")?;
    fleet.in_guest("db", "! ping -c 1 -W 1 10.90.0.2")?;
    eventually("the source keeps nothing", LIMIT, || {
        fleet
            .on_host("host-1", "! { nft list tables; ip -brief link; } | grep -E 'dunlin|^dl'")
            .map(drop)
            .map_err(|e| e.to_string())
    })
}

fn send(fleet: &Fleet, word: &str) -> anyhow::Result<()> {
    fleet.in_guest("db", &format!("echo {word} >>/tmp/sent"))?;
    fleet.until_in_guest("web", &format!("grep -q {word} /tmp/got"))
}

fn there_are_ways_in(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.in_guest("web", "httpd -h /tmp; (nc -l -p 22 -e sh -c 'head -n 1 >/tmp/client' &)")?;
    let published = fleet.vm("web")?.status.published.concat();
    let fetch =
        format!("curl -sf -m 1 --noproxy '*' http://{}/got", published.trim_end_matches(" -> 80/tcp"));
    ensure!(fleet.on_host("host-1", &fetch).is_err(), "its group has no rule");
    fleet.line("security-group allow web tcp/80")?;
    ensure!(
        eventually(&published, LIMIT, || fleet.on_host("host-1", &fetch).map_err(|e| e.to_string()))?
            == "before\nafter\n"
    );
    let ssh = fleet.run(&["vm", "ssh", "root@web", "--", "-F", "none"])?;
    ensure!(ssh.status == 255, "the guest hangs up after the first line: {ssh:?}");
    fleet.in_guest("web", "grep -q SSH-2.0-OpenSSH /tmp/client")
}

/// The interface of the article's first listing, in a domain that boots the test guest, and a container on another host.
#[test]
fn real_qemu_a_domain_and_a_container_share_the_default_network() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu,lxc" })?;
    // BusyBox has no client.
    fleet.line("network set default --dhcp6=false")?;
    fleet.import_container()?;
    let listing = include_str!("../../proto/domain-xml/src/listing1.xml");
    let interface = listing
        .find("<interface")
        .zip(listing.find("</interface>"))
        .map_or("", |(from, to)| &listing[from..to]);
    let (guest, cmdline) = (
        guest_dir()?.join("general").display().to_string(),
        std::fs::read_to_string(guest_dir()?.join("cmdline"))?,
    );
    let domain = format!(
        "<domain type='qemu'><name>listing</name><memory>262144</memory><os><type machine='pc'>hvm</type><kernel>{guest}/vmlinuz</kernel>\
         <initrd>{guest}/initrd.img</initrd><cmdline>{}</cmdline></os><devices>{interface}</interface></devices></domain>",
        cmdline.trim().replace("ipv6.disable=1", "")
    );
    fleet.run_with_input(&["vm", "create", "--xml", "-", "--host", "host-1", "--start"], &domain)?.ok()?;
    let container = fleet.start_container("box", "--nic network=default --host host-2")?;
    fleet.wait_address("listing")?;
    for version in ["-4", "-6"] {
        fleet.until_in_guest("listing", &format!("ping {version} -c 1 -W 1 -s 3000 box.default.internal"))?;
    }
    fleet.controller(1)?.kill()?;
    ensure!(beside(container, "busybox nslookup listing.default.internal 10.78.0.1")?.contains("10.78.0.2"));
    Ok(())
}

#[test]
fn a_check_finds_small_mtus_and_foreign_firewalls() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 3, drivers: "qemu" })?;
    let healthy: NetworkCheck =
        serde_json::from_slice(&fleet.curl(1, "/v1/networks/default/check")?.arg("-XPOST").output()?.stdout)?;
    ensure!(
        healthy.passed
            && healthy.hosts.values().map(|host| (host.received_from, host.mtu)).eq([(2, Some(1450)); 3]),
        "{healthy:?}"
    );

    let drop = |family: &str, hook: &str, rule: &str| {
        format!(
            "nft 'add table {family} wall; add chain {family} wall in {{ type filter hook {hook} priority 0; {rule} drop; }}'"
        )
    };
    fleet.on_host("host-2", &drop("inet", "input", "udp dport 4789"))?;
    fleet.on_host("host-3", &drop("netdev", "ingress device eth0", "udp length > 1440"))?;
    let output = fleet.run(&["network", "check", "default", "-o", "json"])?;
    let hosts: Vec<_> = serde_json::from_str::<NetworkCheck>(&output.stdout)?.hosts.into_values().collect();
    ensure!(
        output.status == 17 && hosts.iter().map(|host| host.mtu).eq([Some(1450), None, Some(1400)]),
        "{output:?}"
    );
    ensure!(
        hosts[1].missing.len() == 2 && hosts[1].firewall == ["chain inet wall in drops probes"],
        "{output:?}"
    );
    Ok(())
}

#[test]
fn a_vm_waits_for_its_network_and_says_so() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu,test" })?;
    fleet.line("vm create shop --driver test --disk empty=8 --host host-2 --start --wait")?;
    fleet.line("vm destroy shop --wait")?;
    shows(&fleet, "vm set shop --add-nic network=lan", "has no network lan")?;
    fleet.line("vm start shop")?;
    shows(&fleet, "vm list", "NetworkMissing")?;
    shows(&fleet, "doctor", "these VMs cannot start: shop")?;

    fleet
        .run_with_input(&["apply", "-f", "-"], "{kind: Network, metadata: {name: lan}, spec: {bridge: br0}}")?
        .ok()?;
    for line in ["network list", "doctor", "explain vm shop"] {
        shows(&fleet, line, "there is no bridge br0")?;
    }
    fleet.on_host("host-2", "ip link add br0 up type bridge")?;
    fleet.wait_phase("shop", VmPhase::Running, BOOT_LIMIT).map(drop)
}

#[test]
fn members_create_overlays_within_range_and_quota() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    for line in [
        "project create shop --networks 2 --floating-addresses 1",
        "project create lab",
        "user create dev --no-password",
        "binding create dev --role operator --user dev --project shop",
        "network create secret --project lab --subnet 10.128.0.0/24",
    ] {
        fleet.line(line)?;
    }
    let token = fleet.line("api-token create dev --user dev")?;
    let as_member = |line: &str, expected: &str| {
        let output = fleet
            .command(&line.split(' ').collect::<Vec<_>>())?
            .env("DUNLIN_API_TOKEN", token.trim())
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(text.contains(expected) && !text.contains("secret"), "{line}: {text}");
        Ok(())
    };
    as_member("network create a --project shop", "not allowed")?;
    fleet.line("cluster set --project-range 10.128.0.0/12 --floating-range 192.0.2.50-192.0.2.59")?;
    [
        ("network create a --project shop -o json", "10.128.1.0/24"),
        ("network create b --project lab", "not allowed"),
        ("network create b --project shop --subnet 10.1.0.0/24", "not allowed"),
        ("network create b --project shop --bridge br0", "not allowed"),
        ("network set a --subnet 10.128.0.0/23", "another project"),
        ("network set a --subnet 10.132.0.0/16", "not allowed"),
        ("network create b --project shop --no-subnet", "created"),
        ("network create c --project shop", "may have 2 networks"),
        ("network delete b", "deleted"),
        ("vm create one --project shop --nic network=a --floating auto -o json", "192.0.2.50"),
        ("vm create two --project shop --nic network=a --floating auto", "may have 1 floating"),
    ]
    .into_iter()
    .try_for_each(|(line, expected)| as_member(line, expected))
}

#[test]
fn a_change_that_waits_does_not_undo_later_ones() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    for line in [
        "network create blue --subnet 10.90.0.0/24",
        "network create red --subnet 10.91.0.0/24",
        "security-group create web",
        "vm create web --driver test --nic network=blue --publish 8080:80 --start --wait",
        "vm set web --next --set-nic 0,network=red",
        "vm set web --set-nic 0,groups=web,publish=none",
    ] {
        fleet.line(line)?;
    }
    let next = fleet.vm("web")?.spec.at_next_start().nics.remove(0);
    assert_eq!((next.groups.len(), next.publish.len()), (1, 0));
    shows(&fleet, "network delete red", "[in_use]")
}

#[test]
fn doctor_names_the_missing_bridge_of_an_agent() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let line = format!(
        "agent --name extra --driver test --network lan=bridge:nosuchbr9 --controller {} --data-dir",
        fleet.endpoints()?[0]
    );
    let mut agent = fleet.command(&line.split(' ').collect::<Vec<_>>())?;
    let _agent = Background::start(
        agent.arg(fleet.scratch().join("extra")).env("DUNLIN_TOKEN", fleet.line("token create")?.trim()),
    )?;
    shows(&fleet, "doctor", "there is no bridge nosuchbr9")
}
