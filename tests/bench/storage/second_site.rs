//! Whether the costs of a second site follow the change and not the disk: the start from a backup, the next backup, and a failback.

use std::io::Read as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dunlin_model::BackupId;
use dunlin_model::backup::Backup;
use dunlin_storage::backups::{EarlierDisk, Manifest, Store};
use dunlin_tests::s3::{BUCKET, Proxy, Server};
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};
use uuid::Uuid;

use crate::median_and_worst;

const MIB: u64 = 1 << 20;
/// What changes between two backups, MiB. It begins in the middle of a chunk.
const CHANGE_MIB: u64 = 10;
const CHANGE_START: u64 = 100 * MIB + MIB / 2;
/// Starts of each size, alternating.
const STARTS: usize = 5;
/// Limit for filling a disk.
const FILL_LIMIT: Duration = Duration::from_secs(300);

pub(crate) fn run() -> anyhow::Result<()> {
    println!("| | measured | baseline | ratio |\n| --- | --- | --- | --- |");
    let row = |what: &str, [measured, baseline]: [f64; 2]| {
        println!("| {what} | {measured:.2} | {baseline:.2} | {:.2} |", measured / baseline);
    };
    row("s to the first record of a guest with 4 GiB of data, and with 64 MiB", starts()?);
    row(
        "MiB of a backup of a full disk of 64 GiB, and of 1 GiB",
        [next_backup(64 << 10)?, next_backup(1 << 10)?],
    );
    row("MiB of chunks that a failback fetches, and that have changed", [failback()?, CHANGE_MIB as f64]);
    Ok(())
}

fn cluster() -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })
}

fn random(bytes: u64) -> std::io::Result<Vec<u8>> {
    let mut data = Vec::new();
    std::fs::File::open("/dev/urandom")?.take(bytes).read_to_end(&mut data).map(|_| data)
}

/// Writes random data to the disk of a stopped VM.
fn write(fleet: &Fleet, vm: &str, start: u64, mib: u64) -> anyhow::Result<()> {
    let (vm, source) = (fleet.vm(vm)?, fleet.scratch().join("source"));
    let file = format!("host-1/data/volumes/{}/{}.qcow2", vm.metadata.uid, vm.spec.disks[0].name);
    for done in (0..mib).step_by(256) {
        let bytes = (mib - done).min(256) * MIB;
        std::fs::write(&source, random(bytes)?)?;
        let write = format!("write -q -s {} {} {bytes}", source.display(), start + done * MIB);
        ensure!(
            Command::new("qemu-io")
                .args(["-f", "qcow2", "-c", &write])
                .arg(fleet.dir().join(&file))
                .status()?
                .success()
        );
    }
    Ok(())
}

fn starts() -> anyhow::Result<[f64; 2]> {
    let fleet = cluster()?;
    fleet.import_guest()?;
    pool::share(&fleet, "nas", 1)?;
    let sizes = [("large", 4 << 10), ("small", 64)];
    for (name, mib) in sizes {
        fleet.create_ticking(name, &format!("empty={},format=qcow2", mib + 64), &[])?;
        fleet.ticks_in_boot(name, 1)?;
        fleet.line(&format!("vm destroy {name} --wait"))?;
        write(&fleet, name, 64 * MIB, mib)?;
        fleet.line(&format!("vm backup {name} --to nas --wait --wait-s 3600"))?;
    }
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..STARTS {
        for ((name, _), times) in sizes.iter().zip(&mut times) {
            rustix::fs::sync();
            let began = Instant::now();
            fleet.line(&format!("vm restore {name} --backup latest --as copy --instant --start --wait"))?;
            fleet.ticks_in_boot("copy", 2)?;
            times.push(began.elapsed().as_secs_f64());
            fleet.line("vm destroy copy --wait")?;
            fleet.line("vm delete copy --wait")?;
        }
    }
    Ok(times.map(|times| median_and_worst(times).0))
}

fn bytes_in(folder: &Path) -> anyhow::Result<u64> {
    let size = |entry: std::fs::DirEntry| match entry.metadata()? {
        file if file.is_file() => Ok(file.len()),
        _ => bytes_in(&entry.path()),
    };
    std::fs::read_dir(folder)?.flatten().map(size).sum()
}

/// By how many MiB the pool grows in the second backup. The disk is simulated, with the same data in every chunk, so that it needs no room.
fn next_backup(size_mib: u64) -> anyhow::Result<f64> {
    let (fleet, size) = (cluster()?, (&"vda".parse()?, size_mib * MIB));
    let folder = pool::share(&fleet, "nas", 1)?;
    fleet.line("vm create web --mem-mib 64 --disk empty=1,format=qcow2")?;
    let mut backup: Backup =
        serde_json::from_value(fleet.json(&["vm", "backup", "web", "--to", "nas", "--wait"])?)?;
    let (store, old) = (Store::of(&folder).with_pages(true), random(MIB)?);
    let mut back_up = |before: Option<&EarlierDisk>| {
        let content = |length: u32| {
            if before.is_some() { random(length.into()) } else { Ok(old[..length as usize].to_vec()) }
        };
        let read = |parts: &[(u64, u32)]| parts.iter().map(|part| content(part.1).map(Some)).collect();
        let began = store.prepare()?;
        let (disk, _) = store.store_disk(size, before, read, |_, _| Ok(()))?;
        backup.metadata.uid = BackupId(Uuid::from_u128(1 + u128::from(before.is_some())));
        store.publish(&Manifest { backup: backup.clone(), disks: vec![disk], firmware: None }, began)?;
        anyhow::Ok(backup.metadata.uid)
    };
    let first = back_up(None)?;
    let disk = store.find_outline(first)?.context("no backup")?.disks.remove(0);
    let changes = std::iter::once(CHANGE_START..CHANGE_START + CHANGE_MIB * MIB).collect();
    let before_bytes = bytes_in(&folder)?;
    back_up(Some(&store.earlier_disk(EarlierDisk { backup: first, disk, changes }, size.1)?))?;
    Ok((bytes_in(&folder)? - before_bytes) as f64 / MIB as f64)
}

/// Runs `web` until its disk is filled.
fn fill(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.line("vm start web --wait")?;
    eventually("the disk is filled", FILL_LIMIT, || match fleet.vm("web") {
        Ok(vm) if vm.status.fills.is_empty() => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    fleet.line("vm destroy web --wait").map(drop)
}

/// How many chunks the first site fetches from a bucket to get a disk with 1 GiB of data back.
fn failback() -> anyhow::Result<f64> {
    let (server, main, spare) = (Server::start()?, cluster()?, cluster()?);
    let join = |fleet: &Fleet, more: &str| {
        let link = Proxy::start(&server, &fleet.lan_address(254)?)?;
        fleet.line(&format!(
            "pool create offsite --s3 {}/{BUCKET}/a {} --no-encrypt{more}",
            link.endpoint,
            server.login()
        ))?;
        pool::ready_on(fleet, "offsite", 1).map(|()| link)
    };
    let (link, fetched) = (join(&main, "")?, Arc::new(AtomicU64::new(0)));
    main.line("pool set offsite --failover on")?;
    main.line("vm create web --mem-mib 64 --disk empty=1024,format=qcow2")?;
    fill(&main)?;
    write(&main, "web", 0, 1 << 10)?;
    main.line("vm backup web --to offsite --wait --wait-s 3600")?;
    join(&spare, " --follow")?;
    spare.line("site create all --pool offsite")?;
    spare.line("site failover all --planned")?;
    fill(&spare)?;
    write(&spare, "web", CHANGE_START, CHANGE_MIB)?;

    let count = Arc::clone(&fetched);
    link.set_rule(move |line| {
        count.fetch_add(u64::from(line.starts_with("GET") && line.contains("/pieces/")), Ordering::Relaxed);
        None
    });
    main.line("site failback offsite --planned")?;
    fill(&main)?;
    Ok(fetched.load(Ordering::Relaxed) as f64)
}
