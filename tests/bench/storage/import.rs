//! An OVA of 2 GiB until its VM runs, compared with `tar` and `qemu-img convert`. Both end with their data on disk, and neither has a
//! manifest to check. Also a thin disk of 2 TiB until its VM exists.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::{Fleet, FleetOptions, pool, process};

use super::full_clone::seconds;
use crate::median_and_worst;

const ROUNDS: usize = 3;
/// How often the memory of the command is read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// Text that compresses to three quarters, in a disk of 4 GiB.
const MAKE_OVA: &str = "base64 -w0 /dev/urandom | head -c 2700M >disk.raw; truncate -s 4G disk.raw
    qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw disk.vmdk; tar -cf web.ova web.ovf disk.vmdk; rm disk.raw disk.vmdk";
/// 256 MiB of data in 64 places.
const MAKE_SPARSE: &str = "for at in $(seq 0 8192 516096); do dd if=/dev/urandom of=disk.raw bs=4M count=1 seek=$at status=none; done
    truncate -s 2T disk.raw; sync disk.raw; printf 'memory: 64\nsata0: a:1/disk.raw' >web.conf";
const BY_HAND: &str = "tar -xf web.ova; qemu-img convert -O qcow2 disk.vmdk disk.qcow2; sync disk.qcow2";
const DESCRIPTOR: &str = "<Envelope><References><File id='f' href='disk.vmdk'/></References>
    <DiskSection><Disk diskId='d' fileRef='f' capacity='4294967296'/></DiskSection><VirtualSystem id='web'><VirtualHardwareSection>
    <Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>
    <Item><HostResource>ovf:/disk/d</HostResource><ResourceType>17</ResourceType></Item></VirtualHardwareSection></VirtualSystem></Envelope>";

fn shell(folder: &Path, line: &str) -> anyhow::Result<()> {
    ensure!(Command::new("sh").args(["-ec", line]).current_dir(folder).status()?.success(), "{line}");
    Ok(())
}

/// Imports the OVA, and returns the most memory that the command had, KiB.
fn import(fleet: &Fleet, ova: &Path) -> anyhow::Result<u64> {
    let mut command = fleet.command(&["vm", "import", &ova.display().to_string(), "--start", "--wait"])?;
    let (mut child, mut most_kib) = (command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?, 0);
    let mut own = None;
    loop {
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "the import has failed");
            return Ok(most_kib);
        }
        own = own.or_else(|| process::below(ova).pop());
        most_kib = most_kib.max(own.as_ref().and_then(|own| own.rss_kib().ok()).unwrap_or_default());
        std::thread::sleep(SAMPLE_INTERVAL);
    }
}

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    pool::share(&fleet, "share", 1)?;
    let folder = fleet.scratch();
    std::fs::write(folder.join("web.ovf"), DESCRIPTOR)?;
    shell(folder, MAKE_OVA)?;
    let (mut times, mut most_kib) = ([const { Vec::new() }; 2], 0);
    for _ in 0..ROUNDS {
        times[0].push(seconds(|| shell(folder, BY_HAND))?);
        shell(folder, "rm disk.vmdk disk.qcow2")?;
        times[1].push(seconds(|| {
            import(&fleet, &folder.join("web.ova")).map(|kib| most_kib = most_kib.max(kib))
        })?);
        fleet.line("vm delete web --wait")?;
        fleet.line("volume delete web-sda")?;
    }
    let times = times.map(median_and_worst);
    println!(
        "| OVA of {} MiB | median s | worst s | ratio |\n| --- | --- | --- | --- |",
        folder.join("web.ova").metadata()?.len() >> 20
    );
    for (what, (median, worst)) in
        ["`tar` and `qemu-img convert`", "`vm import --start --wait`"].iter().zip(times)
    {
        println!("| {what} | {median:.1} | {worst:.1} | {:.2} |", median / times[0].0);
    }
    println!("\nMemory of the command: {} MiB", most_kib >> 10);
    Ok(())
}

pub(crate) fn sparse() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    pool::share(&fleet, "share", 1)?;
    let (folder, mut times) = (fleet.scratch(), [const { Vec::new() }; 2]);
    shell(folder, MAKE_SPARSE)?;
    for round in 0..ROUNDS {
        let convert = format!("qemu-img convert -O qcow2 disk.raw {round}.qcow2; sync {round}.qcow2");
        let import = format!("vm import {}/web.conf --name web-{round}", folder.display());
        times[0].push(seconds(|| shell(folder, &convert))?);
        times[1].push(seconds(|| fleet.line(&import).map(drop))?);
    }
    let times = times.map(median_and_worst);
    println!("| 2 TiB with 256 MiB of data | median s | worst s | ratio |\n| --- | --- | --- | --- |");
    for (what, (median, worst)) in ["`qemu-img convert`", "`vm import`"].iter().zip(times) {
        println!("| {what} | {median:.2} | {worst:.2} | {:.2} |", median / times[0].0);
    }
    Ok(())
}
