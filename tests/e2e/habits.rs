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

    fleet.line("vm start web --wait")?;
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
