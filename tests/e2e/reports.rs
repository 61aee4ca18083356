//! Tests that the audit log, `doctor` and `backup` say what is so. The guests are simulated.

use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::{Fleet, FleetOptions, eventually};
use serde_json::Value;

/// The scheduler answers at once, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(30);

/// Acts that need the same right keep their verb, and differ in their act.
#[test]
fn the_audit_log_names_each_act() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    fleet.ok(&["host", "cordon", "host-2"])?;
    fleet.ok(&["vm", "create", "shop", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;
    fleet.ok(&["host", "uncordon", "host-2"])?;
    fleet.ok(&["vm", "migrate", "shop", "--to", "host-2", "--wait"])?;
    for verb in ["reboot", "pause", "resume", "destroy", "start"] {
        fleet.ok(&["vm", verb, "shop", "--wait"])?;
    }
    let stopped = "kind: Vm\nmetadata: {name: shop}\nspec: {power: stopped}\n";
    fleet.run_with_input(&["apply", "-f", "-"], stopped)?.ok()?;
    let mut acts = Vec::new();
    for line in fleet.ok(&["audit", "list", "-o", "json"])?.lines() {
        let line: Value = serde_json::from_str(line)?;
        if line["name"] == "shop" || line["name"] == "host-2" {
            let fields = ["verb", "act", "detail"].map(|field| line[field].as_str().unwrap_or_default());
            acts.push(fields.join(" ").trim_end().to_owned());
        }
    }
    let expected = [
        "update cordon",
        "create create",
        "update uncordon",
        "operate migrate to host host-2",
        "operate reboot",
        "operate pause",
        "operate resume",
        "operate power-off",
        "operate start",
        "update power-off by a change of the spec",
    ];
    assert_eq!(acts, expected);
    let table = fleet.ok(&["audit", "list", "--verb", "power-off"])?;
    assert_eq!(table.lines().filter(|line| line.contains("power-off")).count(), 2, "{table}");
    Ok(())
}

/// `doctor` names a VM that finds no host, and `backup` says that it has not backed that VM up.
#[test]
fn a_waiting_vm_is_neither_fine_nor_backed_up() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    fleet.ok(&["vm", "create", "waits", "--driver", "test", "--nic", "network=nowhere", "--start"])?;
    eventually("the doctor names the VM", LIMIT, || {
        let found = fleet.run(&["doctor"]).map_err(|e| e.to_string())?.stdout;
        let names = |line: &str| line.starts_with("warning") && line.contains("vm waits: should be running");
        if found.lines().any(names) && found.contains("dunlin explain vm waits") {
            Ok(())
        } else {
            Err(found)
        }
    })?;
    let file = fleet.scratch().join("waits");
    let written = fleet.run(&["backup", &file.display().to_string()])?;
    ensure!(
        written.status == 0 && file.exists() && written.stderr.contains("dunlin vm backup"),
        "{written:?}"
    );
    Ok(())
}
