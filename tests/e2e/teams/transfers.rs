//! Tests moves between projects, and what each project keeps.

use dunlin_tests::eventually;

use super::{cluster, users};
use crate::recover::RECORD_LIMIT;

#[test]
fn a_vm_is_transferred_with_its_volumes_and_snapshots() -> anyhow::Result<()> {
    let fleet = cluster(3, "test")?;
    let [admin, shop, bank] = users(&fleet)?;
    admin.ok("project create lab --storage 1")?;
    for member in [&shop, &bank] {
        member.ok("volume create data --pool share --size 2")?;
        member.ok("vm create web --driver test --label tier=app --disk volume=data --start --wait")?;
    }
    bank.ok("snapshot create web before --wait")?;
    admin.refused("vm transfer bank/web --to lab", "quota_exceeded")?;
    admin.ok("project set lab --storage none")?;
    admin.refused("vm transfer bank/web --to lab", "stop it first")?;
    admin.ok("vm destroy -l tier=app --yes --wait")?;
    admin.refused("vm set -l tier=app --project lab", "several projects (bank, shop)")?;
    admin.refused("volume transfer bank/data --to lab", "in_use")?;
    admin.refused("vm transfer bank/web --to shop", "already_exists")?;
    bank.refused("vm transfer web --to lab", "project")?;
    assert!(admin.run("vm transfer bank/web --to lab --dry-run")?.stderr.contains("volume data moves"));
    assert_eq!(bank.names("volume list")?, ["data"]);

    assert_eq!(
        admin.ok("vm transfer bank/web --to lab")?.trim(),
        "vm lab.web moved from project bank to lab"
    );
    assert_eq!(admin.names("volume list")?, ["data", "lab.data"]);
    assert_eq!(admin.json("volume show lab/data")?["status"]["vms"][0], "lab.web");
    admin.ok("snapshot revert lab/web/before --wait")?;
    admin.ok("vm start lab/web --wait")?;
    let events = bank.ok("event list --vm web")?;
    assert!(events.contains("has left project bank") && !events.contains("lab"), "{events}");

    admin.ok("vm delete lab/web --wait")?;
    let events = admin.ok("event list --vm lab/web")?;
    assert!(events.contains("has joined project lab") && events.contains("VmDelet"), "{events}");
    assert!(admin.ok("audit list --vm lab/web")?.contains("delete"));
    admin.ok("volume transfer lab/data --to bank")?;
    assert_eq!(bank.names("volume list")?, ["data"]);
    admin.ok("project delete lab")?;
    admin.ok("project create lab")?;
    assert!(!admin.ok("event list --vm lab/web")?.contains("web"));
    Ok(())
}

#[test]
fn an_image_follows_its_vm_so_that_their_project_can_go() -> anyhow::Result<()> {
    let fleet = cluster(1, "test")?;
    let [admin, _, bank] = users(&fleet)?;
    std::fs::write(fleet.scratch().join("disk.raw"), vec![1; 1 << 20])?;
    admin.ok("project create old")?;
    admin.ok("image import base disk.raw --format raw --project old")?;
    admin.ok("vm create web --driver test --disk image=base --project old")?;
    assert!(admin.run("vm transfer web --to bank")?.stderr.contains("dunlin image transfer base --to bank"));
    admin.ok("image transfer base --to bank")?;
    admin.ok("project delete old")?;
    assert_eq!(bank.names("image list")?, ["base"]);
    bank.ok("vm start web --wait").map(drop)
}

#[test]
fn the_record_of_an_unattached_volume_follows_it() -> anyhow::Result<()> {
    let fleet = cluster(1, "qemu")?;
    let [admin, shop, _] = users(&fleet)?;
    std::fs::write(fleet.scratch().join("disk.raw"), vec![1; 1 << 20])?;
    shop.ok("volume upload ledger disk.raw --pool share")?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let volume = text(&admin.json("volume transfer ledger --to bank")?["metadata"]["uid"]);
    let project = text(&admin.json("project show bank")?["metadata"]["uid"]);
    let file =
        format!("{}/volumes/{volume}/volume.json", text(&admin.json("pool show share")?["spec"]["path"]));
    eventually("the record has the new project", RECORD_LIMIT, || {
        let record = std::fs::read_to_string(&file).unwrap_or_default();
        if record.contains("\"bank\"") && record.contains(&project) { Ok(()) } else { Err(record) }
    })
}
