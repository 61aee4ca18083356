//! Tests notes, the next spec and transient VMs with the command line.

use anyhow::ensure;

use dunlin_tests::{Fleet, FleetOptions};

#[test]
fn a_vm_has_notes_and_a_next_spec_and_can_be_transient() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    fleet.line("vm create web --driver test --mem-mib 64 --title Till --start --wait")?;
    fleet.line("vm set web --next --vnc auto --mem-mib 96")?;
    fleet.line("vm set web --description Busy")?;
    ensure!(fleet.vm("web")?.spec.mem_mib == 64);
    fleet.line("vm reboot web --wait")?;
    let spec = fleet.vm("web")?.spec;
    ensure!(
        (spec.mem_mib, &*spec.title, &*spec.description) == (96, "Till", "Busy") && spec.vnc.is_some(),
        "{spec:?}"
    );

    fleet.line("project set default --mem-mib 100")?;
    ensure!(fleet.run(&["vm", "set", "web", "--next", "--mem-mib", "128"])?.stderr.contains("may have 100"));
    fleet.line("vm set web --next --add-disk volume=later")?;
    fleet.line("vm destroy web --wait")?;
    ensure!(fleet.run(&["doctor"])?.stdout.contains("--no-next"));
    ensure!(fleet.run(&["vm", "start", "web"])?.stderr.contains("later"));

    fleet.line("vm set web --no-next --transient")?;
    fleet.line("vm start web --wait")?;
    fleet.line("vm destroy web --wait")?;
    fleet.line("vm create web --driver test --mem-mib 64 --transient --start --wait")?;
    fleet.line("vm shutdown web --wait")?;
    ensure!(!fleet.line("vm list")?.contains("web"));
    Ok(())
}
