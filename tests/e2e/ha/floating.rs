//! A floating address, as a machine on the hosts' LAN sees it.

use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::network::{beside, command_beside};
use dunlin_tests::{Background, eventually};

use super::site::{Site, VM, locking_pool, start_fleet};

/// Also returns the address.
fn start() -> anyhow::Result<(Site, String)> {
    let fleet = start_fleet(1, 2, "short")?;
    let (folder, address) = (locking_pool(&fleet, "nas", 2)?, fleet.set_floating_range()?);
    fleet.line("security-group create echo --allow tcp/7 --allow icmp")?;
    let vm = fleet.create_ticking(
        VM,
        "image=disk,format=raw,pool=nas",
        &["--ha", "--nic", "network=default,groups=echo,floating=auto"],
    )?;
    let disk = folder.join(format!("volumes/{}/vda.raw", vm.metadata.uid));
    Ok((Site { fleet, folder, disk }.booted()?, address))
}

/// Waits until the guest replies, and exactly one host answers for it.
fn await_address(client: u32, address: &str) -> anyhow::Result<()> {
    let script = format!(
        "ping -c 1 -W 1 {address}; busybox arping -b -c 2 {address} | grep -o '\\[.*]' | sort -u | wc -l | grep -x 1"
    );
    eventually(address, BOOT_LIMIT, || beside(client, &script).map(drop).map_err(|e| e.to_string()))
}

#[test]
fn an_address_follows_a_migration_and_a_power_cut() -> anyhow::Result<()> {
    let (site, address) = start()?;
    let (_machine, client) = site.fleet.start_neighbour()?;
    await_address(client, &address)?;
    site.fleet.in_guest(VM, "(nc -l -p 7 -e cat &)")?;
    site.fleet.until_in_guest(VM, "netstat -tln | grep -q ':7 '")?;
    let mut connection =
        Background::start(&mut command_beside(client, &format!("exec busybox nc {address} 7")))?;
    let mut echo = |text| connection.send(text).and_then(|()| connection.wait_for(text, BOOT_LIMIT));
    echo("before\n")?;
    site.fleet.line(&format!("vm migrate {VM} --wait"))?;
    echo("after\n")?;
    site.restarts_after("power lost", |host| site.cut_power(host))?;
    await_address(client, &address)
}

mod long {
    use rustix::process::Signal;

    use super::*;

    /// Its guest is killed, as the storage would end the locks of a frozen machine.
    #[test]
    fn a_frozen_host_wakes_without_the_address() -> anyhow::Result<()> {
        let (site, address) = start()?;
        let ((_machine, client), host, mut frozen) =
            (site.fleet.start_neighbour()?, site.host()?, Vec::new());
        await_address(client, &address)?;
        site.restarts_after("frozen", |host| {
            frozen = site.hang(host)?;
            frozen
                .extract_if(.., |process| process.mentions("qemu-system"))
                .try_for_each(|guest| guest.kill())
        })?;
        frozen.iter().try_for_each(|process| process.signal(Signal::CONT))?;
        await_address(client, &address)?;
        let is_clean = format!("! {{ ip route; ip neighbour show proxy; }} | grep -F {address}");
        eventually("the old host keeps nothing", BOOT_LIMIT, || {
            site.fleet.on_host(&host, &is_clean).map(drop).map_err(|e| e.to_string())
        })
    }
}
