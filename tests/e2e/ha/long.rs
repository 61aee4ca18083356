//! More faults, and their repetitions. Each restart prints its time beside its forecast.

use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};

use super::site::{Site, VM, enter};

#[expect(clippy::print_stdout, reason = "the figures are for the manual")]
fn print(fault: &str, (took_ms, promised_ms): (u64, u64)) {
    println!("{fault}: ran again after {took_ms} ms; the forecast was {promised_ms} ms");
}

fn loses_power(lease: &str) -> anyhow::Result<()> {
    let site = Site::start(lease)?;
    for _ in 0..10 {
        print(&format!("power lost, {lease} lease"), site.restarts_after(|host| site.cut_power(host))?);
        site.rejoin()?;
    }
    Ok(())
}

#[test]
fn power_is_lost_ten_times_with_the_short_lease() -> anyhow::Result<()> {
    loses_power("short")
}

#[test]
fn power_is_lost_ten_times_with_the_default_lease() -> anyhow::Result<()> {
    loses_power("default")
}

#[test]
fn the_leader_dies_with_the_host() -> anyhow::Result<()> {
    let site = Site::with_controllers(3, "short")?;
    for _ in 0..2 {
        let leader = site.fleet.controller(site.fleet.leader()?)?;
        print(
            "host and leader lost",
            site.restarts_after(|host| site.cut_power(host).and_then(|()| leader.kill()))?,
        );
        site.rejoin()?;
    }
    Ok(())
}

#[test]
fn a_guest_outlives_its_agent_and_the_network_of_its_host() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let host = site.host()?;
    for _ in 0..2 {
        site.fleet.agent(&host)?.kill()?;
        site.runs_on_for(20, || site.fleet.up())?;
        site.set_link(&host, "down")?;
        site.runs_on_for(20, || site.set_link(&host, "up"))?;
    }
    Ok(())
}

#[test]
fn a_guest_outlives_three_minutes_without_a_quorum() -> anyhow::Result<()> {
    let site = Site::with_controllers(3, "short")?;
    (1..=2).try_for_each(|id| site.fleet.controller(id)?.kill())?;
    site.runs_on_for(180, || site.fleet.up())
}

/// The guest keeps its open disk and its locks, so the new one can only start when the host has come back and ended it.
#[test]
fn a_host_without_network_and_lease_directory_gives_up_its_guest() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let (host, guest) = (site.host()?, site.guests().remove(0));
    site.restarts_after(|host| {
        site.set_link(host, "down")?;
        enter(&guest, "--mount", &["mount", "-t", "tmpfs", "none", &site.folder.display().to_string()])?;
        eventually("the host is fenced", BOOT_LIMIT, || {
            let events = site.fleet.ok(&["event", "list"]).map_err(|e| e.to_string())?;
            events.contains("HostFenced").then_some(()).ok_or(events)
        })?;
        site.set_link(host, "up")
    })?;
    enter(&site.fleet.agent(&host)?, "--mount", &["umount", &site.folder.display().to_string()])?;
    site.rejoin()?;
    assert!(!site.guests().contains(&guest), "the old guest is still on {host}");
    Ok(())
}

#[test]
fn nothing_is_restarted_during_a_suspension_until_an_admin_confirms() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let fleet = &site.fleet;
    let host = site.host()?;
    fleet.ok(&["ha", "suspend", "--for", "2h"])?;
    site.cut_power(&host)?;
    eventually("the host is down", BOOT_LIMIT, || {
        let shown = fleet.json(&["host", "show", &host]).map_err(|e| e.to_string())?;
        (shown["status"]["phase"] == "Down").then_some(()).ok_or(shown["status"]["phase"].to_string())
    })?;
    assert!(!fleet.ok(&["event", "list"])?.contains("LeaseRevoked"));
    fleet.ok(&["host", "confirm-off", &host])?;
    fleet.wait_phase(VM, VmPhase::Running, BOOT_LIMIT)?;
    assert_ne!(site.host()?, host);
    Ok(())
}

#[test]
fn a_host_that_loses_the_pool_gives_its_vm_to_another() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let folder = site.folder.display().to_string();
    for _ in 0..2 {
        let agent = site.fleet.agent(&site.host()?)?;
        site.restarts_after(|_| enter(&agent, "--mount", &["mount", "-t", "tmpfs", "none", &folder]))?;
        enter(&agent, "--mount", &["umount", &folder])?;
        dunlin_tests::pool::ready_on(&site.fleet, "nas", 2)?;
        site.rejoin()?;
    }
    Ok(())
}

#[test]
fn a_vm_restarts_after_the_one_that_it_names() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let (fleet, host) = (&site.fleet, site.host()?);
    let other = if host == "host-1" { "host-2" } else { "host-1" };
    fleet.ok(&["host", "cordon", other])?;
    fleet.create_ticking(
        "app",
        "image=disk,pool=nas",
        &["--ha", "--ha-priority", "100", "--ha-after", VM],
    )?;
    fleet.ok(&["host", "uncordon", other])?;
    site.restarts_after(|host| site.cut_power(host))?;
    let ended = |name| anyhow::Ok(fleet.vm(name)?.status.outage.and_then(|outage| outage.ended));
    let app =
        eventually("app is back", BOOT_LIMIT, || ended("app").ok().flatten().ok_or("not yet".to_owned()))?;
    assert!(ended(VM)?.is_some_and(|web| web < app));
    Ok(())
}

#[test]
fn a_vm_stays_protected_when_it_migrates_and_its_lease_daemon_restarts() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    site.fleet.ok(&["vm", "migrate", VM, "--wait"])?;
    site.fleet.lease_daemon(&site.host()?)?.kill()?;
    site.fleet.up()?;
    site.fleet.agent(&site.host()?)?.kill()?;
    site.runs_on_for(20, || site.fleet.up())?;
    print("power lost after a migration", site.restarts_after(|host| site.cut_power(host))?);
    Ok(())
}

/// The test kernel has no driver for the device. So the guest programs it through PCI, for one second per stage, and never feeds it.
#[test]
fn a_guest_that_stops_feeding_its_watchdog_is_reset() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let disk = fleet.disk_file(&fleet.create_ticking(VM, "image=disk,format=raw", &["--watchdog"])?)?;
    fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
    let arm = "sh cd $(dirname $(grep -l 0x25ab /sys/bus/pci/devices/*/device)) && printf '\\007\\0' | dd of=config bs=2 seek=48 && \
               printf '\\002' | dd of=config bs=1 seek=104";
    dunlin_tests::console::console(&fleet, VM, arm, "sh-exit 0", BOOT_LIMIT)?;
    eventually("a second boot", BOOT_LIMIT, || {
        let ring = Ring::read(&disk).map_err(|e| e.to_string())?;
        (ring.boots == 2).then_some(()).ok_or(format!("{ring:?}"))
    })
}
