//! A host dies while its VM is migrated, is backed up or moves a disk.

use anyhow::Context;
use dunlin_model::migration::MigrationPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{console, eventually};

use super::FENCED_S;
use crate::ha::site::{RESTART_LIMIT, Site, VM, locking_pool};

const SLOWLY: [&str; 2] = ["--bandwidth-mib-s", "1"];

fn await_migration(site: &Site, phase: MigrationPhase) -> anyhow::Result<()> {
    eventually(&format!("the migration is {phase}"), RESTART_LIMIT, || {
        let last = site.fleet.migrations().map_err(|e| e.to_string())?.pop().map(|last| last.status.phase);
        (last == Some(phase)).then_some(()).ok_or(format!("{last:?}"))
    })
}

fn migrate_slowly(site: &Site) -> anyhow::Result<()> {
    site.fleet.ok(&[&["vm", "migrate", VM], &SLOWLY[..]].concat())?;
    await_migration(site, MigrationPhase::Copying)
}

#[test]
fn either_host_of_a_migration_dies() -> anyhow::Result<()> {
    let site = Site::start("short")?;
    for _ in 0..2 {
        migrate_slowly(&site)?;
        site.restarts_after("source of a migration lost", |host| site.cut_power(host))?;
        site.rejoin()?;
        migrate_slowly(&site)?;
        site.cut_power(site.other_host()?)?;
        site.runs_on_for(FENCED_S, || site.fleet.up())?;
        await_migration(&site, MigrationPhase::Aborted)?;
    }
    site.fleet.ok(&["vm", "migrate", VM, "--wait"])?;
    site.restarts_after("power lost after a migration", |host| site.cut_power(host))
}

/// Starts a command whose copy of the disk takes half a minute, and cuts the power meanwhile. Its task has to fail.
fn dies_during(work: &str, command: &[&str]) -> anyhow::Result<()> {
    let site = Site::start("short")?;
    let fleet = &site.fleet;
    let other = locking_pool(fleet, "other", 2)?;
    // After the ticks.
    console(
        fleet,
        VM,
        "sh dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=28 && sync",
        "sh-exit 0",
        BOOT_LIMIT,
    )?;
    for _ in 0..2 {
        let started = fleet.json(&[command, &SLOWLY[..]].concat())?;
        let task = started["metadata"]["uid"].as_str().context("no task")?;
        let await_task = |phase: &str| {
            eventually(&format!("the task is {phase}"), RESTART_LIMIT, || {
                let status = fleet.json(&["task", "show", task]).map_err(|e| e.to_string())?["status"].take();
                let has_begun = phase != "Running" || status["progress_percent"].as_u64() > Some(0);
                (status["phase"] == phase && has_begun).then_some(()).ok_or(status.to_string())
            })
        };
        await_task("Running")?;
        site.restarts_after(&format!("power lost during a {work}"), |host| site.cut_power(host))?;
        await_task("Failed")?;
        // As the manual says: the incomplete copy is not overwritten.
        if command.contains(&"--pool") {
            std::fs::remove_file(other.join(site.disk.strip_prefix(&site.folder)?))?;
        }
        site.rejoin()?;
    }
    fleet.ok(&[command, &["--wait"]].concat()).map(drop)
}

#[test]
fn a_host_dies_during_a_backup() -> anyhow::Result<()> {
    dies_during("backup", &["vm", "backup", VM, "--to", "other"])
}

#[test]
fn a_host_dies_during_a_disk_move() -> anyhow::Result<()> {
    dies_during("disk move", &["vm", "migrate", VM, "--pool", "other"])
}
