//! Tests backups of a real guest with raw disks: a file on its host, and a LUN.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::backup::{back_up, no_snapshot_is_left};
use super::lun::{PASSWORD, Server, create_pool};
use super::pool;
use super::snapshot::later;

/// The raw disks of the guest.
const RAW: [&str; 2] = ["vdb", "vdc"];
/// Size of each raw disk, bytes.
const DISK_BYTES: u64 = 64 << 20;

/// Backs up the VM, and returns how much that added to the pool, bytes.
fn backed_up_as_it_counts(fleet: &Fleet) -> anyhow::Result<u64> {
    let (status, disks) = restored(fleet)?;
    let numbers: Vec<u64> = disks.iter().map(|disk| number(disk)).collect::<anyhow::Result<_>>()?;
    let ahead = numbers[0].checked_sub(numbers[1]);
    ensure!(ahead.is_some_and(|ahead| ahead <= 1), "the disks are of two instants: {numbers:?}");
    ensure!(RAW.iter().all(|disk| status["read_whole"][disk].is_string()), "{status}");
    ensure!(status["read_bytes"].as_u64() >= Some(2 * DISK_BYTES), "{status}");
    status["stored_bytes"].as_u64().with_context(|| status.to_string())
}

/// The last number that the guest wrote to the start of a disk.
fn number(disk: &[u8]) -> anyhow::Result<u64> {
    let begins = String::from_utf8_lossy(&disk[..16]).into_owned();
    let line = begins.lines().next().unwrap_or_default();
    line.parse().with_context(|| format!("a disk begins with {begins:?}"))
}

/// Backs up the VM. Returns the status of the backup, and the raw disks of a VM that is restored from it.
fn restored(fleet: &Fleet) -> anyhow::Result<(serde_json::Value, [Vec<u8>; 2])> {
    let backup = back_up(fleet)?;
    no_snapshot_is_left(fleet)?;
    fleet.ok(&["vm", "restore", "web", "--backup", &backup, "--as", "copy", "--start", "--wait"])?;
    fleet.ok(&["vm", "destroy", "copy", "--wait"])?;
    let read = |disk| anyhow::Ok(std::fs::read(disk_file(fleet, "copy", disk)?)?);
    let disks = [read(RAW[0])?, read(RAW[1])?];
    fleet.ok(&["vm", "delete", "copy", "--wait"])?;
    Ok((fleet.json(&["get", "backup", &backup])?["status"].clone(), disks))
}

/// The file of a raw disk on the host of its VM.
fn disk_file(fleet: &Fleet, vm: &str, disk: &str) -> anyhow::Result<PathBuf> {
    let uid = fleet.vm(vm)?.metadata.uid;
    Ok(fleet.dir().join(format!("host-1/data/volumes/{uid}/{disk}.raw")))
}

mod long {
    use super::*;

    /// The guest keeps writing the next number to one disk and then to the other. A backup has both disks at the same moment, although the
    /// guest writes while they are read. This also works for a stopped VM. Equal data are stored once.
    #[test]
    fn real_qemu_raw_disks_are_backed_up() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("nas");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "nas", &share)?;
        let server = Server::start(&fleet, true)?;
        create_pool(&fleet, &server, PASSWORD)?;
        ["nas", "san"].iter().try_for_each(|name| pool::ready_on(&fleet, name, 1))?;
        fleet.ok(&["volume", "create", "db", "--pool", "san", "--lun", "1"])?;
        let raw = ["--disk", "empty=64,format=raw", "--disk", "volume=db"];
        fleet.create_ticking("web", "empty=64,format=qcow2", &raw)?;
        later(&fleet, 3)?;
        let fill = "dd if=/dev/urandom of=/dev/vdb bs=1M seek=34 count=8 && sync";
        let count = "while i=$((i+1)); do for disk in b c; do echo $i >/dev/vd$disk; sync; done; done";
        console(
            &fleet,
            "web",
            &format!("sh {fill}; {count} & echo counts-$((40+2))"),
            "counts-42",
            BOOT_LIMIT,
        )?;
        eventually("it has counted on both", BOOT_LIMIT, || {
            let last = std::fs::read(&server.luns[0]).map_err(|e| e.to_string())?;
            number(&last).map(drop).map_err(|e| format!("{e:#}"))
        })?;

        let stored_bytes = [backed_up_as_it_counts(&fleet)?, backed_up_as_it_counts(&fleet)?];
        ensure!(stored_bytes[0] > 8 << 20 && stored_bytes[1] < 2 << 20, "{stored_bytes:?} for 8 MiB");

        fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        let (_, restored) = restored(&fleet)?;
        for (file, restored) in
            [disk_file(&fleet, "web", "vdb")?, server.luns[0].clone()].iter().zip(restored)
        {
            ensure!(std::fs::read(file)? == restored, "what comes back is not what is in {}", file.display());
        }
        fleet.ok(&["vm", "start", "web", "--wait"]).map(drop)
    }
}
