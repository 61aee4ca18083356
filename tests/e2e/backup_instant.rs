//! A VM starts straight from its backup, and its disk is filled while it runs.

use std::time::Duration;

use anyhow::ensure;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_tests::{Fleet, FleetOptions, console, eventually, pool};

use super::backup::back_up;
use super::snapshot::{last, later};

/// Limit for a change of the copy to show. A read of a lost origin fails only after a while.
const FILL_LIMIT: Duration = Duration::from_secs(60);
/// Prints a checksum of the data behind the ticks.
const SUM: &str = "sh dd if=/dev/vda bs=1M skip=34 2>/dev/null | md5sum";

fn await_vm(fleet: &Fleet, what: &str, holds: impl Fn(&Vm) -> bool) -> anyhow::Result<()> {
    eventually(what, FILL_LIMIT, || {
        let vm = fleet.vm("web").map_err(|e| e.to_string())?;
        if holds(&vm) { Ok(()) } else { Err(format!("{:?}", vm.status)) }
    })
}

fn checksum(fleet: &Fleet) -> anyhow::Result<String> {
    let line = console::ask(fleet, "web", SUM, "  -", FILL_LIMIT)?;
    Ok(line.split_whitespace().rev().nth(1).unwrap_or_default().to_owned())
}

fn is_refused(fleet: &Fleet, line: &str, why: &str) -> anyhow::Result<()> {
    let output = fleet.run(&Vec::from_iter(line.split(' ')))?;
    ensure!(output.status != 0 && output.stderr.contains(why), "{line}: {}", output.stderr);
    Ok(())
}

#[test]
fn real_qemu_the_copy_outlasts_the_agent_the_guest_and_the_origin() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let share = pool::share(&fleet, "nas", 1)?;
    fleet.create_ticking("web", "empty=128,format=qcow2", &[])?;
    later(&fleet, 3)?;
    fleet.in_guest("web", "dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=94 && sync")?;
    let (written, backup) = (checksum(&fleet)?, back_up(&fleet)?);
    fleet.line("vm delete web --wait")?;

    fleet.line("vm restore web --backup latest --instant --bandwidth-mib-s 1 --start --wait")?;
    fleet.ticks_in_boot("web", 2)?;
    is_refused(&fleet, "snapshot create web early", "still being copied")?;
    is_refused(&fleet, "vm backup web --to nas", "still being copied")?;
    is_refused(&fleet, &format!("vm delete-backup {backup}"), "needed by VM web")?;

    fleet.agent("host-1")?.kill()?;
    fleet.up()?;
    later(&fleet, last(&fleet)? + 3)?;
    fleet.line("vm destroy web --wait")?;
    fleet.line("vm start web --wait")?;
    fleet.ticks_in_boot("web", 3)?;

    let away = fleet.scratch().join("away");
    std::fs::rename(&share, &away)?;
    fleet.line("vm limit-fill web 0")?;
    await_vm(&fleet, "the copy stalls", |vm| {
        vm.status.fills.values().any(|fill| !fill.progress.problem.is_empty())
    })?;
    console::ask(&fleet, "web", "sh dd if=/dev/vda of=/dev/null bs=1M skip=120", "heard ", FILL_LIMIT)?;
    fleet.wait_phase("web", VmPhase::Paused, FILL_LIMIT)?;
    ensure!(fleet.run(&["doctor"])?.stdout.contains("cannot read"), "doctor does not mention it");
    std::fs::rename(&away, &share)?;
    await_vm(&fleet, "it runs, and is complete", |vm| {
        vm.status.fills.is_empty() && vm.status.phase == VmPhase::Running
    })?;

    fleet.line(&format!("vm delete-backup {backup}"))?;
    fleet.line("vm destroy web --wait")?;
    fleet.line("vm start web --wait")?;
    fleet.ticks_in_boot("web", 4)?;
    ensure!(checksum(&fleet)? == written, "the disk has other data");
    Ok(())
}
