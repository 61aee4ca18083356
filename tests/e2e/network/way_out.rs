//! Tests the way out of `dunlin up` on a sealed machine, and what stays closed on that way.

use std::process::Command;

use anyhow::ensure;
use dunlin_tests::network::beside;
use dunlin_tests::sealed::{self, WEB_HOST};
use dunlin_tests::{Background, Fleet, FleetOptions, eventually};

use super::{LIMIT, shows};

/// The machine's router, which knows no way back to the hosts, and a web server there.
const ROUTER: &str = "
    sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.default.accept_dad=0
    ip netns add router
    ip link add wan up type veth peer name eth0 netns router
    ip address add 198.51.100.2/24 dev wan; ip address add 2001:db8::2/64 dev wan
    ip -n router link set eth0 up
    ip -n router address add 198.51.100.1/24 dev eth0; ip -n router address add 2001:db8::1/64 dev eth0 nodad";
const SERVERS: [&str; 2] = ["198.51.100.1", "[2001:db8::1]"];
const SETTINGS: &str =
    "nft list ruleset; sysctl -a --pattern 'ip_forward$|conf.(all|default|wan).(forwarding|accept_r)'";

fn on_machine(script: &str) -> anyhow::Result<String> {
    beside(std::process::id(), script)
}

/// Waits until a guest reaches a web server, or until it does not.
fn until_reaches(guest: u32, server: &str, is_expected: bool) -> anyhow::Result<()> {
    eventually(&format!("reaching {server} is {is_expected}"), LIMIT, || {
        let fetched = beside(guest, &format!("curl -gsS -m 1 --noproxy '*' 'http://{server}/'"));
        if fetched.is_ok() == is_expected { Ok(()) } else { Err(format!("{fetched:?}")) }
    })
}

#[test]
fn guests_reach_what_the_machine_reaches_until_down() -> anyhow::Result<()> {
    sealed::run(|machine| {
        on_machine(ROUTER)?;
        let (mut httpd, empty) = (Command::new("ip"), tempfile::tempdir()?);
        let _httpd = Background::start(
            httpd.args("netns exec router busybox httpd -f -h".split(' ')).arg(empty.path()),
        )?;
        let (before, options) =
            (on_machine(SETTINGS)?, FleetOptions { controllers: 1, hosts: 1, drivers: "qemu,lxc" });
        let isolated = Fleet::start(options.clone())?;
        ensure!(on_machine(SETTINGS)? == before, "--isolated has changed the machine");
        drop(isolated);

        let first = Fleet::start_with_way_out(options.clone(), machine)?;
        let fleet = Fleet::start_with_way_out(options, machine)?;
        drop(first);
        fleet.import_container()?;
        // BusyBox has no client.
        fleet.line("network set default --dhcp6=false")?;
        let guest = fleet.start_container("web", "--nic network=default")?;
        SERVERS.into_iter().try_for_each(|server| until_reaches(guest, server, true))?;
        let answer = beside(guest, &format!("busybox nslookup -type=a {WEB_HOST} 10.78.0.1"))?;
        ensure!(answer.contains("192.0.2.1"), "{answer}");
        fleet.on_host("host-1", "nc.openbsd -z 127.0.0.53 53 && ! ss -Hltn | grep ':53 '")?;
        on_machine("nft flush ruleset")?;
        until_reaches(guest, SERVERS[0], true)?;

        servers_are_closed(&fleet, guest)?;
        drop(fleet);
        let after = on_machine(SETTINGS)?;
        ensure!(after == before, "{before}\nhas become\n{after}");
        Ok(())
    })
}

/// The web servers stand for the server of a disk and for a BMC.
fn servers_are_closed(fleet: &Fleet, guest: u32) -> anyhow::Result<()> {
    until_reaches(guest, "192.0.2.1", true)?;
    fleet.line("vm create db --disk url=nbd://[2001:db8::1]:80/db")?;
    let password = fleet.scratch().join("password");
    std::fs::write(&password, "secret")?;
    let login = format!("--bmc-user admin --bmc-password-file {}", password.display());
    fleet.line(&format!("host set host-1 --bmc https://{WEB_HOST} {login}"))?;
    until_reaches(guest, SERVERS[1], false)?;
    until_reaches(guest, "192.0.2.1", false)?;
    until_reaches(guest, SERVERS[0], true)?;

    fleet.line("vm create natted --mem-mib 32 --disk empty=1 --nic user --start --wait")?;
    shows(fleet, "doctor", "through QEMU's NAT: natted")?;
    fleet.line("cluster set --open-to-guests 192.0.2.0/24")?;
    until_reaches(guest, "192.0.2.1", true)?;
    fleet.line("vm delete db --wait")?;
    until_reaches(guest, SERVERS[1], true)
}
