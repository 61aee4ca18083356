//! Tests managed networks together with other features.

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::network::{beside, command_beside};
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

use super::{boot, has_pings, shows};

/// A neighbour pings all the time, and the restarted guest counts what has reached it.
#[test]
fn real_qemu_rules_are_in_force_before_a_restarted_guest_boots() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu,lxc" })?;
    fleet.line("cluster set --ha-lease short")?;
    fleet.import_guest()?;
    fleet.import_container()?;
    pool::share(&fleet, "nas", 2)?;
    fleet.line("pool set nas --trust-locks on")?;
    fleet.line("security-group create closed")?;
    let options = ["--ha", "--nic", "network=default,groups=closed,ip=10.78.0.50"];
    let host =
        fleet.create_ticking("db", "empty=1,pool=nas", &options)?.status.host_name.context("no host")?;
    let other = if host.as_str() == "host-1" { "host-2" } else { "host-1" };
    let neighbour = fleet.start_container("box", &format!("--nic network=default --host {other}"))?;
    fleet.wait_address("db")?;
    shows(&fleet, "ha forecast -o json", "bound_s")?;

    // With a deadline in place of a count, ping would end at the first "host unreachable".
    let mut pings = command_beside(neighbour, "exec ping -q -i 0.02 -c 10000 10.78.0.50").spawn()?;
    let daemons = [fleet.agent(host.as_str())?, fleet.lease_daemon(host.as_str())?];
    daemons.iter().chain(&fleet.guests(&fleet.vm("db")?)).try_for_each(Process::kill)?;
    eventually("a restart", BOOT_LIMIT, || {
        shows(&fleet, "event list", "VmRecovered").map_err(|e| e.to_string())
    })?;
    fleet.wait_address("db")?;
    fleet.until_in_guest("db", "ping -4 -c 1 -W 1 box")?;
    fleet.in_guest("db", &has_pings(0))?;
    fleet.line("security-group allow closed icmp")?;
    fleet.until_in_guest("db", &format!("! {}", has_pings(0)))?;
    pings.kill()?;
    pings.wait()?;
    Ok(())
}

#[test]
fn real_qemu_plugged_nics_and_clones_get_addresses_of_their_own() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.line("network create blue --subnet 10.90.0.0/24 --isolated")?;
    boot(&fleet, "web", "--machine pc --nic network=default,ip=10.78.0.50 --publish 8080:80")?;
    fleet.wait_address("web")?;
    fleet.line("vm clone web copy --start --wait")?;
    fleet.wait_address("copy")?;
    fleet.until_in_guest("web", "ping -4 -c 1 -W 1 copy | grep -qF 'from 10.78.0.2'")?;

    fleet.line("vm set web --add-nic network=blue --wait")?;
    fleet.until_in_guest("web", "ip link set eth1 up")?;
    fleet.in_guest(
        "web",
        "udhcpc -q -i eth1 -s /dhcp && ping -4 -c 1 web.blue.internal | grep -qF 10.90.0.2",
    )?;
    fleet.line("vm set web --remove-nic 1 --wait")?;
    fleet.until_in_guest("web", "! ip link show eth1")?;
    shows(&fleet, "network delete blue", "deleted")
}

#[test]
fn containers_lose_no_packet_while_their_agents_restart() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "lxc" })?;
    fleet.import_container()?;
    fleet.line("security-group create open --allow icmp")?;
    let client = fleet.start_container("client", "--nic network=default --host host-1")?;
    fleet.start_container("server", "--nic network=default,groups=open,ip=10.78.0.50 --host host-2")?;
    beside(client, "ping -c 1 -w 30 10.78.0.50")?;
    let mut pings =
        command_beside(client, "ping -q -i 0.01 -c 1000 10.78.0.50 | grep ' 1000 received'").spawn()?;
    while pings.try_wait()?.is_none() {
        ["host-1", "host-2"].into_iter().try_for_each(|host| fleet.agent(host)?.kill())?;
        fleet.up()?;
        shows(&fleet, "network check default -o json", "\"passed\": true")?;
    }
    ensure!(pings.wait()?.success(), "pings were lost");
    Ok(())
}

#[test]
fn a_restore_gets_its_floating_address_back_on_a_renumbered_network() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    pool::share(&fleet, "nas", 1)?;
    let [first, second] = [fleet.lan_address(200)?, fleet.lan_address(201)?];
    fleet.line(&format!("cluster set --floating-range {first}-{second}"))?;
    for line in [
        "vm create other --nic network=default --floating auto",
        "vm create web --mem-mib 32 --disk empty=1,pool=nas --nic network=default,ip=10.78.0.50 --floating auto",
        "vm backup web --to nas --wait",
        "vm delete other web --wait",
        "network set default --subnet 10.93.0.0/24",
        "vm restore web --backup latest",
    ] {
        fleet.line(line)?;
    }
    assert_eq!(fleet.line("vm ip -4 web")?, format!("10.93.0.2\n{second}\n"));
    Ok(())
}
