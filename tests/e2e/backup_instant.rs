//! A VM starts straight from its backup, and its disk is filled while it runs.

use std::path::PathBuf;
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

/// A cluster whose VM `web` has a backup. Also returns the folder of the pool, the checksum of the data, and the name of the backup.
fn backed_up(disk: &str) -> anyhow::Result<(Fleet, PathBuf, String, String)> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    let share = pool::share(&fleet, "nas", 1)?;
    pool::share(&fleet, "disks", 1)?;
    fleet.create_ticking("web", disk, &[])?;
    later(&fleet, 3)?;
    fleet.in_guest("web", "dd if=/dev/urandom of=/dev/vda bs=1M seek=34 count=94 && sync")?;
    let (written, backup) = (checksum(&fleet)?, back_up(&fleet)?);
    Ok((fleet, share, written, backup))
}

#[test]
fn real_qemu_the_copy_outlasts_the_agent_the_guest_and_the_origin() -> anyhow::Result<()> {
    let (fleet, share, written, backup) = backed_up("empty=128,format=qcow2")?;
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
    ensure!(fleet.run(&["doctor"])?.stdout.contains("cannot be filled"), "doctor does not mention it");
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

mod long {
    use super::*;

    /// Times that the origin is lost while the guest reads.
    const OUTAGES: u64 = 4;

    fn read_log(fleet: &Fleet, mark: &str) -> anyhow::Result<String> {
        eventually(mark, FILL_LIMIT, || {
            let log = fleet.line("vm logs web").map_err(|e| e.to_string())?;
            let line = log.lines().find_map(|line| line.split_once(mark)?.1.split_once(" -"));
            line.map(|(sum, _)| sum.to_owned()).ok_or(log.clone())
        })
    }

    #[test]
    fn real_qemu_a_guest_reads_no_wrong_data_while_its_origin_comes_and_goes() -> anyhow::Result<()> {
        let (fleet, ..) = backed_up("empty=128,format=qcow2")?;
        let read = |mark: &str, round: u64| {
            let dd =
                format!("dd if=/dev/vda bs=1M skip={} count=2 iflag=direct 2>/dev/null", 126 - 2 * round);
            console::ask(
                &fleet,
                "web",
                &format!("sh echo {mark}{round}=$({dd} | md5sum)"),
                "heard ",
                FILL_LIMIT,
            )
        };
        let before = (0..OUTAGES)
            .map(|round| read("before", round).and_then(|_| read_log(&fleet, &format!("before{round}="))));
        let before = before.collect::<anyhow::Result<Vec<_>>>()?;
        fleet.line("vm delete web --wait")?;
        fleet.line("vm restore web --backup latest --instant --bandwidth-mib-s 1 --start --wait")?;
        fleet.ticks_in_boot("web", 2)?;
        for (round, expected) in (0..).zip(before) {
            if round == 1 {
                fleet.agent("host-1")?.kill()?;
                fleet.up()?;
            }
            fleet.line("pool set nas --maintenance on")?;
            await_vm(&fleet, "the copy stalls", |vm| {
                vm.status.fills.values().any(|fill| !fill.progress.problem.is_empty())
            })?;
            read("after", round)?;
            fleet.wait_phase("web", VmPhase::Paused, FILL_LIMIT)?;
            fleet.line("pool set nas --maintenance off")?;
            ensure!(read_log(&fleet, &format!("after{round}="))? == expected, "wrong data in round {round}");
            await_vm(&fleet, "the copy goes on", |vm| {
                vm.status.fills.values().all(|fill| fill.progress.problem.is_empty())
            })?;
        }
        Ok(())
    }

    #[test]
    fn real_qemu_damage_is_reported_and_skipped_on_request() -> anyhow::Result<()> {
        let (fleet, share, written, backup) = backed_up("empty=128,format=qcow2")?;
        fleet.line("vm delete web --wait")?;
        fleet.line("vm restore web --backup latest --instant --bandwidth-mib-s 1 --start --wait")?;
        fleet.ticks_in_boot("web", 2)?;
        for piece in crate::backup::pieces(&share)?.iter().step_by(8) {
            std::fs::write(piece, "damaged")?;
        }
        fleet.line("vm limit-fill web 0")?;
        eventually("the backup is marked", FILL_LIMIT, || {
            let found = fleet.json(&["get", "backup", &backup]).map_err(|e| e.to_string())?;
            if found["status"]["phase"] == "Damaged" { Ok(()) } else { Err(found.to_string()) }
        })?;

        let away = fleet.scratch().join("away");
        std::fs::rename(&share, &away)?;
        fleet.line("vm skip-damage web")?;
        console::ask(&fleet, "web", "sh dd if=/dev/vda of=/dev/null bs=1M skip=34", "heard ", FILL_LIMIT)?;
        fleet.wait_phase("web", VmPhase::Paused, FILL_LIMIT)?;
        std::fs::rename(&away, &share)?;
        await_vm(&fleet, "it runs, and is complete", |vm| {
            vm.status.fills.is_empty() && vm.status.phase == VmPhase::Running
        })?;
        ensure!(checksum(&fleet)? != written, "nothing was damaged");
        let sums = "for n in $(seq 34 127); do dd if=/dev/vda bs=512 skip=$((n*2048)) count=1 2>/dev/null | md5sum; done";
        let line = console::ask(
            &fleet,
            "web",
            &format!("sh echo $({sums} | sort -u | wc -l) DIFFERENT | tr A-Z a-z"),
            " different",
            FILL_LIMIT,
        )?;
        let kinds: u64 = line.split_whitespace().rev().nth(1).unwrap_or_default().parse()?;
        ensure!(kinds > 78, "only {kinds} of 94 chunks have data");
        back_up(&fleet).map(drop)
    }

    #[test]
    fn real_qemu_an_incomplete_disk_is_recovered_from_its_pool() -> anyhow::Result<()> {
        let (lost, share, written, _) = backed_up("empty=128,format=qcow2,pool=disks")?;
        lost.line("vm restore web --backup latest --as copy --instant --bandwidth-mib-s 1 --start --wait")?;
        lost.ticks_in_boot("copy", 2)?;
        let disks =
            lost.json(&["pool", "show", "disks"])?["spec"]["path"].as_str().unwrap_or_default().to_owned();
        lost.processes(&[]).iter().try_for_each(dunlin_tests::process::Process::kill)?;

        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
        fleet.import_guest()?;
        fleet.line(&format!("pool create nas --path {} --adopt --wait", share.display()))?;
        fleet.line("pool verify nas --quick --wait")?;
        fleet.line(&format!("pool create disks --path {disks} --adopt --wait"))?;
        fleet.line("pool recover disks --vm copy --wait")?;
        fleet.line("vm rename copy web")?;
        fleet.line("vm start web --wait")?;
        fleet.ticks_in_boot("web", 3)?;
        await_vm(&fleet, "it is complete", |vm| vm.status.fills.is_empty())?;
        ensure!(checksum(&fleet)? == written, "the disk has other data");
        Ok(())
    }

    #[test]
    fn real_qemu_the_earlier_disk_is_not_kept_open() -> anyhow::Result<()> {
        let (fleet, _, written, _) = backed_up("empty=128,format=qcow2,pool=disks")?;
        fleet.line("vm destroy web --wait")?;
        fleet.line("vm restore web --backup latest --instant --bandwidth-mib-s 1 --start --wait")?;
        fleet.ticks_in_boot("web", 2)?;
        fleet.line("vm discard-disk web vda --wait")?;
        fleet.line("vm limit-fill web 0")?;
        await_vm(&fleet, "it is complete, and nothing serves the earlier disk", |vm| {
            vm.status.fills.is_empty() && fleet.processes(&["--image-opts"]).is_empty()
        })?;
        ensure!(checksum(&fleet)? == written, "the disk has other data");
        Ok(())
    }

    #[test]
    fn real_qemu_an_incomplete_kept_disk_is_not_left_behind() -> anyhow::Result<()> {
        let (fleet, ..) = backed_up("empty=128,format=qcow2")?;
        fleet.line("vm delete web --wait")?;
        fleet.line("vm restore web --backup latest --instant --bandwidth-mib-s 1 --start --wait")?;
        fleet.line("vm destroy web --wait")?;
        // The disk of this restore is never made, so it is in nobody's way.
        fleet.line("vm restore web --backup latest --instant")?;
        fleet.line("vm restore web --backup latest --start --wait")?;
        ensure!(fleet.vm("web")?.status.fills.len() == 1);
        is_refused(&fleet, "vm migrate web", "kept disk vda is not completely copied")?;
        for change in ["empty=128,ro", "empty=256"] {
            is_refused(
                &fleet,
                &format!("vm set web --add-disk name=vda,format=qcow2,{change}"),
                "attach it writable",
            )?;
        }
        fleet.line("vm discard-disk web vda --wait")?;
        await_vm(&fleet, "it needs no backup", |vm| vm.status.fills.is_empty())
    }
}
