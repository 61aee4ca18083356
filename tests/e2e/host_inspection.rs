//! Tests that a host lists its disks, interfaces and log, through every controller.

use anyhow::Context as _;
use dunlin_tests::{Fleet, FleetOptions};

#[test]
fn a_host_shows_its_disks_interfaces_and_log() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "test" })?;
    fleet.on_host("host-1", "ip link add probe0 type bridge && ip address add 192.0.2.7/24 dev probe0")?;
    for endpoint in fleet.endpoints()? {
        let list = fleet.line(&format!("host interfaces host-1 -e {endpoint}"))?;
        let row = list.lines().find(|row| row.starts_with("probe0")).context("the bridge is not listed")?;
        assert!(["bridge", "down", "192.0.2.7/24"].iter().all(|cell| row.contains(cell)), "{row}");
    }

    let sizes = fleet.on_host("host-1", "lsblk --bytes --noheadings --output NAME,SIZE")?;
    let devices = sizes.lines().filter(|row| !row.ends_with(" 0")).count();
    // The loop devices of other tests come and go.
    assert_eq!(fleet.json(&["host", "disks", "host-1"])?[0]["size_bytes"].is_u64(), devices > 0);

    let log = fleet.line("host logs host-1 --lines 2")?;
    assert_eq!(log.lines().count(), 2);
    assert!(std::fs::read_to_string(fleet.dir().join("host-1/log"))?.contains(&log), "{log}");
    assert!(fleet.run(&["host", "logs", "host-1", "--lines", "5001"])?.stderr.contains("5000"));
    Ok(())
}
