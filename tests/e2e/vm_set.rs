//! Tests changing existing VMs with the options that create them.

use std::time::Duration;

use anyhow::{Context, ensure};
use dunlin_model::Labels;
use dunlin_model::vm::{RestartPolicy, VmPhase, VncPort};
use dunlin_tests::{Fleet, FleetOptions};

/// Limit for a simulated guest to start.
const START_LIMIT: Duration = Duration::from_secs(30);

/// All settings of a stopped VM can be changed. While it runs, only labels, placement and restart policy take effect, and not the hardware.
#[test]
fn a_vm_is_changed_by_the_options_that_create_it() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let create =
        ["vm", "create", "web", "--driver", "test", "--host", "host-1", "--label", "app=web", "--rng"];
    fleet.ok(&[&create[..], &["--vnc", "5950", "--vnc-password", "hidden"]].concat())?;
    let set = ["vm", "set", "web", "--unlabel", "app", "--label", "tier=prod", "--restart", "never"];
    fleet.ok(&[&set[..], &["--vnc", "auto", "--no-rng", "--sockets", "1", "--host", "host-2"]].concat())?;
    let vm = fleet.vm("web")?;
    assert_eq!(vm.metadata.labels, Labels::from([("tier".to_owned(), "prod".to_owned())]));
    assert_eq!((vm.spec.restart, vm.spec.rng), (RestartPolicy::Never, false));
    let vnc = vm.spec.vnc.as_ref().context("it has no display")?;
    ensure!(vnc.port == VncPort::Auto && vnc.password.is_some(), "its display is {vnc:?}");

    fleet.ok(&["vm", "start", "web", "--wait"])?;
    let host = fleet.wait_phase("web", VmPhase::Running, START_LIMIT)?.status.host_name;
    assert_eq!(host.context("it is on no host")?.as_str(), "host-2");
    fleet.ok(&["vm", "set", "web", "--label", "tier=test", "--restart", "on_crash", "--no-host"])?;
    let refused = fleet.run(&["vm", "set", "web", "--no-vnc"])?;
    ensure!(refused.status != 0 && refused.stderr.contains("stop it first"), "{}", refused.stderr);
    let vm = fleet.vm("web")?;
    assert_eq!((vm.spec.restart, &vm.spec.placement.host), (RestartPolicy::OnCrash, &None));

    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    fleet.ok(&["vm", "set", "web", "--no-vnc"])?;
    ensure!(fleet.vm("web")?.spec.vnc.is_none(), "it still has a display");
    Ok(())
}

/// A change that waits for a restart says so, in the answer and in the status. A reboot then starts a new process that has it. Without a
/// change the process stays.
#[test]
fn a_reboot_applies_what_waits_for_it() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    fleet.ok(&["vm", "create", "web", "--driver", "test", "--cpus", "1", "--start", "--wait"])?;
    let first = fleet.vm("web")?.status.incarnation;
    fleet.ok(&["vm", "reboot", "web", "--wait"])?;
    assert_eq!(fleet.vm("web")?.status.incarnation, first);

    let set = fleet.run(&["vm", "set", "web", "--cpus", "2"])?;
    ensure!(
        set.stderr.contains("needs a restart to apply changes to cpus: run `dunlin vm reboot web`"),
        "{}",
        set.stderr
    );
    assert_eq!(fleet.vm("web")?.status.needs_restart, ["cpus"]);
    fleet.ok(&["vm", "reboot", "web", "--wait"])?;
    let status = fleet.vm("web")?.status;
    assert_eq!((status.phase, status.pending.len(), status.restarts), (VmPhase::Running, 0, 0));
    ensure!(status.incarnation > first && status.needs_restart.is_empty(), "{status:?}");
    Ok(())
}
