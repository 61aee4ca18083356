//! Tests the commands that admins of other products type in their first week.

use anyhow::ensure;
use dunlin_model::vm::VmPhase;
use dunlin_tests::{Fleet, FleetOptions};

#[test]
fn the_usual_verbs_sizes_and_selectors_work() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let image = fleet.scratch().join("image");
    std::fs::write(&image, vec![0; 2 << 20])?;
    fleet.line(&format!("image import base {}", image.display()))?;
    fleet.line("vm create db --driver test --label app=shop")?;
    fleet
        .line("vm create web --driver test --label app=shop --memory 2G --disk image=base --cd image=base")?;
    fleet.line("vm set web --disk-size vda=+1G")?;
    fleet.line("vm set web --disk-size vda=+10")?;
    fleet.line("vm eject web")?;
    let spec = fleet.vm("web")?.spec;
    assert_eq!((spec.mem_mib, spec.disks[0].size_mib, &spec.cdroms[0].medium), (2_048, Some(1_036), &None));
    ensure!(fleet.run(&["vm", "eject", "db"])?.stderr.contains("no CD-ROM drive"));

    fleet.line("start web --wait")?;
    let running = fleet.line("vm list --host host-1 --state running")?;
    ensure!(running.contains("web") && !running.contains("db"), "{running}");
    ensure!(!fleet.line("list --inactive")?.contains("web"));
    ensure!(fleet.run(&["vm", "list", "--host", "host-9"])?.stderr.contains("not_found"));
    for (verb, phase) in [
        ("pause", VmPhase::Paused),
        ("resume", VmPhase::Running),
        ("restart", VmPhase::Running),
        ("stop", VmPhase::Stopped),
    ] {
        fleet.line(&format!("vm {verb} -l app=shop --wait"))?;
        assert_eq!(
            (fleet.vm("web")?.status.phase, fleet.vm("db")?.status.phase),
            (phase, VmPhase::Stopped),
            "{verb}"
        );
    }

    let events = fleet.line("event list --vm web --since 1h")?;
    ensure!(events.contains("VmStarted") && !events.contains("vm/db"), "{events}");
    ensure!(!fleet.line("event list --since 2099-01-01T00:00:00Z")?.contains("VmStarted"));
    fleet.line("vm rm db --wait")?;
    assert_eq!(fleet.run(&["vm", "status", "db"])?.status, 3);
    Ok(())
}

#[test]
fn vms_are_renamed_protected_and_started_in_order() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    fleet.line("vm create app --driver test --label app=shop --start-order 2")?;
    fleet.line("vm create db --driver test --label app=shop --start-order 1,delay=1")?;
    fleet.line("vm start -l app=shop --wait")?;
    let (app, db) = (fleet.vm("app")?, fleet.vm("db")?);
    ensure!(app.status.since.millis_since(db.status.since) >= 1_000, "{app:?} {db:?}");
    ensure!(fleet.line("event list --vm app")?.contains("after VM db"));

    fleet.line("vm rename db main")?;
    let main = fleet.vm("main")?;
    assert_eq!((main.metadata.uid, main.status.incarnation), (db.metadata.uid, db.status.incarnation));
    ensure!(fleet.run(&["vm", "rename", "app", "main"])?.stderr.contains("main exists"));
    fleet.line("vm migrate main --wait")?;
    fleet.line("vm create db --driver test")?;
    ensure!(fleet.line("event list --vm main")?.contains("VmCreated"));
    ensure!(!fleet.line("event list --vm db")?.contains("VmStarted"));

    fleet.line("vm set -l app=shop --protect --label tier=prod")?;
    let listed = fleet.line("vm list --show-labels --sort -name")?;
    ensure!(listed.lines().nth(1).is_some_and(|first| first.ends_with("app=shop,tier=prod")), "{listed}");
    let refused = fleet.run(&["vm", "delete", "-l", "app=shop", "--yes"])?;
    ensure!(refused.status != 0 && refused.stderr.matches("--no-protect").count() == 2, "{}", refused.stderr);
    fleet.line("vm set main --no-protect")?;

    let audit = fleet.line("audit list --vm main --since 1h -o json")?;
    let lines = audit.lines().map(serde_json::from_str).collect::<Result<Vec<serde_json::Value>, _>>()?;
    let acts: Vec<&str> = lines.iter().filter_map(|line| line["act"].as_str()).collect();
    assert_eq!(acts, ["create", "start", "rename", "migrate", "protect", "delete", "unprotect"]);
    fleet.line("vm delete main --wait")?;
    ensure!(!fleet.line("cluster capacity")?.starts_with("0 more"));
    Ok(())
}
