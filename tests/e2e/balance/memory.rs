//! Tests memory as a load with real guests.

use std::time::Duration;

use anyhow::{Context, ensure};
use dunlin_model::migration::MigrationOutcome;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::{Fleet, FleetOptions, console, eventually};

use super::{LEVEL_LIMIT, nobody_was_stopped, ticks};

const GUESTS: [&str; 2] = ["grows", "stays"];
/// What a guest writes to a file in its memory.
const GROWTH_MIB: u64 = 120;
/// Limit for a command in a guest.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

fn resident_mib(fleet: &Fleet, vm: &str) -> anyhow::Result<u64> {
    Ok(fleet.guests(&fleet.vm(vm)?).first().context("no process")?.rss_kib()? >> 10)
}

/// A guest grows until its overcommitted host is short of memory. It is moved, once, because the other has opted out. On its new host it
/// frees the memory, and the host gets it back.
#[test]
fn real_qemu_a_host_short_of_memory_is_relieved() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    fleet.line("host cordon host-2")?;
    let cmdline = std::fs::read_to_string(guest_dir()?.join("cmdline"))?;
    for (name, option) in GUESTS.into_iter().zip(["", "--no-balancing"]) {
        let line = format!(
            "vm create {name} --memory 384 --kernel kernel --initrd initrd --disk image=disk,format=raw --start {option}"
        );
        fleet.ok(&line.split_whitespace().chain(["--cmdline", cmdline.trim()]).collect::<Vec<_>>())?;
    }
    GUESTS.iter().try_for_each(|name| fleet.ticks_in_boot(name, 1))?;
    fleet.line("host uncordon host-2")?;
    let before = ticks(&fleet, &GUESTS)?;

    // The hosts keep so much for themselves that the idle guests just fit, with their headroom.
    let for_vms_mib = resident_mib(&fleet, "grows")? + resident_mib(&fleet, "stays")? + GROWTH_MIB * 3 / 4;
    let host = fleet.json(&["host", "show", "host-1"])?;
    let reserve_mib = host["status"]["capabilities"]["mem_mib"].as_u64().context("memory")? - for_vms_mib;
    // Not zeros, which a migration would not make resident.
    let fill = format!(
        "sh yes | head -c 1048576 >/1; for i in $(seq {GROWTH_MIB}); do cat /1; done >/filler && echo filled-$((6*7))"
    );
    console(&fleet, "grows", &fill, "filled-42", ANSWER_LIMIT)?;
    // Only now, because a migration ends the console.
    fleet.line(&format!(
        "cluster set --placement pack --mem-overcommit-percent 400 --host-reserve-mib {reserve_mib} --balance-level 1"
    ))?;
    // The guests have just been busy, which would be a reason too.
    eventually("memory as the reason", LEVEL_LIMIT, || {
        let plan = fleet.line("balance plan").map_err(|e| e.to_string())?;
        if plan.contains("host-1 is short of memory") { Ok(()) } else { Err(plan) }
    })?;
    fleet.line("cluster set --balance auto")?;

    let migration = eventually("a migration", LEVEL_LIMIT, || {
        let all = fleet.migrations().map_err(|e| e.to_string())?;
        let plan = || fleet.line("balance plan").unwrap_or_default();
        all.into_iter().find(|one| one.status.outcome == Some(MigrationOutcome::Moved)).ok_or_else(plan)
    })?;
    let reason = &migration.spec.grounds.as_ref().context("no grounds")?.reason;
    ensure!(reason.starts_with("host-1 is short of memory") && reason.contains("grows takes"), "{reason}");

    let full_mib = resident_mib(&fleet, "grows")?;
    console(&fleet, "grows", "sh rm /filler && echo freed-$((6*7))", "freed-42", ANSWER_LIMIT)?;
    eventually("the free pages", LEVEL_LIMIT, || {
        let now_mib = resident_mib(&fleet, "grows").map_err(|e| e.to_string())?;
        if now_mib + GROWTH_MIB / 2 < full_mib { Ok(()) } else { Err(format!("{now_mib} of {full_mib} MiB")) }
    })?;
    ensure!(fleet.migrations()?.len() == 1, "{:?}", fleet.migrations()?);
    nobody_was_stopped(&fleet, &before)
}
