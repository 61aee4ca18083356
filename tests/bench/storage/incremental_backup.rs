//! The second backup of a VM after part of its disk has changed, compared with `virsh backup-begin` since a checkpoint. Measures how much
//! of the disk is read, and the time.
//!
//! Both sides back up the whole VM: the changes of its qcow2 disk, and all of its small raw disk, which cannot record any. What has to be
//! read is what virsh reads: that raw disk, and the blocks of 64 KiB that QEMU has marked.

use std::time::{Duration, Instant};

use anyhow::Context;
use dunlin_tests::libvirtd::Libvirtd;
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

use super::written::Written;
use super::{MEM_MIB, data_disk, start};
use crate::median_and_worst;
use crate::sides::{Ours, Side, Theirs};

/// Size of the disk, and how much of it is full, MiB.
const DISK_MIB: (u64, u64) = (1024, 512);
const MIB: f64 = 1048576.0;
/// Backups of each case by each side, alternating.
const BACKUPS: usize = 3;
/// Limit for a backup, and for deleting its temporary objects.
const LIMIT: Duration = Duration::from_secs(300);

/// A way to change one hundredth of the disk.
struct Case {
    what: &'static str,
    /// Size of each write, and distance between the starts of two writes, KiB.
    blocks_kib: (u64, u64),
    count: u64,
}

const CASES: [Case; 2] = [
    Case { what: "10 MiB in one piece", blocks_kib: (1024, 1024), count: 10 },
    Case { what: "4 KiB at each of 2,621 places", blocks_kib: (4, 400), count: 2_621 },
];

/// The result of one backup.
struct Made {
    read_mib: f64,
    s: f64,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let folder = pool::share(&fleet, "disks", 1)?;
    pool::share(&fleet, "nas", 1)?;
    let hosts = Libvirtd::pair()?;
    let (size_mib, filled_mib) = DISK_MIB;
    let data = format!("pool=disks,size={size_mib}");
    let mut ours = Ours::in_pool(&fleet, "ours", MEM_MIB, ("disks", &folder), &data)?;
    let devices = data_disk(&fleet.scratch().join("theirs.qcow2"), &format!("{size_mib}M"))?;
    let mut theirs = Theirs::new(&hosts, &fleet, "theirs", MEM_MIB, &devices)?;
    start(&fleet, &mut ours, filled_mib)?;
    start(&fleet, &mut theirs, filled_mib)?;

    let mut number = 0;
    let mut back_up = || {
        number += 1;
        anyhow::Ok([by_us(&fleet)?, by_virsh(&fleet, &theirs, number)?])
    };
    let [ours_whole, theirs_whole] = back_up()?;
    println!("The first backups took {:.1} s, and with virsh {:.1} s.\n", ours_whole.s, theirs_whole.s);
    println!(
        "| written since the last backup | virsh reads MiB | dunlin reads MiB | ratio | dunlin s | virsh s | ratio |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for case in &CASES {
        let (mut read, mut times) = ([0.0; 2], [Vec::new(), Vec::new()]);
        for _ in 0..BACKUPS {
            let sides: [&dyn Side; 2] = [&ours, &theirs];
            for side in sides {
                Written::by(side, case.blocks_kib, case.count, 0)?;
            }
            let made = back_up()?;
            read = made.each_ref().map(|made| made.read_mib);
            times.iter_mut().zip(made).for_each(|(times, made)| times.push(made.s));
        }
        let ([read_mib, dirty_mib], [ours, theirs]) = (read, times.map(|times| median_and_worst(times).0));
        let (more, longer) = (read_mib / dirty_mib, ours / theirs);
        println!(
            "| {} | {dirty_mib:.0} | {read_mib:.0} | {more:.2} | {ours:.2} | {theirs:.2} | {longer:.2} |",
            case.what
        );
    }
    Ok(())
}

fn by_us(fleet: &Fleet) -> anyhow::Result<Made> {
    let began = Instant::now();
    let backup = fleet.json(&["vm", "backup", "ours", "--to", "nas", "--wait"])?;
    let s = began.elapsed().as_secs_f64();
    let read_bytes = backup["status"]["read_bytes"].as_u64().with_context(|| backup.to_string())?;
    eventually("the backup's snapshot is gone", LIMIT, || {
        let left = fleet.json(&["snapshot", "list", "ours"]).map_err(|e| e.to_string())?;
        let is_empty = left["items"].as_array().is_some_and(Vec::is_empty);
        if is_empty { Ok(()) } else { Err(left.to_string()) }
    })?;
    Ok(Made { read_mib: read_bytes as f64 / MIB, s })
}

/// Makes backup `number`, from 1. It contains the changes since the checkpoint of the backup before.
fn by_virsh(fleet: &Fleet, theirs: &Theirs, number: u32) -> anyhow::Result<Made> {
    let file = |ending: &str| fleet.scratch().join(format!("backup-{number}.{ending}")).display().to_string();
    let since =
        if number > 1 { format!("<incremental>of-{}</incremental>", number - 1) } else { String::new() };
    let (backup, checkpoint) = (file("xml"), file("checkpoint.xml"));
    std::fs::write(
        &backup,
        format!(
            "<domainbackup>{since}<disks>\
             <disk name='vda' backup='yes' backupmode='full' type='file'><driver type='qcow2'/><target file='{}'/></disk>\
             <disk name='vdb' backup='yes' type='file'><driver type='qcow2'/><target file='{}'/></disk>\
             </disks></domainbackup>",
            file("vda.qcow2"),
            file("qcow2")
        ),
    )?;
    std::fs::write(
        &checkpoint,
        format!(
            "<domaincheckpoint><name>of-{number}</name><disks><disk name='vda' checkpoint='no'/>\
             <disk name='vdb' checkpoint='bitmap'/></disks></domaincheckpoint>"
        ),
    )?;
    let began = Instant::now();
    theirs.virsh(&["backup-begin", "theirs", &backup, &checkpoint])?;
    eventually("virsh's backup is made", LIMIT, || {
        let told = theirs.virsh(&["domjobinfo", "theirs"]).map_err(|e| e.to_string())?;
        if told.contains("None") { Ok(()) } else { Err(told) }
    })?;
    let s = began.elapsed().as_secs_f64();
    let told = theirs.virsh(&["domjobinfo", "theirs", "--completed", "--rawstats"])?;
    let mut lines = told.lines();
    let read_bytes =
        lines.find_map(|line| line.trim().strip_prefix("disk_total:")?.trim().parse::<f64>().ok());
    Ok(Made { read_mib: read_bytes.with_context(|| told.clone())? / MIB, s })
}
