//! Faults that need a kernel of their own: its NFS server and client, its watchdog, its clock. `tests/nested/nfs` runs them.

mod nfs;

use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, eventually, pool};
use rustix::process::Signal;

use super::site::{RESTART_LIMIT, Site, VM, start_fleet};
use crate::network_disk::{Address, NbdServer};
use crate::share::run;

/// The device of softdog. The first number goes to the built-in watchdog of User Mode Linux.
const WATCHDOG: &str = "/dev/watchdog1";

/// On any other machine these tests would set its clock, or have it reset.
fn refuse_other_machines() -> anyhow::Result<()> {
    let cpu = std::fs::read_to_string("/proc/cpuinfo")?;
    ensure!(cpu.contains("User Mode Linux"), "this test is for the machine of tests/nested/nfs");
    Ok(())
}

fn step_clock(by_s: i64) -> anyhow::Result<()> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    run("date", &["-s", &format!("@{}", now_s.saturating_add_signed(by_s))])
}

#[test]
fn a_clock_that_steps_neither_fences_a_host_nor_delays_a_restart() -> anyhow::Result<()> {
    refuse_other_machines()?;
    let site = Site::start("short")?;
    for by_s in [7_200, -7_200] {
        let revoked = site.events("LeaseRevoked")?;
        step_clock(by_s)?;
        site.runs_on_for(8, || Ok(()))?;
        assert_eq!(site.events("LeaseRevoked")?, revoked);
        site.restarts_after("power lost, and the clock steps", |host| {
            site.cut_power(host).and_then(|()| step_clock(by_s))
        })?;
        site.rejoin()?;
    }
    Ok(())
}

/// How often the watchdog has run out. It is loaded with `soft_noboot`, so it only logs that.
fn resets() -> anyhow::Result<usize> {
    Ok(String::from_utf8_lossy(&Command::new("dmesg").output()?.stdout).matches("softdog: Triggered").count())
}

/// Replaces the lease daemon of a host by one that has the only watchdog of this machine. `dunlin down` ends it.
fn give_watchdog(fleet: &Fleet, host: &str) -> anyhow::Result<()> {
    ensure!(std::path::Path::new(WATCHDOG).exists(), "softdog is not loaded");
    fleet.lease_daemon(host)?.kill()?;
    let data = fleet.dir().join(host).join("data").display().to_string();
    let mut daemon =
        fleet.command(&["lease-daemon", "--own-session", "--data-dir", &data, "--watchdog", WATCHDOG])?;
    daemon.stdin(Stdio::null()).spawn()?;
    eventually("the host has a watchdog", RESTART_LIMIT, || {
        let lease = fleet.json(&["host", "show", host]).map_err(|e| e.to_string())?["status"]["lease"].take();
        (lease["daemon"]["watchdog"] == true).then_some(()).ok_or(lease.to_string())
    })
}

/// The disk has no lock, and its guest goes on writing when the daemons hang. The test resets the host when the watchdog runs out.
#[test]
fn a_watchdog_resets_a_host_before_its_vm_starts_elsewhere() -> anyhow::Result<()> {
    refuse_other_machines()?;
    let fleet = start_fleet(1, 2, "short")?;
    let (folder, disk, at) =
        (pool::share(&fleet, "nas", 2)?, fleet.scratch().join("disk.raw"), Address::free(&fleet)?);
    std::fs::copy(guest_dir()?.join("disk.raw"), &disk)?;
    let _server = NbdServer::start(&at, &disk)?;
    give_watchdog(&fleet, "host-1")?;
    fleet.ok(&["host", "cordon", "host-2"])?;
    fleet.create_ticking(
        VM,
        &format!("url=nbd://{}:{}/data", at.host, at.port),
        &["--ha", "--ha-lease-pool", "nas"],
    )?;
    fleet.ok(&["host", "uncordon", "host-2"])?;
    let site = Site { fleet, folder, disk }.booted()?;
    for earlier in 0..2 {
        give_watchdog(&site.fleet, &site.host()?)?;
        site.runs_on_for(12, || Ok(()))?;
        assert_eq!(resets()?, earlier, "the watchdog has run out on a healthy host");
        site.restarts_after("daemons hang, NBD, watchdog", |host| {
            let processes = site.processes(host)?;
            [site.fleet.agent(host)?, site.fleet.lease_daemon(host)?]
                .iter()
                .try_for_each(|daemon| daemon.signal(Signal::STOP))?;
            eventually("the watchdog runs out", RESTART_LIMIT, || {
                resets().ok().filter(|count| *count > earlier).ok_or("not yet".to_owned())
            })?;
            ensure!(site.host()? == host, "the VM was taken from its host before the reset");
            processes.iter().try_for_each(Process::kill)?;
            // A real reset stops the watchdog too. This is its "magic close".
            Ok(std::fs::write(WATCHDOG, "V")?)
        })?;
        site.fleet.up()?;
    }
    Ok(())
}
