//! Tests snapshots of a real guest.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use dunlin_model::vm::VmPhase;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, eventually};
use serde_json::Value;

/// Limit for one command with a real guest: far more than it takes on a busy machine.
const VERB_LIMIT: Duration = Duration::from_secs(60);

/// After a revert, the guest has its earlier memory and disk, and the VM its earlier spec. A VM with snapshots stays on their host. If the
/// agent is killed, it completes the snapshot later, or nothing is left of it. Deleted snapshots leave no files.
#[test]
fn a_real_guest_goes_back() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    fleet.import_guest()?;
    let vm = fleet.create_ticking("web", "empty=16,format=qcow2", &[])?;
    later(&fleet, 3)?;

    fleet.ok(&["snapshot", "create", "web", "before", "--memory", "--description", "as it was", "--wait"])?;
    let kept = last(&fleet)?;
    let before = fleet.json(&["snapshot", "show", "before"])?;
    assert_eq!(before["status"]["phase"], "Ready", "{before}");
    assert!(before["status"]["size"]["memory_bytes"].as_u64() > Some(1 << 20), "{before}");
    it_stays_where_they_are(&fleet)?;
    fleet.ok(&["vm", "set", "web", "--add-disk", "empty=8", "--wait"])?;
    later(&fleet, kept + 10)?;

    fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
    let again = eventually("it ticks again", VERB_LIMIT, || {
        let ticks = ticks(&fleet).map_err(|e| e.to_string())?;
        // Before the revert each tick was one higher than the last.
        let back = ticks.windows(2).find(|two| two[1] <= two[0]).map(|two| two[1]);
        back.ok_or_else(|| format!("{} ticks, none of them again", ticks.len()))
    })?;
    assert!(again <= kept + 5, "at {kept} it was kept, {again} was ticked after it went back");
    let log = fleet.ok(&["vm", "logs", "web"])?;
    assert_eq!(log.matches("boot 1 ").count(), 1, "it went on and did not boot: {log}");
    let now = fleet.vm("web")?;
    assert!(now.status.incarnation > vm.status.incarnation, "{now:?}");
    assert_eq!((now.spec.disks.len(), fleet.guests(&now).len()), (1, 1), "{now:?}");

    the_agent_dies_in_the_middle(&fleet)?;
    let names: Vec<String> = names(&fleet)?;
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    fleet.ok(&[&["snapshot", "delete", "--wait"], &all[..]].concat())?;
    let host = now.status.host_name.clone().context("it is on a host")?;
    let saves = std::fs::read_dir(fleet.dir().join(format!("{host}/data/saves")))?.flatten();
    let left: Vec<PathBuf> = saves.map(|file| file.path()).collect();
    assert!(left.is_empty(), "{left:?}");
    later(&fleet, last(&fleet)? + 1)?;
    fleet.ok(&["vm", "migrate", "web", "--wait"])?;
    Ok(())
}

/// A VM is not migrated away from snapshots that only its host has, and the output gives this reason.
fn it_stays_where_they_are(fleet: &Fleet) -> anyhow::Result<()> {
    let refused = fleet.run(&["vm", "migrate", "web"])?;
    assert!(
        refused.status != 0 && refused.stderr.contains("its snapshots are on host-"),
        "{}",
        refused.stderr
    );
    let host = fleet.vm("web")?.status.host_name.context("it is on a host")?.to_string();
    let plan = fleet.ok(&["host", "drain", &host, "--dry-run"])?;
    assert!(plan.contains("its snapshots are on host-"), "{plan}");
    let explained = fleet.ok(&["explain", "vm", "web"])?;
    assert!(explained.contains("its snapshots are on host-"), "{explained}");
    Ok(())
}

/// Kills the agent at different moments of a snapshot. The snapshot is then complete or has failed, and the guest keeps running.
fn the_agent_dies_in_the_middle(fleet: &Fleet) -> anyhow::Result<()> {
    let host = fleet.vm("web")?.status.host_name.context("it is on a host")?.to_string();
    let mut hits = 0;
    for (number, after_ms) in [0, 40, 120].into_iter().enumerate() {
        let name = format!("cut-{number}");
        let agent = fleet.agent(&host)?;
        fleet.ok(&["snapshot", "create", "web", &name, "--memory"])?;
        std::thread::sleep(Duration::from_millis(after_ms));
        agent.kill()?;
        hits += u32::from(fleet.json(&["snapshot", "show", &name])?["status"]["phase"] == "Creating");
        fleet.up()?;
        let phase = eventually("it is decided", VERB_LIMIT, || {
            let snapshot = fleet.json(&["snapshot", "show", &name]).map_err(|e| e.to_string())?;
            let phase = snapshot["status"]["phase"].as_str().unwrap_or_default().to_owned();
            if phase == "Creating" { Err(snapshot.to_string()) } else { Ok(phase) }
        })?;
        println!("killed {after_ms} ms after it was begun: {phase}");
        assert!(phase == "Ready" || phase == "Failed", "{phase}");
        fleet.wait_phase("web", VmPhase::Running, BOOT_LIMIT)?;
        later(fleet, last(fleet)? + 1)?;
    }
    assert!(hits > 0, "every snapshot was over before its agent was killed");
    Ok(())
}

fn names(fleet: &Fleet) -> anyhow::Result<Vec<String>> {
    let items = fleet.json(&["snapshot", "list", "web"])?["items"].clone();
    let name = |item: &Value| item["metadata"]["name"].as_str().map(str::to_owned);
    items.as_array().into_iter().flatten().map(name).collect::<Option<_>>().context("one without a name")
}

/// All ticks that the guest has printed. Each was on its disk before that.
fn ticks(fleet: &Fleet) -> anyhow::Result<Vec<u64>> {
    let log = fleet.ok(&["vm", "logs", "web"])?;
    let whole = log.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let tick = |line: &str| line.strip_prefix("tick ")?.split(' ').next()?.parse().ok();
    Ok(whole.lines().filter_map(tick).collect())
}

/// The last tick of the guest `web`. Waits for the first one, because after a migration the new host has no output yet.
pub(crate) fn last(fleet: &Fleet) -> anyhow::Result<u64> {
    eventually("a tick", BOOT_LIMIT, || newest(fleet))
}

/// Waits until `web` has a later tick than this.
pub(crate) fn later(fleet: &Fleet, than: u64) -> anyhow::Result<()> {
    eventually("a later tick", BOOT_LIMIT, || match newest(fleet)? {
        last if last > than => Ok(()),
        last => Err(format!("{last} is the last, waiting for one after {than}")),
    })
}

fn newest(fleet: &Fleet) -> Result<u64, String> {
    let ticks = ticks(fleet).map_err(|e| e.to_string())?;
    ticks.last().copied().ok_or_else(|| "it has not ticked".to_owned())
}
