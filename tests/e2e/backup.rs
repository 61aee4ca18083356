//! Tests of backups with real guests: their data are restored, whatever happened to the VM.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::pool;
use super::snapshot::{last, later};

/// Limit for work that follows a backup or its deletion. The host and the keeper of the pool check every few seconds.
const FOLLOW_LIMIT: Duration = Duration::from_secs(60);

/// A running VM is backed up twice, and the second backup stores only the changes. The VM is deleted and restored with its data. Then it is
/// restored again and keeps its previous disk. A backup is kept while a VM needs it, and deleted with its file.
#[test]
fn real_qemu_a_vm_comes_back_from_its_backup() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let share = fleet.scratch().join("nas");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "nas", &share)?;
    pool::ready_on(&fleet, "nas", 1)?;
    fleet.create_ticking("web", "empty=64,format=qcow2", &["--label", "tier=prod", "--label", "app=web"])?;
    later(&fleet, 3)?;
    // After the ticks, and random, so that it cannot be compressed.
    let fill = "sh dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=8 && sync";
    console(&fleet, "web", fill, "sh-exit 0", BOOT_LIMIT)?;

    let first = back_up(&fleet)?;
    let kept = last(&fleet)?;
    later(&fleet, kept + 3)?;
    let second = back_up(&fleet)?;
    let stored = |backup: &str| -> anyhow::Result<u64> {
        let backup = fleet.json(&["get", "backup", backup])?;
        backup["status"]["stored_bytes"].as_u64().with_context(|| backup.to_string())
    };
    ensure!(stored(&first)? > 8 << 20, "{} bytes of 8 MiB", stored(&first)?);
    ensure!(stored(&second)? < 2 << 20, "{} bytes for some ticks", stored(&second)?);
    no_snapshot_is_left(&fleet)?;
    let listed = fleet.json(&["vm", "backups", "web"])?;
    ensure!(listed["items"][0]["metadata"]["name"] == first.as_str(), "the oldest is first: {listed}");
    let newest = fleet.ok(&["vm", "backups", "web", "--limit", "1"])?;
    ensure!(newest.contains(&second) && !newest.contains(&first), "{newest}");

    fleet.ok(&["vm", "delete", "web", "--wait"])?;
    let told = fleet.ok(&["vm", "restore", "web", "--backup", "latest", "--start", "--wait"])?;
    ensure!(told.contains(&format!("restored from backup {second} of ")), "{told}");
    let refused = fleet.run(&["vm", "restore", "db", "--backup", "latest"])?;
    ensure!(refused.stderr.contains("VM db has no backup that can be restored"), "{}", refused.stderr);
    later(&fleet, kept + 3)?;
    ensure!(fleet.ok(&["vm", "logs", "web"])?.contains("boot 2 "), "it was booted once before");
    has_labels(&fleet, "web", &[("app", "web"), ("tier", "prod")])?;
    it_keeps_its_disk(&fleet, &first)?;
    a_backup_stays_while_it_is_needed(&fleet, &first, &share)?;

    another_cluster_has_it(&share, &second)
}

/// The directory is enough for a new cluster to adopt the pool and restore the VM. A damaged backup is not restored, and
/// is known from then on. Once it is deleted, its space can be had at once.
fn another_cluster_has_it(share: &Path, backup: &str) -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.ok(&["pool", "create", "old", "--path", &share.display().to_string(), "--adopt", "--wait"])?;
    fleet.ok(&["pool", "verify", "old", "--wait"])?;
    fleet.ok(&["vm", "restore", "web", "--backup", backup, "--start", "--wait"])?;
    fleet.ticks_in_boot("web", 2)?;

    for piece in pieces(share)? {
        std::fs::write(piece, "damaged")?;
    }
    fleet.ok(&["vm", "restore", "web", "--backup", backup, "--as", "broken", "--start"])?;
    eventually("it is not started", BOOT_LIMIT, || {
        let status = fleet.vm("broken").map_err(|e| e.to_string())?.status;
        let is_told = status.phase == VmPhase::Failed && status.message.contains("its content has changed");
        if is_told { Ok(()) } else { Err(format!("{} {}", status.phase, status.message)) }
    })?;
    eventually("the restore has marked the backup", FOLLOW_LIMIT, || {
        let found = fleet.json(&["get", "backup", backup]).map_err(|e| e.to_string())?;
        if found["status"]["phase"] == "Damaged" { Ok(()) } else { Err(found.to_string()) }
    })?;
    let verified = fleet.run(&["pool", "verify", "old", "--wait"])?;
    ensure!(verified.status != 0 && verified.stderr.contains("1 of them damaged"), "{}", verified.stderr);
    let findings = fleet.run(&["doctor"])?.stdout;
    ensure!(findings.contains("1 backups are damaged"), "{findings}");

    fleet.ok(&["vm", "delete", "broken", "--wait"])?;
    fleet.ok(&["vm", "delete-backup", backup])?;
    fleet.ok(&["pool", "reclaim", "old", "--wait"])?;
    ensure!(pieces(share)?.is_empty(), "{:?} are left", pieces(share)?);
    Ok(())
}

/// Backs up `web`, and returns the name of the backup.
pub(crate) fn back_up(fleet: &Fleet) -> anyhow::Result<String> {
    back_up_to(fleet, "nas")
}

/// The same into the given storage pool.
pub(crate) fn back_up_to(fleet: &Fleet, pool: &str) -> anyhow::Result<String> {
    let told = fleet.ok(&["vm", "backup", "web", "--to", pool, "--wait"])?;
    let listed = fleet.json(&["vm", "backups", "web"])?;
    let items = listed["items"].as_array().into_iter().flatten();
    let mut names = items.filter_map(|item| item["metadata"]["name"].as_str());
    let name = names.find(|name| told.contains(name));
    name.map(str::to_owned).with_context(|| format!("no backup that is listed: {told}"))
}

/// Waits until `web` has no snapshot. Those for a backup or a clone are deleted shortly after its end.
pub(crate) fn no_snapshot_is_left(fleet: &Fleet) -> anyhow::Result<()> {
    eventually("the snapshots are gone", FOLLOW_LIMIT, || {
        let left = fleet.json(&["snapshot", "list", "web"]).map_err(|e| e.to_string())?;
        let is_empty = left["items"].as_array().is_some_and(Vec::is_empty);
        if is_empty { Ok(()) } else { Err(left.to_string()) }
    })
}

/// An existing VM can only be restored while it is stopped, and its disks are not overwritten.
fn it_keeps_its_disk(fleet: &Fleet, backup: &str) -> anyhow::Result<()> {
    let put_back = ["vm", "restore", "web", "--backup", backup, "--start", "--wait"];
    let refused = fleet.run(&put_back)?;
    ensure!(refused.status != 0 && refused.stderr.contains("stop it first"), "{}", refused.stderr);
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    fleet.ok(&put_back)?;
    let vm = fleet.vm("web")?;
    let kept: Vec<&str> = vm.status.kept_disks.keys().map(dunlin_model::Name::as_str).collect();
    ensure!(kept == ["vda"] && vm.spec.disks.len() == 1, "{vm:?}");
    Ok(())
}

/// The disks of a restored VM exist only in the backup until its first start.
fn a_backup_stays_while_it_is_needed(fleet: &Fleet, backup: &str, share: &Path) -> anyhow::Result<()> {
    fleet.ok(&["vm", "restore", "web", "--backup", backup, "--as", "copy", "--label", "tier=test"])?;
    has_labels(fleet, "copy", &[("app", "web"), ("tier", "test")])?;
    let refused = fleet.run(&["vm", "delete-backup", backup])?;
    ensure!(refused.status != 0 && refused.stderr.contains("needed by VM copy"), "{}", refused.stderr);
    let uid = fleet.json(&["get", "backup", backup])?["metadata"]["uid"].clone();
    let file = share.join("backups").join(format!("{}.backup", uid.as_str().context("it has no uid")?));
    ensure!(file.exists(), "{} is missing", file.display());
    fleet.ok(&["vm", "delete", "copy", "--wait"])?;
    fleet.ok(&["vm", "delete-backup", backup])?;
    eventually("its file is gone", FOLLOW_LIMIT, || {
        if file.exists() { Err("it is there".to_owned()) } else { Ok(()) }
    })
}

fn has_labels(fleet: &Fleet, vm: &str, expected: &[(&str, &str)]) -> anyhow::Result<()> {
    let labels = fleet.vm(vm)?.metadata.labels;
    let has = labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    ensure!(has.eq(expected.iter().copied()), "{vm} has {labels:?}");
    Ok(())
}

pub(crate) fn pieces(share: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut pieces = Vec::new();
    for folder in std::fs::read_dir(share.join("backups/pieces"))? {
        let files = std::fs::read_dir(folder?.path())?;
        pieces.extend(files.map(|file| Ok(file?.path())).collect::<std::io::Result<Vec<_>>>()?);
    }
    Ok(pieces)
}

/// A pool has several schedules, which are listed with their next runs. A selector that matches nothing and a skipped backup are told
/// at once. The driver `libvirt` cannot make backups.
#[test]
fn schedules_say_when_they_run_and_what_they_skip() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let share = fleet.scratch().join("nas");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "nas", &share)?;
    pool::ready_on(&fleet, "nas", 1)?;
    let run = |line: &str| fleet.run(&line.split(' ').collect::<Vec<_>>());
    let refused = run("pool set nas --backup-time-zone Europe/Atlantis")?;
    ensure!(refused.status != 0 && refused.stderr.contains("not a known time zone"), "{}", refused.stderr);
    let weekly = "--schedule weekly --backup-days sat --backup-at 03:00 --backup-time-zone Asia/Tokyo";
    let told = run(&format!("pool set nas {weekly} --backup-vms tier=prod --verify-days sun"))?;
    ensure!(told.status == 0 && told.stderr.contains("no VM matches tier=prod"), "{}", told.stderr);
    let listed = fleet.ok(&["pool", "schedules"])?;
    ensure!(listed.contains("sat at 03:00 Asia/Tokyo  Sat ") && listed.contains(" 03:00 JST"), "{listed}");

    let made =
        run("vm create web --driver libvirt --mem-mib 64 --disk path=/srv/web.qcow2 --label tier=prod")?;
    ensure!(made.status == 0, "{}", made.stderr);
    eventually("the skipped backup is told, and the pool verified", FOLLOW_LIMIT, || {
        let said = |line| run(line).map(|output| output.stdout).map_err(|e| e.to_string());
        let all = [said("doctor")?, said("event list")?, said("pool show nas")?].concat();
        let expected = ["schedule weekly has skipped the backup of VM web", "BackupSkipped", "verified:"];
        if expected.iter().all(|text| all.contains(text)) { Ok(()) } else { Err(all) }
    })?;
    let refused = run("vm backup -l tier=prod --to nas")?;
    ensure!(refused.status != 0 && refused.stderr.contains("backup"), "{}", refused.stderr);
    let told = run("vm backup -l tier=none --to nas")?;
    ensure!(told.status == 0 && told.stderr.contains("no VM is selected"), "{}", told.stderr);
    Ok(())
}
