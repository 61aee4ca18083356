//! A VM on the kernel's NFS server, which frees the locks of a silent client after 10 s.

use std::time::{Duration, Instant};

use anyhow::Context;
use dunlin_tests::process::Process;
use dunlin_tests::{Ring, eventually, pool};
use rustix::process::Signal;

use crate::ha::site::{RESTART_LIMIT, Site, enter, start_fleet};
use crate::network_disk::Address;
use crate::share::{Nas, run};

const HOSTS: [&str; 2] = ["host-1", "host-2"];
/// Longer than it takes to fence a host.
const NETWORK_DOWN: Duration = Duration::from_secs(15);
/// Longer than it takes to evict the VMs of a host that has lost a pool.
const STORAGE_DOWN: Duration = Duration::from_secs(60);

/// The site, and the address of the server. That is not the controller's, so that a host can lose one of them alone.
fn start() -> anyhow::Result<(Site, String)> {
    super::refuse_other_machines()?;
    let fleet = start_fleet(1, 2, "short")?;
    let nas = Nas::start(&fleet)?;
    let address =
        format!("{}.250", Address::free(&fleet)?.host.rsplit_once('.').context("no IPv4 address")?.0);
    run("ip", &["address", "add", &format!("{address}/32"), "dev", "lo"])?;
    let (share, path) = (
        format!("{address}:{}", nas.files.display()),
        fleet.scratch().join("pools/nas").display().to_string(),
    );
    fleet.ok(&[
        "pool",
        "create",
        "nas",
        "--nfs",
        &share,
        "--path",
        &path,
        "--mount-options",
        "vers=4.1",
        "--lock-timeout-s",
        "10",
    ])?;
    pool::ready_on(&fleet, "nas", 2)?;
    Ok((Site::in_pool(fleet, &nas.files)?, address))
}

/// Makes the packets of a host to the server get lost, or arrive again.
fn set_storage(site: &Site, host: &str, server: &str, is_up: bool) -> anyhow::Result<()> {
    let (verb, nobody): (_, &[&str]) = if is_up {
        ("delete", &[])
    } else {
        ("replace", &["lladdr", "02:00:00:00:00:01", "nud", "permanent"])
    };
    enter(
        &site.fleet.agent(host)?,
        "--net",
        &[&["ip", "neighbour", verb, server, "dev", "eth0"], nobody].concat(),
    )
}

/// Waits until the hosts have the pool again, and checks that no write of the old guest has damaged the disk.
fn rejoin(site: &Site) -> anyhow::Result<()> {
    eventually("the host is back", RESTART_LIMIT, || site.fleet.up().map_err(|e| e.to_string()))?;
    pool::ready_on(&site.fleet, "nas", 2)?;
    site.rejoin()?;
    site.runs_on_for(1, || Ok(()))
}

fn await_frozen(guest: &Process) -> anyhow::Result<()> {
    eventually("the guest is frozen", RESTART_LIMIT, || {
        let mut threads =
            std::fs::read_dir(format!("/proc/{}/task", guest.pid)).map_err(|e| e.to_string())?.flatten();
        let is_stopped = |thread: std::fs::DirEntry| {
            std::fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T "))
        };
        threads.any(is_stopped).then_some(()).ok_or("it runs".to_owned())
    })
}

/// Without its link the host cannot give its locks back. What its kernel has queued is sent when the link is back.
#[test]
fn a_host_dies_is_isolated_or_is_frozen() -> anyhow::Result<()> {
    let (site, _) = start()?;
    let faults = [
        ("NFS, power lost", Some(Signal::KILL)),
        ("NFS, isolated", None),
        ("NFS, frozen", Some(Signal::STOP)),
    ];
    for (name, signal) in faults.into_iter().chain(faults) {
        let (host, guest) = (site.host()?, site.guests().remove(0));
        let processes = site.processes(&host)?;
        let namespace = std::fs::File::open(format!("/proc/{}/ns/net", site.fleet.agent(&host)?.pid))?;
        site.restarts_after(name, |host| {
            site.set_link(host, "down")?;
            match signal {
                Some(signal) => processes.iter().try_for_each(|process| process.signal(signal)),
                None => await_frozen(&guest),
            }
        })?;
        // Its agent may be gone.
        let namespace =
            format!("--net=/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&namespace));
        run("nsenter", &[&namespace, "ip", "link", "set", "eth0", "up"])?;
        if signal == Some(Signal::STOP) {
            processes.iter().try_for_each(|process| process.signal(Signal::CONT))?;
        }
        rejoin(&site)?;
        assert!(!site.guests().contains(&guest), "the old guest is still on {host}");
    }
    Ok(())
}

#[test]
fn a_guest_is_frozen_while_the_whole_network_is_down() -> anyhow::Result<()> {
    let (site, _) = start()?;
    let guest = site.guests().remove(0);
    for _ in 0..2 {
        HOSTS.iter().try_for_each(|host| site.set_link(host, "down"))?;
        await_frozen(&guest)?;
        site.outlasts(NETWORK_DOWN, || {
            let last_seq = Ring::read(&site.disk)?.last_seq;
            HOSTS.iter().try_for_each(|host| site.set_link(host, "up"))?;
            let began = Instant::now();
            site.fleet.ticks_beyond(&site.disk, Some(last_seq + 1), RESTART_LIMIT)?;
            println!("resumed: {:.1} s after the network", began.elapsed().as_secs_f64());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn storage_is_lost_everywhere_or_on_one_host() -> anyhow::Result<()> {
    let (site, server) = start()?;
    for _ in 0..2 {
        HOSTS.iter().try_for_each(|host| set_storage(&site, host, &server, false))?;
        site.outlasts(STORAGE_DOWN, || {
            HOSTS.iter().try_for_each(|host| set_storage(&site, host, &server, true))
        })?;
        let host = site.host()?;
        site.restarts_after("NFS lost on one host", |host| set_storage(&site, host, &server, false))?;
        set_storage(&site, &host, &server, true)?;
        rejoin(&site)?;
    }
    Ok(())
}
