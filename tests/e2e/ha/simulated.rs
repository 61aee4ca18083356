//! Simulated guests are highly available and have backups, as the benchmark `working-day` needs them.

use dunlin_model::vm::VmPhase;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::site::{RESTART_LIMIT, locking_pool};

/// A cluster with the guest `web` under a lease.
fn protected(drivers: &'static str) -> anyhow::Result<Fleet> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers })?;
    fleet.line("cluster set --ha-lease short")?;
    locking_pool(&fleet, "nas", 2)?;
    fleet.line("vm create web --driver test --mem-mib 64 --disk pool=nas,size=8 --ha --start --wait")?;
    eventually("the VM has a lease", RESTART_LIMIT, || {
        let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
        status.lease.as_ref().map(drop).ok_or_else(|| format!("{status:?}"))
    })?;
    Ok(fleet)
}

#[test]
fn a_guest_comes_back_from_a_lost_host_and_is_backed_up() -> anyhow::Result<()> {
    let fleet = protected("test")?;
    let host = fleet.vm("web")?.status.host_name.unwrap();
    fleet.agent(host.as_str())?.kill()?;
    eventually("the VM runs on the other host", RESTART_LIMIT, || {
        let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
        let has_moved = status.phase == VmPhase::Running && status.host_name.as_ref() != Some(&host);
        has_moved.then_some(()).ok_or_else(|| format!("{status:?}"))
    })?;
    let backup = crate::backup::back_up_to(&fleet, "nas")?;
    assert_eq!(fleet.json(&["get", "backup", &backup])?["status"]["disks"]["vda"], 8 << 20);
    Ok(())
}

mod long {
    #[test]
    fn a_guest_is_guarded_beside_the_lease_daemon() -> anyhow::Result<()> {
        let fleet = super::protected("qemu,test")?;
        fleet.line("vm migrate web --wait")?;
        assert!(fleet.vm("web")?.status.lease.is_some());
        Ok(())
    }
}
