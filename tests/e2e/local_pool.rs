//! Tests the pool `local` on the hosts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::pool;

/// Limit for one command on a running guest, or for deleting a file.
const VERB_LIMIT: Duration = Duration::from_secs(60);

/// Checks that a command is refused with this text.
fn refused(fleet: &Fleet, words: &[&str], says: &str) -> anyhow::Result<()> {
    let output = fleet.run(words)?;
    ensure!(output.status != 0 && output.stderr.contains(says), "{words:?}: {}", output.stderr);
    Ok(())
}

fn host_of(fleet: &Fleet, vm: &str) -> anyhow::Result<String> {
    Ok(fleet.vm(vm)?.status.host_name.context("it is on no host")?.to_string())
}

/// Checks that the guest has written ticks to this file since `after`, lost none, and did not reboot.
fn goes_on(fleet: &Fleet, file: &Path, after: u64) -> anyhow::Result<u64> {
    let ring = fleet.ticks_beyond(file, Some(after), BOOT_LIMIT)?;
    assert_eq!((ring.first_seq, ring.boots), (0, 1), "{} lost its past", file.display());
    Ok(ring.last_seq)
}

/// A guest with a volume on its host takes it along and back. After the volume was moved to a share, the VM is migrated, and the volume moved to
/// its new host. The volume is kept when the VM is deleted, is named when its host would be removed, and is deleted with its file.
#[test]
fn real_qemu_a_volume_on_a_host_goes_with_its_vm() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    for name in ["local", "share"] {
        pool::ready_on(&fleet, name, 2)?;
    }
    let made = ["--pool", "local", "--host", "host-2", "--size", "64", "--image", "disk", "--format", "raw"];
    fleet.ok(&[&["volume", "create", "data"], &made[..]].concat())?;
    let volume = fleet.json(&["volume", "show", "data"])?;
    let uid = volume["metadata"]["uid"].as_str().context("it has no uid")?.to_owned();
    let in_pool = |folder: PathBuf| folder.join("volumes").join(&uid).join("volume.raw");
    let on_host = |host: &str| in_pool(fleet.dir().join(host).join("data/local"));

    fleet.create_ticking("web", "volume=data", &[])?;
    assert_eq!(host_of(&fleet, "web")?, "host-2");
    let mut first = fleet.ticks_beyond(&on_host("host-2"), None, BOOT_LIMIT)?.last_seq;
    for host in ["host-1", "host-2"] {
        fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        first = goes_on(&fleet, &on_host(host), first)?;
    }

    fleet.ok(&["volume", "move", "data", "--pool", "share", "--wait"])?;
    let shared = goes_on(&fleet, &in_pool(share.clone()), first)?;
    ensure!(!on_host("host-2").exists(), "its old file is left");
    fleet.ok(&["vm", "migrate", "web", "--wait"])?;
    assert_eq!(host_of(&fleet, "web")?, "host-1");
    refused(
        &fleet,
        &["volume", "move", "data", "--pool", "local", "--host", "host-2"],
        "can only go to host-1",
    )?;
    fleet.ok(&["volume", "move", "data", "--pool", "local", "--wait"])?;
    goes_on(&fleet, &on_host("host-1"), shared)?;
    ensure!(fleet.ok(&["volume", "list"])?.contains("local on host-1"), "the list hides its host");

    fleet.ok(&["vm", "delete", "web", "--wait"])?;
    ensure!(on_host("host-1").exists(), "it went with its VM");
    refused(&fleet, &["host", "remove", "host-1"], "volume data (64 MiB)")?;
    fleet.ok(&["volume", "delete", "data"])?;
    eventually("its file is gone", VERB_LIMIT, || {
        if on_host("host-1").exists() { Err("it is there".to_owned()) } else { Ok(()) }
    })
}

/// Every cluster has this pool. A disk in it is the same as a disk on the host without a pool, and is counted in the pool.
#[test]
fn a_disk_on_its_host_is_in_the_pool_local() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    pool::ready_on(&fleet, "local", 1)?;
    let promised = |mib: u64| -> anyhow::Result<()> {
        let pool = fleet.json(&["pool", "show", "local"])?;
        let host = &pool["status"]["hosts"]["host-1"];
        ensure!(host["total_mib"].as_u64() > Some(0), "{pool}");
        ensure!(host["promised_mib"].as_u64().unwrap_or(0) == mib, "not {mib}: {pool}");
        Ok(())
    };
    promised(0)?;
    let file = fleet.scratch().join("web.yaml");
    let text = "kind: Vm
metadata: {name: web}
spec:
  mem_mib: 64
  driver: test
  power: running
  disks: [{name: vda, source: {empty_mib: 8}, pool: local}]
";
    std::fs::write(&file, text)?;
    let file = file.display().to_string();
    for expected in ["web created", "web unchanged"] {
        let told = fleet.ok(&["apply", "-f", &file])?;
        ensure!(told.contains(expected), "{told}");
    }
    fleet.ok(&[
        "vm",
        "create",
        "db",
        "--driver",
        "test",
        "--disk",
        "pool=local,size=4",
        "--start",
        "--wait",
    ])?;
    assert!(fleet.vm("web")?.spec.disks[0].pool.is_none() && fleet.vm("db")?.spec.disks[0].pool.is_none());
    fleet.wait_phase("web", dunlin_model::vm::VmPhase::Running, VERB_LIMIT)?;
    promised(12)?;
    refused(&fleet, &["pool", "delete", "local"], "it is the storage of each host itself")?;
    refused(&fleet, &["pool", "create", "local", "--path", "/srv"], "every cluster has it")?;
    refused(&fleet, &["pool", "drain", "local", "--to", "local"], "the storage of each host itself")
}
