//! The longest pause of a guest during a backup, with a small and a large qcow2 disk whose tables are all allocated. The guest writes to
//! the disk and to its console in turns, so a pause of its vCPUs or of its disk shows as silence there.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, pool};

use crate::median_and_worst;

/// Backups of each VM. The first one reads the whole disk.
const BACKUPS: usize = 9;
const SIZES: [&str; 2] = ["1G", "1T"];
/// Closing the disk writes the data to it.
const WRITER: &str = "sh while echo x >/dev/vdb; do echo; done &\n";

pub(crate) fn run() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    pool::share(&fleet, "nas", 1)?;
    println!(
        "| disk | longest pause in the first backup, ms | median of all | worst |\n| --- | --- | --- | --- |"
    );
    for size in SIZES {
        let file = fleet.scratch().join(format!("{size}.qcow2"));
        let create = ["create", "-q", "-f", "qcow2", "-o", "preallocation=metadata"];
        ensure!(Command::new("qemu-img").args(create).arg(&file).arg(size).status()?.success());
        fleet.create_ticking(
            "db",
            "empty=64",
            &["--disk", &format!("path={},format=qcow2", file.display())],
        )?;
        fleet.ticks_in_boot("db", 1)?;
        let pauses = pauses_ms(&fleet)?;
        let (first, (median, worst)) = (pauses[0], median_and_worst(pauses));
        println!("| {size}iB | {first:.0} | {median:.0} | {worst:.0} |");
        fleet.line("vm delete db --wait")?;
    }
    Ok(())
}

/// The longest silence during each backup.
fn pauses_ms(fleet: &Fleet) -> anyhow::Result<Vec<f64>> {
    let mut console =
        fleet.command(&["vm", "console", "db"])?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    console.stdin.as_mut().context("no pipe")?.write_all(WRITER.as_bytes())?;
    let (mut output, (send, heard)) = (console.stdout.take().context("no pipe")?, mpsc::channel());
    std::thread::spawn(move || {
        while matches!(output.read(&mut [0; 4096]), Ok(1..)) && send.send(Instant::now()).is_ok() {}
    });
    // Until the writer has warmed up.
    (0..200).try_for_each(|_| heard.recv_timeout(BOOT_LIMIT).map(drop))?;
    let back_up = |_| {
        fleet.line("vm backup db --to nas --wait")?;
        let times: Vec<Instant> = heard.try_iter().chain(std::iter::once_with(Instant::now)).collect();
        let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
        Ok(longest.context("the guest is silent")?.as_secs_f64() * 1e3)
    };
    let pauses = (0..BACKUPS).map(back_up).collect();
    console.kill()?;
    console.wait()?;
    pauses
}
