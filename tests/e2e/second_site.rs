//! Two clusters that share a pool of backups, and a guest that writes numbered, flushed records.

mod long;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_model::vm::{Power, VmPhase};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::snapshot::{last, later};

/// Limit for one site to read what the other has written to the pool.
const NEWS_LIMIT: Duration = Duration::from_secs(90);
/// The guest writes at most so many records a second.
const TICKS_PER_S: u64 = 10;

fn cluster() -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    fleet.import_guest()?;
    Ok(fleet)
}

/// Waits until the output of a command has this text.
fn prints(fleet: &Fleet, line: &str, text: &str) -> anyhow::Result<()> {
    eventually(&format!("`{line}` prints {text}"), NEWS_LIMIT, || {
        let output = fleet.run(&Vec::from_iter(line.split(' '))).map_err(|e| e.to_string())?;
        let printed = output.stdout + &output.stderr;
        if printed.contains(text) { Ok(()) } else { Err(printed) }
    })
}

/// The number of the first record that `web` writes in this boot. Its disk had all earlier ones.
fn resumed_at(fleet: &Fleet, boot: u32) -> anyhow::Result<u64> {
    fleet.ticks_in_boot("web", boot)?;
    let log = fleet.line("vm logs web")?;
    let (_, rest) = log.rsplit_once(&format!("boot {boot} resume-at ")).with_context(|| log.clone())?;
    Ok(rest.split(' ').next().unwrap_or_default().parse()?)
}

fn is_filled(fleet: &Fleet, vm: &str) -> anyhow::Result<()> {
    eventually("the disks are complete", BOOT_LIMIT, || {
        let fills = fleet.vm(vm).map_err(|e| e.to_string())?.status.fills;
        if fills.is_empty() { Ok(()) } else { Err(format!("{fills:?}")) }
    })
}

/// Moves `web` by a planned failover or failback, and checks that its disk has every record that it has written.
fn hand_over(from: &Fleet, to: &Fleet, line: &str, boot: u32) -> anyhow::Result<()> {
    let vm = from.vm("web")?;
    to.line(line)?;
    ensure!(from.guests(&vm).is_empty(), "it runs at both sites");
    let (written, resumed) = (last(from)?, resumed_at(to, boot)?);
    ensure!(resumed == written + 1, "record {written} was the last, and it goes on with {resumed}");
    let refused = from.run(&["vm", "start", "web"])?;
    ensure!(refused.stderr.contains("cannot start here"), "{}", refused.stderr);
    is_filled(to, "web")
}

/// Kills the first site, takes `web` over by force, and brings the first site back.
fn lose_first_site(main: &Fleet, spare: &Fleet, boot: u32) -> anyhow::Result<()> {
    let kept = last(main)?;
    let backup = super::backup::back_up_to(main, "offsite")?;
    prints(spare, "site forecast all", &backup)?;
    later(main, last(main)? + TICKS_PER_S)?;
    let (vm, written) = (main.vm("web")?, last(main)?);
    main.processes(&[]).iter().try_for_each(Process::kill)?;

    let forecast = spare.json(&["site", "forecast", "all"])?;
    let loss_s = forecast["vms"][0]["loss_s"].as_u64().with_context(|| forecast.to_string())?;
    let forced = spare.run(&["site", "failover", "all", "--force"])?;
    ensure!(forced.stderr.contains("only cut off"), "{}", forced.stderr);
    ensure!(forced.ok()?.contains("has not confirmed"));
    let resumed = resumed_at(spare, boot)?;
    ensure!(resumed > kept && resumed <= written, "it goes on with {resumed}, not in {kept}..{written}");
    ensure!(written - resumed <= (loss_s + 1) * TICKS_PER_S, "{resumed}..{written} in {loss_s} s");

    main.up()?;
    eventually("the first site has given it up", NEWS_LIMIT, || {
        let found = main.vm("web").map_err(|e| e.to_string())?;
        let is_off = found.spec.power == Power::Stopped && found.status.phase == VmPhase::Stopped;
        if is_off { Ok(()) } else { Err(format!("{:?}", found.status)) }
    })?;
    let log = main.run(&["vm", "logs", "web"])?.stdout;
    ensure!(main.guests(&vm).is_empty() && !log.contains(&format!("boot {boot} ")), "it has started: {log}");
    ensure!(main.vm("web")?.status.volumes_on.is_some(), "its disks are gone");
    prints(main, "vm start web", "it belongs to another site")
}

fn there_and_back_and_lost(main: &Fleet, spare: &Fleet) -> anyhow::Result<()> {
    hand_over(main, spare, "site failover all --planned", 2)?;
    prints(spare, "site failover all --planned", "it is at this site")?;
    prints(main, "site failback offsite --dry-run", "web")?;
    hand_over(spare, main, "site failback offsite --planned", 3)?;
    lose_first_site(main, spare, 4)
}

/// Runs the commands of the tutorial in the manual.
fn follow_tutorial(main: &Fleet, spare: &Fleet, folder: &str) -> anyhow::Result<String> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/second-site.md"))?;
    let tutorial =
        page.split("\n## ").find(|section| section.starts_with("Tutorial")).context("no tutorial")?;
    let mut printed = String::new();
    for line in tutorial.lines().filter_map(|line| line.strip_prefix("dunlin --context ")) {
        let (context, line) = line.split_once(' ').context("no command")?;
        printed = if context == "main" { main } else { spare }.line(&line.replace("/mnt/offsite", folder))?;
    }
    Ok(printed)
}

#[test]
fn real_qemu_a_vm_changes_sites_and_never_runs_twice() -> anyhow::Result<()> {
    let (folder, main, spare) = (tempfile::tempdir()?, cluster()?, cluster()?);
    main.create_ticking("web", "empty=64,format=qcow2", &["--restart", "on_crash", "--autostart"])?;
    later(&main, 3)?;
    let drill = follow_tutorial(&main, &spare, &folder.path().display().to_string())?;
    ensure!(drill.contains("after "), "{drill}");
    ensure!(spare.json(&["vm", "list"])?["items"] == serde_json::json!([]), "the drill has left its copy");
    prints(&spare, "site list", "0 of 1 failed")?;
    there_and_back_and_lost(&main, &spare)
}
