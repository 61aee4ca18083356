//! Tests which backups of a real guest read only the changes since the last one, and which read everything. In both cases exactly the data
//! of that moment are restored.

mod interruptions;

use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::backup::back_up;
use super::pool;
use super::snapshot::later;

/// Size of the disk for ticks, MiB.
const TICKS_MIB: u64 = 64;
/// Size of the disk that the guest writes to on request, MiB.
const DATA_MIB: usize = 128;
/// Limit for a backup whose agent was killed.
const HEAL_LIMIT: Duration = Duration::from_secs(120);

/// A VM, and the expected content of its data disk.
struct Guest {
    fleet: Fleet,
    data: Vec<u8>,
    writes: u32,
}

impl Guest {
    fn start() -> anyhow::Result<Self> {
        Self::start_on(1, "")
    }

    /// `options` are added to those of both disks.
    fn start_on(hosts: u8, options: &str) -> anyhow::Result<Self> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("nas");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "nas", &share)?;
        pool::ready_on(&fleet, "nas", hosts.into())?;
        let (ticks, data) = (
            format!("empty={TICKS_MIB},format=qcow2{options}"),
            format!("empty={DATA_MIB},format=qcow2{options}"),
        );
        fleet.create_ticking("web", &ticks, &["--disk", &data])?;
        later(&fleet, 3)?;
        Ok(Self { fleet, data: vec![0; DATA_MIB << 20], writes: 0 })
    }

    /// Lets the guest fill one MiB with new data and sync it.
    fn write(&mut self, mib: usize) -> anyhow::Result<()> {
        self.writes += 1;
        let number = 1000 + self.writes;
        // The console also echoes the command, so the expected answer must not be part of it.
        let answer = format!("echo wrote-$((1000+{}))", self.writes);
        let write = format!("dd if=/tmp/x of=/dev/vdb bs=1M seek={mib} && sync && {answer}");
        let line = format!("sh yes {number}: | head -c 1048576 >/tmp/x; {write}");
        console(&self.fleet, "web", &line, &format!("wrote-{number}"), BOOT_LIMIT)?;
        let content = format!("{number}:\n").repeat(1 << 18).into_bytes();
        self.data[mib << 20..][..1 << 20].copy_from_slice(&content[..1 << 20]);
        Ok(())
    }

    /// Lets the guest write one page of 4 KiB into each of these MiB and sync them.
    fn write_pages(&mut self, mib: Range<usize>, page: usize) -> anyhow::Result<()> {
        self.writes += 1;
        let number = 1000 + self.writes;
        let page_of_m = format!("dd if=/tmp/x of=/dev/vdb bs=4k count=1 seek=$((m*256+{page}))");
        let each = format!("m={}; while [ $m -lt {} ]; do {page_of_m}; m=$((m+1)); done", mib.start, mib.end);
        let line = format!(
            "sh yes {number}: | head -c 4096 >/tmp/x; {each}; sync && echo wrote-$((1000+{}))",
            self.writes
        );
        console(&self.fleet, "web", &line, &format!("wrote-{number}"), BOOT_LIMIT)?;
        let content = format!("{number}:\n").repeat(1 << 10).into_bytes();
        for mib in mib {
            self.data[(mib << 20) + (page << 12)..][..1 << 12].copy_from_slice(&content[..1 << 12]);
        }
        Ok(())
    }

    /// Makes a backup and restores it. Checks that the data are complete, and whether all of the disks or less than a tenth was read.
    fn check(&self, is_whole: bool) -> anyhow::Result<()> {
        self.check_backup(&back_up(&self.fleet)?, is_whole, &self.data)
    }

    fn check_backup(&self, name: &str, is_whole: bool, data: &[u8]) -> anyhow::Result<()> {
        let status = self.fleet.json(&["get", "backup", name])?["status"].clone();
        let read_bytes = status["read_bytes"].as_u64().with_context(|| status.to_string())?;
        let all_bytes = (TICKS_MIB + DATA_MIB as u64) << 20;
        let doubts = status["read_whole"].as_object().map_or(0, serde_json::Map::len);
        println!("{name}: {read_bytes} bytes were read; {}", status["read_whole"]);
        if is_whole {
            ensure!((read_bytes, doubts) == (all_bytes, 2), "{status}");
        } else {
            ensure!(read_bytes < all_bytes / 10 && doubts == 0, "{status}");
        }
        let restored = self.restored(name)?;
        ensure!(restored.len() == data.len(), "{name} has {} bytes", restored.len());
        let is_other = |mib: &usize| restored[mib << 20..][..1 << 20] != data[mib << 20..][..1 << 20];
        let others: Vec<usize> = (0..DATA_MIB).filter(is_other).collect();
        ensure!(others.is_empty(), "these MiB of {name} are not what they were: {others:?}");
        Ok(())
    }

    /// The content of the data disk after the backup was restored to another VM.
    fn restored(&self, backup: &str) -> anyhow::Result<Vec<u8>> {
        let fleet = &self.fleet;
        fleet.ok(&["vm", "restore", "web", "--backup", backup, "--as", "copy", "--start", "--wait"])?;
        let copy = fleet.vm("copy")?;
        fleet.ok(&["vm", "destroy", "copy", "--wait"])?;
        let host = copy.status.host_name.as_ref().context("it is on no host")?;
        let folder = match &copy.spec.disks[1].pool {
            Some(pool) => fleet.scratch().join(pool.as_str()),
            None => fleet.dir().join(format!("{host}/data")),
        };
        let disk = folder.join(format!("volumes/{}/vdb.qcow2", copy.metadata.uid));
        let raw = fleet.scratch().join("vdb.raw");
        let convert = ["convert", "-f", "qcow2", "-O", "raw"];
        ensure!(Command::new("qemu-img").args(convert).arg(disk).arg(&raw).status()?.success());
        fleet.ok(&["vm", "delete", "copy", "--wait"])?;
        Ok(std::fs::read(raw)?)
    }

    /// Waits until the guest has written a tick to its log after this boot.
    fn booted(&self, boot: u32) -> anyhow::Result<()> {
        eventually("it ticks again", BOOT_LIMIT, || {
            let log = self.fleet.ok(&["vm", "logs", "web"]).map_err(|e| e.to_string())?;
            let since = log.rsplit_once(&format!("boot {boot} ")).map(|(_, since)| since.to_owned());
            if since.is_some_and(|since| since.contains("\ntick ")) { Ok(()) } else { Err(log) }
        })
    }
}

/// The guest writes before a backup, between two backups, and right after each. The second one reads less than a tenth of the disks. So do
/// backups after small writes in more than a tenth of the disk, and after an agent was killed during a backup.
#[test]
fn real_qemu_a_backup_reads_only_changes() -> anyhow::Result<()> {
    let mut guest = Guest::start()?;
    for mib in [40, 50] {
        guest.write(mib)?;
    }
    for is_first in [true, false] {
        let (backup, then) = (back_up(&guest.fleet)?, guest.data.clone());
        for mib in [50, 60] {
            guest.write(mib)?;
        }
        guest.check_backup(&backup, is_first, &then)?;
    }
    for page in [16, 200] {
        guest.write_pages(80..100, page)?;
        guest.check(false)?;
    }
    let host = guest.fleet.vm("web")?.status.host_name.context("it is on no host")?.to_string();
    for after_ms in [0, 100, 400] {
        guest.write(70)?;
        guest.fleet.ok(&["vm", "backup", "web", "--to", "nas"])?;
        // The test chooses this moment, so there is no condition to wait for.
        std::thread::sleep(Duration::from_millis(after_ms));
        guest.fleet.agent(&host)?.kill()?;
        guest.fleet.up()?;
        eventually("it is made, or has failed", HEAL_LIMIT, || {
            let all = guest.fleet.json(&["vm", "backups", "web"]).map_err(|e| e.to_string())?;
            let items = all["items"].as_array().into_iter().flatten();
            let under_way = items.filter(|backup| backup["status"]["phase"] == "Creating").count();
            if under_way == 0 { Ok(()) } else { Err(all.to_string()) }
        })?;
    }
    guest.write(71)?;
    guest.check(false)
}

mod long {
    use super::*;

    /// After a revert to a snapshot, or after its process was killed, the changes on a disk are not known. The next backup then reads
    /// everything and reports that. After a shutdown the changes are still known.
    #[test]
    fn real_qemu_doubt_leads_to_a_complete_read() -> anyhow::Result<()> {
        let mut guest = Guest::start()?;
        guest.write(40)?;
        guest.fleet.ok(&["snapshot", "create", "web", "before", "--wait"])?;
        let before = guest.data.clone();
        back_up(&guest.fleet)?;
        eventually("the backup's snapshot is gone", HEAL_LIMIT, || {
            let left = guest.fleet.json(&["snapshot", "list", "web"]).map_err(|e| e.to_string())?;
            let count = left["items"].as_array().map_or(0, Vec::len);
            if count == 1 { Ok(()) } else { Err(left.to_string()) }
        })?;
        guest.write(40)?;
        guest.write(50)?;
        guest.fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
        guest.data = before;
        guest.booted(2)?;
        guest.write(60)?;
        guest.check(true)?;

        let vm = guest.fleet.vm("web")?;
        guest.fleet.guests(&vm).first().context("it has no process")?.kill()?;
        guest.booted(3)?;
        guest.write(61)?;
        guest.check(true)?;

        guest.write(62)?;
        guest.fleet.ok(&["vm", "shutdown", "web", "--wait"])?;
        guest.fleet.wait_phase("web", VmPhase::Stopped, BOOT_LIMIT)?;
        guest.check(false)?;
        guest.fleet.ok(&["vm", "start", "web", "--wait"])?;
        guest.booted(4)?;
        guest.write(63)?;
        guest.check(false)
    }
}
