//! Tests that a stopped VM in a shared storage pool needs no particular host, and that its earlier disks can be removed from there.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_proto::v1;
use dunlin_tests::{Fleet, FleetOptions, eventually};

use super::backup::{back_up_to, no_snapshot_is_left};
use super::pool;

/// Limit for a host to copy the firmware state of a VM, or to count as down once its agent is killed.
const HOST_LIMIT: Duration = Duration::from_secs(60);

/// The host on which a VM ran last is down. Another one backs it up with its UEFI variables, takes and deletes snapshots, sends its disk,
/// and discards the disk from before a restore. After its deletion the VM is restored as the same machine.
#[test]
fn real_qemu_a_stopped_vm_does_without_its_host() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    pool::ready_on(&fleet, "share", 2)?;
    fleet.ok(&[
        "vm",
        "create",
        "web",
        "--mem-mib",
        "64",
        "--uefi",
        "--disk",
        "pool=share,size=8",
        "--start",
        "--wait",
    ])?;
    let uid = fleet.vm("web")?.metadata.uid;
    lose_its_host(&fleet)?;

    let backup = back_up_to(&fleet, "share")?;
    let stored = fleet.json(&["get", "backup", &backup])?["status"]["stored_bytes"].as_u64();
    ensure!(stored > Some(0), "its disk is empty, but its UEFI variables are not");
    fleet.ok(&["snapshot", "create", "web", "before", "--wait"])?;
    fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
    fleet.ok(&["vm", "clone", "web", "twin", "--wait"])?;
    fleet.ok(&["snapshot", "delete", "before"])?;
    no_snapshot_is_left(&fleet)?;

    let folder = share.join(format!("volumes/{uid}"));
    it_discards_the_earlier_disk(&fleet, &folder.join("vda.qcow2"))?;
    fleet.ok(&["vm", "delete", "web", "--wait"])?;
    fleet.ok(&["vm", "restore", "web", "--backup", "latest", "--start", "--wait"])?;
    ensure!(
        fleet.vm("web")?.metadata.uid == uid && folder.join("vda.qcow2").exists(),
        "it is another machine"
    );
    Ok(())
}

/// Stops the VM, and kills the agent of its host once that has nothing of it alone.
fn lose_its_host(fleet: &Fleet) -> anyhow::Result<()> {
    let host = fleet.vm("web")?.status.host_name.context("no host")?;
    fleet.ok(&["vm", "destroy", "web", "--wait"])?;
    eventually("its UEFI variables are in the pool", HOST_LIMIT, || {
        let status = fleet.vm("web").map_err(|e| e.to_string())?.status;
        if status.firmware_in.is_empty() { Err(format!("{status:?}")) } else { Ok(()) }
    })?;
    fleet.agent(host.as_str())?.kill()?;
    eventually("its host is down", HOST_LIMIT, || {
        let host = fleet.json(&["host", "show", host.as_str()]).map_err(|e| e.to_string())?;
        if host["status"]["phase"] == "Down" { Ok(()) } else { Err(host["status"]["phase"].to_string()) }
    })
}

fn it_discards_the_earlier_disk(fleet: &Fleet, file: &Path) -> anyhow::Result<()> {
    let told = fleet.run(&["vm", "restore", "web", "--backup", "latest"])?;
    ensure!(told.status == 0 && told.stderr.contains("dunlin vm discard-disk web vda"), "{}", told.stderr);
    let listed = fleet.ok(&["vm", "disks", "web"])?;
    let is_kept = |line: &str| line.starts_with("vda ") && line.contains("kept") && line.contains("share");
    ensure!(listed.lines().any(is_kept) && file.exists(), "{listed}");
    fleet.ok(&["vm", "discard-disk", "web", "vda", "--wait"])?;
    ensure!(
        !file.exists() && fleet.vm("web")?.status.kept_in_pools.is_empty(),
        "{} is still there",
        file.display()
    );
    Ok(())
}

/// The VM's status may change at any time between the leader's reading it and the commit. Labels stand in for that here. They are fewer
/// than the tries of one write.
#[test]
fn a_restore_is_not_refused_because_the_vm_changes_meanwhile() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    dunlin_tests::pool::share(&fleet, "share", 1)?;
    fleet.line("vm create web --driver test --mem-mib 64 --disk pool=share,size=8 --start --wait")?;
    back_up_to(&fleet, "share")?;
    no_snapshot_is_left(&fleet)?;
    fleet.line("vm destroy web --wait")?;
    let (endpoint, dialer) = (fleet.endpoints()?.remove(0), fleet.dialer()?);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut api =
            v1::fleet_client::FleetClient::new(dunlin_tests::client::lazy(Some(&dialer), &endpoint)?);
        let (mut first, mut second) = (api.clone(), api.clone());
        let label = |key: &str| v1::PatchRequest {
            kind: v1::Kind::Vm.into(),
            name: "web".to_owned(),
            patch: serde_json::json!({"metadata": {"labels": {key: "yes"}}}).to_string(),
            ..Default::default()
        };
        let restore =
            v1::RestoreRequest { vm: "web".to_owned(), backup: "latest".to_owned(), ..Default::default() };
        tokio::try_join!(first.patch(label("a")), second.patch(label("b")), api.restore(restore))?;
        anyhow::Ok(())
    })?;
    let vm = fleet.vm("web")?;
    ensure!(vm.metadata.labels.len() == 2 && vm.spec.disks[0].name.as_str() != "vda", "{vm:?}");
    Ok(())
}
