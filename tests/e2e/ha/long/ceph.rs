//! High availability on a real Ceph, with neither a directory nor a BMC.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_tests::ceph::Ceph;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};
use rustix::process::Signal;
use serde_json::Value;

use crate::backup_firmware::{has_marks, import_kernel, is_up, mark};
use crate::ha::maintenance::{HOSTS, await_runs, write_programs};
use crate::ha::site::{RESTART_LIMIT, Site, VM, enter, locking_pool, start_fleet};
use crate::snapshot::{last, later};

/// Limit for a host to take its entries off the blocklist, which it tries once a minute.
const REJOIN_LIMIT: Duration = Duration::from_secs(200);

fn site(fleet: Fleet) -> Site {
    Site { fleet, folder: PathBuf::new(), disk: PathBuf::new() }
}

fn start(disk: &str, more: &[&str]) -> anyhow::Result<(Ceph, Site)> {
    let fleet = start_fleet(1, 2, "short")?;
    let ceph = Ceph::start(&fleet)?;
    ceph.create_pool(&fleet, "ceph", 2)?;
    fleet.create_ticking(VM, disk, more)?;
    later(&fleet, 3)?;
    Ok((ceph, site(fleet)))
}

fn shows(fleet: &Fleet, args: &[&str], text: &str) -> anyhow::Result<()> {
    eventually(text, RESTART_LIMIT, || {
        let output = fleet.run(args).map_err(|e| e.to_string())?.stdout;
        output.contains(text).then_some(()).ok_or(output)
    })
}

/// The number of clients that are blocked for years.
fn barred(ceph: &Ceph) -> anyhow::Result<usize> {
    let map: Value = serde_json::from_str(&ceph.admin("ceph osd dump -f json")?)?;
    let soon = ceph.admin("date -d '5 years' -I")?;
    let entries = map["blocklist"].as_object().context("no blocklist")?;
    Ok(entries.values().filter(|until| until.as_str() > Some(soon.as_str())).count())
}

fn await_unbarred(ceph: &Ceph) -> anyhow::Result<()> {
    eventually("the entries are removed", REJOIN_LIMIT, || match barred(ceph) {
        Ok(0) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// The address of the client that writes to the first disk.
fn writer(ceph: &Ceph, site: &Site) -> anyhow::Result<String> {
    let uid = site.fleet.vm(VM)?.metadata.uid;
    let locks: Value =
        serde_json::from_str(&ceph.admin(&format!("rbd lock ls --format json vms/dunlin/{uid}.vda"))?)?;
    Ok(locks[0]["address"].as_str().context("nobody has the lock")?.to_owned())
}

/// Causes a fault on the VM's host, and checks that the next guest finds every record that the old one has acknowledged.
fn restarts_after(site: &Site, fault: impl FnOnce(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (promised_s, host) = (site.forecast_s()?, site.host()?);
    let (acknowledged, began) = (last(&site.fleet)?, Instant::now());
    fault(&host)?;
    site.await_other_host(&host)?;
    println!("restart on Ceph: {:.1?}; the forecast was {promised_s} s", began.elapsed());
    site.fleet.ticks_in_boot(VM, 2)?;
    let log = site.fleet.ok(&["vm", "logs", VM])?;
    let first = log
        .split_once("boot 2 ")
        .and_then(|(_, since)| since.split_once("\ntick ")?.1.split_whitespace().next());
    ensure!(
        first.context("no tick")?.parse::<u64>()? > acknowledged,
        "{acknowledged} was acknowledged: {log}"
    );
    Ok(())
}

/// Pauses the guest. A ring with a missing or repeated record cannot be read.
fn ring(ceph: &Ceph, site: &Site) -> anyhow::Result<Ring> {
    site.fleet.line("vm pause web --wait")?;
    Ring::at_rest(&ceph.image(&format!("{}.vda", site.fleet.vm(VM)?.metadata.uid)))
}

/// Its guest wakes alone, so only Ceph can stop it. It has come by migration, with one disk moved and one plugged in since.
#[test]
fn a_frozen_host_writes_nothing_after_its_thaw() -> anyhow::Result<()> {
    let (ceph, site) = start("image=disk,pool=ceph", &["--ha"])?;
    let fleet = &site.fleet;
    locking_pool(fleet, "nas", 2)?;
    fleet.line("vm migrate web --wait")?;
    fleet.line("vm set web --add-disk size=8,pool=nas,format=raw --add-disk size=8,pool=ceph --wait")?;
    fleet.line("vm migrate web --pool ceph --wait")?;
    let (host, mut frozen) = (site.host()?, Vec::new());
    restarts_after(&site, |host| site.hang(host).map(|processes| frozen = processes))?;
    ensure!(barred(&ceph)? >= 3, "each disk has a client: {}", ceph.admin("ceph osd blocklist ls")?);
    ensure!(ring(&ceph, &site)?.boots == 2);

    let checksum = format!("rbd export vms/dunlin/{}.vda - | cksum", fleet.vm(VM)?.metadata.uid);
    let before = ceph.admin(&checksum)?;
    frozen.pop().context("no guest")?.signal(Signal::CONT)?;
    let refusal = format!("grep -rqs 'rbd request failed' {}/{host}/data/qemu", fleet.dir().display());
    eventually("the old guest is refused", RESTART_LIMIT, || {
        ceph.admin(&refusal).map_err(|e| e.to_string())
    })?;
    frozen.iter().try_for_each(|process| process.signal(Signal::CONT))?;
    site.rejoin()?;
    await_unbarred(&ceph)?;
    ensure!(ceph.admin(&checksum)? == before, "the old guest has written");
    fleet.line("vm resume web --wait")?;
    later(fleet, last(fleet)?)
}

/// The VM becomes highly available while it runs, and its client is on the blocklist for an hour already.
#[test]
fn a_guest_outlives_its_agent_and_no_host_is_fenced_while_ceph_has_no_quorum() -> anyhow::Result<()> {
    let (ceph, site) = start("image=disk,pool=ceph", &[])?;
    let (fleet, guests, client) = (&site.fleet, site.guests(), writer(&ceph, &site)?);
    fleet.line("vm set web --ha")?;
    site.forecast_s()?;
    fleet.agent(&site.host()?)?.kill()?;
    shows(fleet, &["host", "show", &site.host()?, "-o", "json"], "has_heartbeat")?;
    fleet.up()?;
    ensure!(site.guests() == guests && site.events("LeaseRevoked")? == 0);

    let signal =
        |name: &str| ceph.admin(&format!("kill -{name} $(cat {})", ceph.file("mon.m0.pid"))).map(drop);
    restarts_after(&site, |host| {
        site.hang(host)?;
        ceph.admin(&format!("ceph osd blocklist add {client}"))?;
        signal("STOP")?;
        shows(fleet, &["doctor"], "without a quorum")?;
        ensure!(site.host()? == host && site.events("HostFenced")? == 0);
        signal("CONT")
    })?;
    ensure!(barred(&ceph)? == 1 && ring(&ceph, &site)?.boots == 2);
    Ok(())
}

#[test]
fn a_host_that_loses_only_ceph_gives_up_its_vm() -> anyhow::Result<()> {
    let (ceph, site) = start("image=disk,pool=ceph", &["--ha"])?;
    let drop_osd_traffic = ["ip", "rule", "add", "ipproto", "tcp", "dport", "6800-7568", "blackhole"];
    restarts_after(&site, |host| enter(&site.fleet.agent(host)?, "--net", &drop_osd_traffic))?;
    ensure!(barred(&ceph)? == 1 && site.events("LeaseRevoked")? == 0 && ring(&ceph, &site)?.boots == 2);
    Ok(())
}

/// As when a host is back just after a witness has barred it.
#[test]
fn a_barred_guest_that_was_not_taken_is_restarted() -> anyhow::Result<()> {
    let (ceph, site) = start("image=disk,pool=ceph", &["--ha"])?;
    let host = site.fleet.json(&["host", "show", &site.host()?])?;
    let (uid, epoch) = (&host["metadata"]["uid"], &host["status"]["lease"]["epoch"]);
    let entry = serde_json::json!({ "barred": { "host": uid, "epoch": epoch } });
    ceph.admin(&format!("rados -p vms -N dunlin-meta setomapval clients '{entry}' 1"))?;
    ceph.admin(&format!("ceph osd blocklist add {} 315360000", writer(&ceph, &site)?))?;
    // This begins a new epoch.
    site.fleet.line("cluster set --ha-lease default")?;
    site.fleet.ticks_in_boot(VM, 2)?;
    await_unbarred(&ceph)
}

#[test]
fn one_of_three_ceph_machines_loses_its_power_and_maintenance_waits_for_it() -> anyhow::Result<()> {
    let fleet = start_fleet(1, 3, "default")?;
    write_programs(&fleet)?;
    let (mut ceph, site) = (Ceph::start_on(&fleet, &HOSTS)?, site(fleet));
    let fleet = &site.fleet;
    ceph.create_pool(fleet, "ceph", 3)?;
    fleet.create_ticking(VM, "image=disk,pool=ceph", &["--ha"])?;
    later(fleet, 3)?;
    shows(fleet, &["ha", "forecast", "-o", "json"], "until Ceph works without the host")?;
    let lost = site.host()?;
    let machine = HOSTS.iter().position(|host| *host == lost).context("no such host")?;
    let network = File::open(format!("/proc/{}/ns/net", fleet.agent(&lost)?.pid))?;
    restarts_after(&site, |host| {
        // Without power a machine refuses no connection, so Ceph has to wait for its timeouts.
        site.set_link(host, "down")?;
        ceph.admin(&format!("kill -KILL $(cat {}*{machine}.pid)", ceph.file("")))?;
        site.cut_power(host)
    })?;
    ensure!(ring(&ceph, &site)?.boots == 2);

    let network = format!("--net=/proc/{}/fd/{}", std::process::id(), network.as_raw_fd());
    crate::share::run("nsenter", &[&network, "ip", "link", "set", "eth0", "up"])?;
    site.rejoin()?;
    let busy = site.host()?;
    let third = *HOSTS.iter().find(|host| **host != lost && **host != busy).context("no third host")?;
    let task = fleet.json(&["host", "maintain", third, "--yes"])?;
    let task = task["metadata"]["name"].as_str().context("no task")?;
    shows(fleet, &["task", "show", task, "-o", "json"], "not enough monitors")?;
    await_runs(fleet, &[])?;
    ceph.run_on(machine, fleet, &lost)?;
    await_runs(fleet, &[third])
}

/// That of a snapshot does too.
#[test]
fn firmware_state_outlives_its_host() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let (ceph, site) = (Ceph::start(&fleet)?, site(fleet));
    let (fleet, cmdline) = (&site.fleet, import_kernel(&site.fleet)?);
    fleet.line("cluster set --ha-lease short")?;
    ceph.create_pool(fleet, "ceph", 2)?;
    let create = "vm create web --mem-mib 256 --uefi --tpm --ha --start --kernel kernel --initrd initrd --disk pool=ceph,size=64 --cmdline";
    fleet.ok(&create.split(' ').chain([cmdline.trim()]).collect::<Vec<_>>())?;
    is_up(fleet, VM, 1)?;
    mark(fleet, 1)?;
    fleet.line("snapshot create web before --wait")?;
    mark(fleet, 2)?;
    let (host, uid) = (site.host()?, fleet.vm(VM)?.metadata.uid.to_string());
    for file in [format!("nvram/{uid}.fd"), format!("tpm/{uid}/tpm2-00.permall")] {
        let state = std::fs::read(fleet.dir().join(&host).join("data/qemu").join(file))?;
        ceph.await_document(&uid, "vm.firmware", &STANDARD.encode(state))?;
    }
    site.cut_power(&host)?;
    site.await_other_host(&host)?;
    is_up(fleet, VM, 1)?;
    has_marks(fleet, VM, 1, true)?;
    fleet.line("snapshot revert before --wait")?;
    is_up(fleet, VM, 2)?;
    has_marks(fleet, VM, 2, false)
}

#[test]
fn vms_and_volumes_are_recovered_in_a_new_cluster() -> anyhow::Result<()> {
    let (ceph, site) = start("image=disk,pool=ceph,linked", &[])?;
    let fleet = &site.fleet;
    fleet.line("volume create data --pool ceph --size 8")?;
    fleet.line("vm set web --add-disk volume=data --wait")?;
    let file = ceph.file("sent.raw");
    std::fs::write(&file, [7; 4096])?;
    fleet.line(&format!("volume upload sent {file} --pool ceph"))?;
    fleet.line(&format!("volume upload moved {file} --pool local --host host-1"))?;
    fleet.line("volume move moved --pool ceph --wait")?;
    let uid = |name| anyhow::Ok(fleet.json(&["volume", "show", name])?["metadata"]["uid"].take());
    let volume = uid("data")?;
    for name in ["data", "sent", "moved"] {
        ceph.await_document(uid(name)?.as_str().context("no UID")?, "volume.json", name)?;
    }
    ceph.await_document(&fleet.vm(VM)?.metadata.uid.to_string(), "vm.json", "\"data\"")?;
    fleet.controller(1)?.kill()?;
    HOSTS[..2].iter().try_for_each(|host| site.cut_power(host))?;
    for machine in ["controller-1", "host-1", "host-2"] {
        std::fs::remove_dir_all(fleet.dir().join(machine).join("data"))?;
    }
    fleet.up()?;
    fleet.import_guest()?;
    fleet.line(&format!("pool create old --adopt {}", ceph.options()))?;
    dunlin_tests::pool::ready_on(fleet, "old", 2)?;
    fleet.line("pool recover old --wait")?;
    fleet.line("volume show sent")?;
    fleet.line("volume show moved")?;
    ensure!(fleet.json(&["volume", "show", "data"])?["metadata"]["uid"] == volume);
    fleet.line("vm start web --wait")?;
    fleet.ticks_in_boot(VM, 2)
}
