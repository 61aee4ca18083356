//! Tests power saving against a simulated BMC.

use anyhow::ensure;
use dunlin_model::vm::VmPhase;
use dunlin_tests::eventually;

use super::bmc::{MACHINE, SimulatedBmc};
use super::site::{RESTART_LIMIT, Site};

/// Of two empty hosts one stays on for the highly available guest. The other one comes back for a VM that needs it.
#[test]
fn an_empty_host_is_switched_off_and_on_again() -> anyhow::Result<()> {
    let site = Site::with_size(1, 3, "short")?;
    let (fleet, guests) = (&site.fleet, site.guests());
    let mut bmcs = Vec::new();
    for host in ["host-1", "host-2", "host-3"] {
        let bmc = SimulatedBmc::start(&site, host, 0)?;
        bmc.assign(fleet, host, MACHINE)?;
        bmcs.push((host, bmc));
    }
    fleet.line("cluster set --power-off-after 1s --ready-hosts 0")?;
    let host = eventually("a host in standby", RESTART_LIMIT, || {
        let list = fleet.line("host list").map_err(|e| e.to_string())?;
        let mut rows = list.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        rows.find(|cells| cells.get(1) == Some(&"Standby"))
            .map(|cells| cells[0].to_owned())
            .ok_or(list.clone())
    })?;
    site.runs_on_for(4, || Ok(()))?;
    let off: Vec<_> = bmcs.iter().filter(|(_, bmc)| !bmc.is_on()).collect();
    let [(name, bmc)] = off[..] else { anyhow::bail!("{} hosts are off", off.len()) };
    ensure!(*name == host && bmc.was_shut_down() && fleet.agent(&host).is_err());
    let doctor = fleet.run(&["doctor"])?.stdout;
    ensure!(
        !doctor.contains("has been Down") && site.events("HostDown")? + site.events("HostFenced")? == 0,
        "{doctor}"
    );

    fleet.line("cluster set --power-off-after 1h")?;
    fleet.line(&format!("vm create late --memory 64 --kernel kernel --host {host} --start"))?;
    eventually("the power is on", RESTART_LIMIT, || bmc.is_on().then_some(()).ok_or_else(String::new))?;
    fleet.up()?;
    fleet.wait_phase("late", VmPhase::Running, RESTART_LIMIT)?;
    ensure!(!fleet.line("host list")?.contains("Standby"));
    ensure!(site.guests().contains(&guests[0]), "the first guest was restarted");
    Ok(())
}
