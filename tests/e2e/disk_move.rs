//! Tests moving disks to another storage while their guests write to them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, console, eventually};

use super::pool;
use super::snapshot::{last, later};

/// Limit for moving a disk of 64 MiB: far more than it takes on a busy machine.
const MOVE_LIMIT: Duration = Duration::from_secs(120);

/// A cluster with one host and two storage pools.
fn fleet() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    for name in ["old", "new"] {
        let folder = fleet.scratch().join(name);
        std::fs::create_dir(&folder)?;
        pool::create(&fleet, name, &folder)?;
        pool::ready_on(&fleet, name, 1)?;
    }
    Ok(fleet)
}

/// The storage pool of a VM's disk. None: the disk is on its host.
pub(crate) fn place(vm: &Vm) -> Option<&str> {
    vm.spec.disks.first().and_then(|disk| disk.pool.as_ref()).map(dunlin_model::Name::as_str)
}

fn in_pool(fleet: &Fleet, pool: &str, owner: &str, file: &str) -> PathBuf {
    fleet.scratch().join(pool).join("volumes").join(owner).join(file)
}

/// Checks that the guest has written ticks to this file since `after`, lost none, and did not reboot.
fn goes_on(fleet: &Fleet, disk: &Path, after: u64) -> anyhow::Result<u64> {
    let ring = fleet.ticks_beyond(disk, Some(after), BOOT_LIMIT)?;
    assert_eq!((ring.first_seq, ring.boots), (0, 1), "{} lost its past", disk.display());
    Ok(ring.last_seq)
}

/// Starts a task that the agent first hears of right after its own start, before it has checked its pools.
fn across_a_restart(fleet: &Fleet, line: &str) -> anyhow::Result<()> {
    let agent = fleet.agent("host-1")?;
    agent.signal(rustix::process::Signal::STOP)?;
    fleet.line(line)?;
    agent.kill()?;
    fleet.up()?;
    settled(fleet)
}

/// Waits until all tasks have ended.
pub(crate) fn settled(fleet: &Fleet) -> anyhow::Result<()> {
    eventually("all tasks are over", MOVE_LIMIT, || {
        let tasks = fleet.json(&["task", "list"]).map_err(|e| e.to_string())?;
        let all = tasks["items"].as_array().map(Vec::as_slice).unwrap_or_default();
        let phase =
            |task: &&serde_json::Value| task["status"]["phase"].as_str().unwrap_or_default().to_owned();
        let open = all.iter().find(|task| matches!(phase(task).as_str(), "Queued" | "Running"));
        open.map_or(Ok(()), |task| Err(task.to_string()))
    })
}

/// A move with a speed limit takes its time. If it is cancelled, the disk stays where it was.
fn a_slow_move_is_called_off(fleet: &Fleet) -> anyhow::Result<()> {
    let before = fleet.vm("web")?;
    later(fleet, 3)?;
    // After the ticks. Copying it takes half a minute.
    let fill = "sh dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=28 && sync";
    console(fleet, "web", fill, "sh-exit 0", BOOT_LIMIT)?;
    let started = fleet.json(&["vm", "migrate", "web", "--pool", "new", "--bandwidth-mib-s", "1"])?;
    let task = started["metadata"]["name"].as_str().context("a name")?;
    eventually("a part of the disk is copied", MOVE_LIMIT, || {
        let told = fleet.json(&["task", "show", task]).map_err(|e| e.to_string())?;
        let (phase, percent) = (&told["status"]["phase"], &told["status"]["progress_percent"]);
        let is_under_way = phase == "Running" && percent.as_u64() > Some(0);
        if is_under_way { Ok(()) } else { Err(told.to_string()) }
    })?;
    fleet.ok(&["task", "cancel", task])?;
    settled(fleet)?;
    let ended = fleet.json(&["task", "show", task])?;
    assert_eq!(ended["status"]["phase"], "Cancelled", "{ended}");
    assert_eq!(place(&fleet.vm("web")?), place(&before));
    Ok(())
}

/// One command changes the host and the storage of a VM, and its disk is copied once.
#[test]
fn real_qemu_a_vm_changes_host_and_storage() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    dunlin_tests::pool::share(&fleet, "share", 2)?;
    fleet.create_ticking("web", "image=disk,format=raw", &[])?;
    later(&fleet, 3)?;
    for pool in ["share", "local"] {
        let from = fleet.vm("web")?.status.host_name.context("it is on a host")?;
        let to = if from.as_str() == "host-1" { "host-2" } else { "host-1" };
        let before = last(&fleet)?;
        fleet.ok(&["vm", "migrate", "web", "--pool", pool, "--to", to, "--wait"])?;
        let web = fleet.vm("web")?;
        let on = web.status.host_name.as_ref().map(dunlin_model::Name::as_str);
        assert_eq!((place(&web).unwrap_or("local"), on), (pool, Some(to)));
        later(&fleet, before)?;
    }
    let copied: u64 = fleet
        .migrations()?
        .iter()
        .filter_map(|migration| migration.status.figures)
        .map(|figures| figures.disk_bytes)
        .sum();
    assert_eq!(copied, 0, "a migration has copied the disk again");
    Ok(())
}

mod long {
    use super::*;

    /// A guest ticks while its disk moves from its host to a pool, to another pool, and back. No tick is lost. Then the agent is killed
    /// during moves, and a move is cancelled. The disk is always complete, and there is only one copy.
    #[test]
    fn real_qemu_a_disk_moves_under_its_guest() -> anyhow::Result<()> {
        let fleet = fleet()?;
        let vm = fleet.create_ticking("web", "image=disk,format=raw", &[])?;
        let (uid, here) = (vm.metadata.uid.to_string(), fleet.disk_file(&vm)?);
        let file =
            |vm: &Vm| place(vm).map_or_else(|| here.clone(), |pool| in_pool(&fleet, pool, &uid, "vda.raw"));
        let mut last = fleet.ticks_beyond(&here, None, BOOT_LIMIT)?.last_seq;
        for to in ["old", "new", "local"] {
            let before = file(&fleet.vm("web")?);
            fleet.ok(&["vm", "migrate", "web", "--pool", to, "--wait"])?;
            let moved = fleet.vm("web")?;
            assert_eq!(place(&moved).unwrap_or("local"), to);
            last = goes_on(&fleet, &file(&moved), last)?;
            assert!(!before.exists(), "{} is left", before.display());
        }
        let again = fleet.run(&["vm", "migrate", "web", "--pool", "local"])?;
        assert!(
            again.status != 0 && again.stderr.contains("no disk that can be moved there"),
            "{}",
            again.stderr
        );

        let host = fleet.vm("web")?.status.host_name.context("it is on a host")?.to_string();
        for after_ms in [0, 100, 400] {
            let to = if place(&fleet.vm("web")?).is_none() { "old" } else { "local" };
            fleet.ok(&["vm", "migrate", "web", "--pool", to])?;
            std::thread::sleep(Duration::from_millis(after_ms));
            fleet.agent(&host)?.kill()?;
            fleet.up()?;
            settled(&fleet)?;
            let now = fleet.vm("web")?;
            println!(
                "killed {after_ms} ms after it was begun: on its way to {to}, it is in {:?}",
                place(&now)
            );
            last = goes_on(&fleet, &file(&now), last)?;
            let copies = [here.clone(), in_pool(&fleet, "old", &uid, "vda.raw")];
            assert_eq!(copies.iter().filter(|copy| copy.exists()).count(), 1, "{copies:?}");
        }

        a_slow_move_is_called_off(&fleet)?;
        let started = fleet.json(&["vm", "migrate", "web", "--pool", "new"])?;
        let task = started["metadata"]["name"].as_str().context("a name")?.to_owned();
        // Refused if the new copy is already in use.
        let cancelled = fleet.run(&["task", "cancel", &task])?.status == 0;
        settled(&fleet)?;
        let now = fleet.vm("web")?;
        let phase = fleet.json(&["task", "show", &task])?["status"]["phase"].clone();
        assert_eq!(place(&now) == Some("new"), phase == "Succeeded", "cancelled: {cancelled}, {phase}");
        goes_on(&fleet, &file(&now), last).map(drop)
    }

    /// The disk of a stopped VM moves with its snapshots. Then its pool is drained, including disks of running VMs and volumes, and can be
    /// deleted.
    #[test]
    fn real_qemu_a_pool_is_drained() -> anyhow::Result<()> {
        let fleet = fleet()?;
        fleet.create_ticking("kept", "image=disk,format=qcow2", &[])?;
        fleet.ok(&["snapshot", "create", "kept", "before", "--wait"])?;
        let refused = fleet.run(&["vm", "migrate", "kept", "--pool", "old"])?;
        assert!(
            refused.status != 0 && refused.stderr.contains("has snapshots (before)"),
            "{}",
            refused.stderr
        );
        fleet.ok(&["vm", "destroy", "kept", "--wait"])?;
        fleet.ok(&["vm", "migrate", "kept", "--pool", "old", "--wait"])?;
        assert_eq!(place(&fleet.vm("kept")?), Some("old"));

        let web = fleet.create_ticking("web", "image=disk,format=raw,pool=old", &[])?;
        fleet.ok(&["volume", "create", "data", "--pool", "old", "--size", "8"])?;
        let uid = web.metadata.uid.to_string();
        let last = fleet.ticks_beyond(&in_pool(&fleet, "old", &uid, "vda.raw"), None, BOOT_LIMIT)?.last_seq;
        fleet.ok(&["pool", "drain", "old", "--to", "new", "--wait"])?;
        let disk = in_pool(&fleet, "new", &uid, "vda.raw");
        goes_on(&fleet, &disk, last)?;
        assert_eq!(fleet.json(&["volume", "show", "data"])?["spec"]["pool"], "new");
        assert_eq!(place(&fleet.vm("kept")?), Some("new"));
        fleet.ok(&["pool", "delete", "old"])?;

        fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
        fleet.ok(&["vm", "start", "kept", "--wait"])?;
        fleet.ok(&["vm", "destroy", "web"])?;
        fleet.wait_phase("web", VmPhase::Stopped, MOVE_LIMIT)?;
        let stopped = Ring::read(&disk)?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        let again = fleet.ticks_beyond(&disk, Some(stopped.last_seq), BOOT_LIMIT)?;
        assert_eq!((again.first_seq, again.boots), (0, 2), "it lost its past");
        assert!(Ring::read(&disk)?.last_seq >= again.last_seq);
        Ok(())
    }

    /// No disk moves if another one cannot, a task outlasts the restart of its agent, and a disk without its file does not count as moved.
    #[test]
    fn real_qemu_a_move_checks_its_disks_and_waits_for_its_pools() -> anyhow::Result<()> {
        let fleet = fleet()?;
        for pool in ["old", "new"] {
            fleet.line(&format!("volume create data --pool {pool} --size 2"))?;
        }
        fleet.line(
            "vm create web --mem-mib 32 --disk empty=2,pool=old --disk volume=old/data --start --wait",
        )?;
        fleet.line("vm destroy web --wait")?;
        assert_ne!(fleet.run(&["vm", "migrate", "web", "--pool", "new", "--wait"])?.status, 0);
        settled(&fleet)?;
        assert_eq!(place(&fleet.vm("web")?), Some("old"));

        across_a_restart(&fleet, "vm migrate web --pool new --disk vda")?;
        let vm = fleet.vm("web")?;
        assert_eq!(place(&vm), Some("new"));

        std::fs::remove_file(in_pool(&fleet, "new", &vm.metadata.uid.to_string(), "vda.qcow2"))?;
        assert_ne!(
            fleet.run(&["vm", "migrate", "web", "--pool", "old", "--disk", "vda", "--wait"])?.status,
            0
        );
        assert_eq!(place(&fleet.vm("web")?), Some("new"));

        fleet.line("vm create db --mem-mib 32 --disk empty=2,pool=old --start --wait")?;
        across_a_restart(&fleet, "vm save db")?;
        assert_eq!(fleet.vm("db")?.status.phase, dunlin_model::vm::VmPhase::Saved);
        Ok(())
    }
}
