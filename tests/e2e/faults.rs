//! Tests `kill -9` at random moments of a migration.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use dunlin_model::dice::Dice;
use dunlin_model::migration::{MigrationOutcome, MigrationPhase};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_tests::fleet::{BOOT_LIMIT, guest_dir};
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, HostFolders, Ring, eventually};

/// Limit for the cluster to recover: a restarted guest has to boot, and a killed controller is started again.
const HEAL_LIMIT: Duration = Duration::from_secs(120);
/// The latest moment of a kill after the request. A migration takes about as long.
const KILL_WITHIN_MS: u64 = 1100;
/// Slow enough that most processes are killed during the migration and not after it.
const BANDWIDTH_MIB_S: &str = "150";
/// A guest that fails more often within minutes is not restarted automatically.
const RESTARTS_MAX: u32 = 3;

/// The process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    Leader,
    SourceAgent,
    DestinationAgent,
    DestinationQemu,
}

const VICTIMS: [Victim; 4] =
    [Victim::Leader, Victim::SourceAgent, Victim::DestinationAgent, Victim::DestinationQemu];

/// A `kill -9` of the leader, of each agent, and of the QEMU at the destination, each at a random moment of a migration. In the end the VM
/// always runs on exactly one host, with one intact disk, and the Migration object has the true result.
#[test]
fn real_qemu_migrations_survive_kill_nine() -> anyhow::Result<()> {
    migrate_and_kill(VICTIMS.len())
}

/// Kills one process in each run. One guest has a disk made from an image, the other one a file of its host.
fn migrate_and_kill(runs: usize) -> anyhow::Result<()> {
    let seed = std::env::var("DUNLIN_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0x00d0_711a);
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let folders = HostFolders::make(&fleet)?;
    fleet.create_ticking("phoenix", "image=disk,format=raw", &[])?;
    std::fs::copy(guest_dir()?.join("disk.raw"), folders.behind("host-1")?.join("ash.raw"))?;
    fleet.ok(&["host", "cordon", "host-2"])?;
    fleet.create_ticking("ash", &format!("path={},format=raw", folders.path("ash.raw").display()), &[])?;
    fleet.ok(&["host", "uncordon", "host-2"])?;
    let mut random = Dice::new(seed);
    let mut missed = BTreeSet::from(VICTIMS);
    for (run, victim) in VICTIMS.into_iter().cycle().take(runs).enumerate() {
        let delay_ms = random.throw() % KILL_WITHIN_MS;
        // The guests alternate, and two rounds combine each victim with both.
        let carried = ((run + run / VICTIMS.len()) % 2 == 1).then_some(&folders);
        let has_hit = one_run(&fleet, carried, victim, delay_ms)
            .with_context(|| format!("seed {seed} run {run}: {victim:?} killed after {delay_ms} ms"))?;
        if has_hit {
            missed.remove(&victim);
        }
    }
    // On a fast machine a migration may be over before the random moment.
    for victim in missed {
        let has_hit =
            one_run(&fleet, None, victim, 0).with_context(|| format!("{victim:?} killed at once"))?;
        anyhow::ensure!(has_hit, "no kill of {victim:?} has hit a migration");
    }
    Ok(())
}

/// Returns whether the process was killed before the migration ended.
fn one_run(
    fleet: &Fleet,
    carried: Option<&HostFolders>,
    victim: Victim,
    delay_ms: u64,
) -> anyhow::Result<bool> {
    let name = if carried.is_some() { "ash" } else { "phoenix" };
    let mut before = fleet.wait_phase(name, VmPhase::Running, HEAL_LIMIT)?;
    if before.status.restarts >= RESTARTS_MAX {
        fleet.ok(&["vm", "destroy", name, "--wait"])?;
        fleet.ok(&["vm", "start", name, "--wait"])?;
        before = fleet.wait_phase(name, VmPhase::Running, HEAL_LIMIT)?;
    }
    let disk = disk_of(fleet, carried, &before)?;
    // Waits for a tick of this boot, because the disk still has those of earlier boots.
    let known = Ring::read(&disk).ok().map(|ring| ring.last_seq);
    let ring = fleet.ticks_beyond(&disk, known, BOOT_LIMIT)?;
    let source = before.status.host_name.clone().context("no host")?;
    let destination = if source.as_str() == "host-1" { "host-2" } else { "host-1" };
    let daemon = match victim {
        Victim::Leader => Some(fleet.controller(fleet.leader()?)?),
        Victim::SourceAgent => Some(fleet.agent(source.as_str())?),
        Victim::DestinationAgent => Some(fleet.agent(destination)?),
        Victim::DestinationQemu => None,
    };
    fleet.ok(&["vm", "migrate", name, "--bandwidth-mib-s", BANDWIDTH_MIB_S])?;
    // The test chooses this moment, so there is no condition to wait for.
    std::thread::sleep(Duration::from_millis(delay_ms));
    let process = daemon.map_or_else(|| qemu_on(fleet, &before, destination), Ok)?;
    let killed_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
    process.kill()?;
    fleet.up()?;
    let migration = eventually("the migration ends", HEAL_LIMIT, || {
        let last = fleet.migrations().map_err(|e| e.to_string())?.pop().ok_or("no migration")?;
        if last.status.phase.is_terminal() { Ok(last) } else { Err(format!("{:?}", last.status)) }
    })?;
    let after = fleet.wait_phase(name, VmPhase::Running, HEAL_LIMIT)?;
    let guests = eventually("exactly one process", HEAL_LIMIT, || {
        let guests = fleet.guests(&after);
        if guests.len() == 1 { Ok(guests) } else { Err(format!("{} processes", guests.len())) }
    })?;
    let host = after.status.host_name.clone().context("no host")?;
    anyhow::ensure!(guests[0].mentions(&format!("{host}/data")), "the process is not on {host}");
    let disk = disk_of(fleet, carried, &after)?;
    let now = fleet.ticks_beyond(&disk, Some(ring.last_seq), BOOT_LIMIT)?;
    anyhow::ensure!(now.first_seq == 0, "the disk lost its past");
    if let Some(folders) = carried {
        the_only_one(folders, host.as_str())?;
    }
    truthful(migration.status.phase, migration.status.outcome, &ring, &now, host.as_str(), source.as_str())?;
    let (_, ended) = migration.status.history.last().context("no history")?;
    let has_hit = killed_ms < u128::from(ended.0);
    println!("{name}: {victim:?} killed after {delay_ms} ms, hit: {has_hit}: {:?}", migration.status.outcome);
    Ok(has_hit)
}

/// Waits for the process of a VM on a host. It may already be the guest itself.
fn qemu_on(fleet: &Fleet, vm: &Vm, host: &str) -> anyhow::Result<Process> {
    eventually("QEMU at the destination", HEAL_LIMIT, || {
        let there = fleet.guests(vm).into_iter().find(|process| process.mentions(&format!("{host}/data")));
        there.ok_or_else(|| format!("none on {host}"))
    })
}

/// The raw disk that the guest writes to.
fn disk_of(fleet: &Fleet, carried: Option<&HostFolders>, vm: &Vm) -> anyhow::Result<PathBuf> {
    let Some(folders) = carried else { return fleet.disk_file(vm) };
    let host = vm.status.host_name.as_ref().context("no host")?;
    Ok(folders.behind(host.as_str())?.join("ash.raw"))
}

/// Waits until there is one file, on the host of the guest, and the original under another name, but no incomplete copy.
fn the_only_one(folders: &HostFolders, host: &str) -> anyhow::Result<()> {
    eventually("one file and nothing half made", HEAL_LIMIT, || {
        let (mut disks, mut aside) = (Vec::new(), 0);
        for on in ["host-1", "host-2"] {
            for file in folders.names(on).map_err(|e| e.to_string())? {
                match file.as_str() {
                    "ash.raw" => disks.push(on),
                    stale if stale.starts_with("ash.raw.stale-ash-") => aside += 1,
                    other => return Err(format!("{on} has {other}")),
                }
            }
        }
        let holds = disks == [host] && aside <= 1;
        if holds { Ok(()) } else { Err(format!("disks on {disks:?}, {aside} set aside, it runs on {host}")) }
    })
}

/// Does the result in the Migration object match the host of the guest and the number of its boots?
fn truthful(
    phase: MigrationPhase,
    outcome: Option<MigrationOutcome>,
    before: &Ring,
    after: &Ring,
    host: &str,
    source: &str,
) -> anyhow::Result<()> {
    let same_boot = after.boots == before.boots;
    let moved = host != source;
    let holds = match outcome {
        // If its process is killed after the migration, the guest boots again on the new host.
        Some(MigrationOutcome::Moved) => phase == MigrationPhase::Done && moved,
        Some(MigrationOutcome::StayedOnSource | MigrationOutcome::HandedBack) => {
            phase == MigrationPhase::Aborted && !moved && same_boot
        }
        Some(MigrationOutcome::Restarted) => !same_boot,
        Some(MigrationOutcome::Gone) | None => false,
    };
    anyhow::ensure!(
        holds,
        "{phase:?} {outcome:?}, but the guest is on {host} (was on {source}), boots {} then {}",
        before.boots,
        after.boots
    );
    Ok(())
}

mod long {
    #[test]
    fn real_qemu_thirty_migrations_survive_kill_nine() -> anyhow::Result<()> {
        super::migrate_and_kill(30)
    }
}
