//! Tests of encrypted backups, in a real S3 server and in a directory.

mod copies;
mod long;
mod ownership;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::s3::{ACCESS_KEY, BUCKET, Proxy, SECRET_KEY, Server};
use dunlin_tests::{Fleet, FleetOptions, eventually, pool};

use super::backup::back_up_to;

/// Limit for what follows from a host's next probe of a pool, or from a schedule.
const FOLLOW_LIMIT: Duration = Duration::from_secs(120);
/// A text in the guest's data and in the VM's labels.
const PRIVATE: &str = "payroll-of-june";

fn cluster() -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })
}

/// The way of a cluster's hosts to the bucket, and the options of `pool create` for it.
fn connect(fleet: &Fleet, server: &Server) -> anyhow::Result<(Proxy, String)> {
    let proxy = Proxy::start(server, &fleet.lan_address(254)?)?;
    let options = format!("--s3 {}/{BUCKET}/site/a {}", proxy.endpoint, server.login());
    Ok((proxy, options))
}

/// Creates the pool `offsite`, and returns its key.
fn create_pool(fleet: &Fleet, options: &str) -> anyhow::Result<String> {
    let output = fleet.line(&format!("pool create offsite {options}"))?;
    let key = output.split_once("backup key: ").with_context(|| output.clone())?.1.trim();
    pool::ready_on(fleet, "offsite", 1)?;
    fleet.line("pool set offsite --description elsewhere")?;
    let shown = fleet.line("pool show offsite -o json")? + &fleet.line("event list")?;
    ensure!(![key, ACCESS_KEY, SECRET_KEY].iter().any(|secret| shown.contains(secret)), "{shown}");
    Ok(key.to_owned())
}

/// Adopts the pool, first with a wrong key.
fn adopt(fleet: &Fleet, options: &str, key: &str) -> anyhow::Result<()> {
    let file = fleet.scratch().join("key").display().to_string();
    std::fs::write(&file, "0".repeat(64))?;
    fleet.line(&format!("pool create offsite {options} --adopt --backup-key-file {file}"))?;
    doctor_says(fleet, "encrypted with another key")?;
    std::fs::write(&file, key.to_uppercase().replace('-', " "))?;
    fleet.line(&format!("pool set offsite --backup-key-file {file}"))?;
    pool::ready_on(fleet, "offsite", 1)?;
    fleet.line("pool verify offsite --wait")?;
    let refused = fleet.run(&["pool", "set", "offsite", "--encrypt"])?;
    ensure!(refused.stderr.contains("not made with this key"), "{}", refused.stderr);
    Ok(())
}

fn doctor_says(fleet: &Fleet, text: &str) -> anyhow::Result<()> {
    eventually(text, FOLLOW_LIMIT, || {
        let findings = fleet.run(&["doctor"]).map_err(|e| e.to_string())?.stdout;
        if findings.contains(text) { Ok(()) } else { Err(findings) }
    })
}

/// Starts `web` with 6 MiB of data on `vdb`. It is random, so that compression does not hide [`PRIVATE`].
fn start_guest(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.import_guest()?;
    let more = ["--disk", "empty=8,format=qcow2", "--label", &format!("job={PRIVATE}")];
    fleet.create_ticking("web", "empty=64,format=qcow2", &more)?;
    fleet.ticks_in_boot("web", 1)?;
    overwrite(fleet, 96)
}

/// Overwrites so many blocks of 64 KiB.
fn overwrite(fleet: &Fleet, blocks: u32) -> anyhow::Result<()> {
    let write = format!("dd if=/dev/urandom of=/dev/vdb bs=64k count={blocks} && echo {PRIVATE} >/dev/vdb");
    fleet.in_guest("web", &format!("{write} && sync"))
}

/// The bytes of `vdb`, as the host has them.
fn disk_bytes(fleet: &Fleet) -> anyhow::Result<Vec<u8>> {
    let (vm, raw) = (fleet.vm("web")?, fleet.scratch().join("disk.raw"));
    let file = format!("host-1/data/volumes/{}/{}.qcow2", vm.metadata.uid, vm.spec.disks[1].name);
    let mut convert = std::process::Command::new("qemu-img");
    ensure!(
        convert
            .args(["convert", "-U", "-O", "raw"])
            .args([&fleet.dir().join(file), &raw])
            .status()?
            .success()
    );
    Ok(std::fs::read(raw)?)
}

fn has_text(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

#[test]
fn real_qemu_a_directory_is_encrypted() -> anyhow::Result<()> {
    let (folder, fleet) = (tempfile::tempdir()?, cluster()?);
    let path = format!("--path {}", folder.path().display());
    let key = create_pool(&fleet, &format!("{path} --encrypt"))?;
    start_guest(&fleet)?;
    back_up_to(&fleet, "offsite")?;
    let written = disk_bytes(&fleet)?;
    ensure!(Command::new("grep").args(["-rl", PRIVATE]).arg(folder.path()).status()?.code() == Some(1));
    drop(fleet);

    let fleet = cluster()?;
    fleet.import_guest()?;
    adopt(&fleet, &path, &key)?;
    fleet.line("vm restore web --backup latest --start --wait")?;
    ensure!(disk_bytes(&fleet)? == written, "the restored disk differs");
    Ok(())
}
