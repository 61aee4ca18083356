//! Tests the history of load. It has a point for each minute, so the test waits for some.

mod long {
    use std::time::Duration;

    use anyhow::ensure;
    use dunlin_tests::{Fleet, FleetOptions, eventually};
    use serde_json::Value;

    /// Limit for the next point: its minute may just have begun, and one is lost with a leader.
    const LIMIT: Duration = Duration::from_secs(200);

    /// Waits until a controller has so many points of an object, and returns them.
    fn points(fleet: &Fleet, controller: u64, object: &str, count: usize) -> anyhow::Result<Vec<Value>> {
        let mut request = fleet.curl(controller, &format!("/v1/{object}/load"))?;
        eventually("the history grows", LIMIT, || {
            let body = request.output().map_err(|e| e.to_string())?.stdout;
            let history: Value = serde_json::from_slice(&body).unwrap_or_default();
            history["points"]
                .as_array()
                .filter(|points| points.len() >= count)
                .cloned()
                .ok_or_else(|| history.to_string())
        })
    }

    #[test]
    fn real_qemu_the_history_survives_a_migration_and_the_leader() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        dunlin_tests::pool::share(&fleet, "nas", 2)?;
        fleet.create_ticking("web", "empty=64,format=qcow2,pool=nas", &[])?;
        let (leader, follower) = fleet.leader().map(|leader| (leader, leader % 3 + 1))?;
        let before = points(&fleet, follower, "vms/web", 1)?;
        fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        fleet.controller(leader)?.kill()?;
        let after = points(&fleet, follower, "vms/web", before.len() + 1)?;
        ensure!(
            after.starts_with(&before)
                && after.iter().all(|point| point["load"]["mem_mib"].as_u64() > Some(0)),
            "{after:?}"
        );
        points(&fleet, follower, "hosts/host-1", 2)?;
        points(&fleet, follower, "pools/nas", 2)?;

        let (stats, top) = (fleet.ok(&["vm", "stats", "web"])?, fleet.ok(&["top"])?);
        ensure!(stats.lines().count() > after.len() && top.contains("web"), "{stats}{top}");
        let series = String::from_utf8(fleet.curl(fleet.leader()?, "/metrics/vms")?.output()?.stdout)?;
        ensure!(
            series.lines().any(|line| line.starts_with("dunlin_vm_memory_bytes{") && line.contains("web")),
            "{series}"
        );
        Ok(())
    }
}
