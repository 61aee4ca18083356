//! A full clone of a stopped VM within its storage pool, compared with `qemu-img convert` of its disk. Both end with their data on disk.

use std::io::Read as _;
use std::time::Instant;

use dunlin_tests::{Fleet, FleetOptions, eventually, fleet, pool};

use super::qemu_img;
use crate::median_and_worst;

const ROUNDS: usize = 5;
const DATA_BYTES: u64 = 2 << 30;

/// The time of some work, which begins with nothing left to write.
pub(super) fn seconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    rustix::fs::sync();
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64())
}

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
    let folder = pool::share(&fleet, "share", 1)?;
    let [raw, disk, copy] =
        ["disk.raw", "disk.qcow2", "copy.qcow2"].map(|name| folder.join(name).display().to_string());
    std::io::copy(
        &mut std::fs::File::open("/dev/urandom")?.take(DATA_BYTES),
        &mut std::fs::File::create(&raw)?,
    )?;
    qemu_img(&["convert", "-O", "qcow2", &raw, &disk])?;
    std::fs::remove_file(&raw)?;
    fleet.ok(&["volume", "upload", "data", &disk, "--pool", "share"])?;
    fleet.ok(&["vm", "create", "web", "--mem-mib", "64", "--disk", "volume=data", "--start", "--wait"])?;
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    let mut times = [const { Vec::new() }; 4];
    for _ in 0..ROUNDS {
        times[0].push(seconds(|| {
            qemu_img(&["convert", "-O", "qcow2", &disk, &copy])?;
            Ok(std::fs::File::open(&copy)?.sync_all()?)
        })?);
        std::fs::remove_file(&copy)?;
        times[1].push(seconds(|| fleet.ok(&["vm", "clone", "web", "copy"]).map(drop))?);
        times[2].push(seconds(|| fleet.ok(&["vm", "start", "copy", "--wait"]).map(drop))?);
        fleet.ok(&["vm", "delete", "copy", "--wait"])?;
        eventually("the snapshot is gone", fleet::BOOT_LIMIT, || match fleet.json(&["snapshot", "list"]) {
            Ok(list) if list["items"][0].is_null() => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        times[3].push(seconds(|| fleet.ok(&["volume", "copy", "data", "copy"]).map(drop))?);
        fleet.ok(&["volume", "delete", "copy"])?;
    }
    let times = times.map(median_and_worst);
    println!("| {} GiB of data | median s | worst s | ratio |\n| --- | --- | --- | --- |", DATA_BYTES >> 30);
    for (what, (median, worst)) in
        ["`qemu-img convert`", "`vm clone`", "its first start", "`volume copy`"].iter().zip(times)
    {
        println!("| {what} | {median:.2} | {worst:.2} | {:.2} |", median / times[0].0);
    }
    Ok(())
}
