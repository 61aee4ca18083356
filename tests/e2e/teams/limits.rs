//! Tests what quotas count, and how far a member's placement settings reach.

use super::{cluster, users};

#[test]
fn a_members_placement_stays_within_what_the_admin_allows() -> anyhow::Result<()> {
    let fleet = cluster(1, "test")?;
    let [admin, shop, bank] = users(&fleet)?;
    let create = |name: &str, more: &str| {
        format!("vm create {name} --driver test --mem-mib 64 --label app=db --start {more}")
    };
    for name in ["db-1", "db-2"] {
        shop.ok(&create(name, "--apart-from app=db --rules-in-project off --wait"))?;
    }
    assert_ne!(fleet.vm("db-1")?.status.host, fleet.vm("db-2")?.status.host);
    bank.ok(&create("ledger", "--rule apart,with=app=db --wait"))?;

    // An admin's rule reaches all projects, also after a member has changed something else.
    admin.ok(&create("audit", "--project bank --apart-from app=db"))?;
    bank.ok("vm set audit --cpus 2")?;
    assert!(!fleet.vm("audit")?.spec.placement.project_only);

    shop.refused("vm set db-1 --tolerate gpu=yes", "--grant-taint")?;
    shop.refused("vm set db-1 --ha --ha-priority 80", "--ha-priority-max")?;
    admin.ok("project set shop --grant-taint gpu=yes --ha-priority-max 80")?;
    shop.ok("vm set db-1 --tolerate gpu=yes")?;
    admin.ok("pool set share --trust-locks")?;
    shop.ok("vm create vital --driver test --disk empty=1,pool=share --ha --ha-priority 80")?;
    shop.refused("vm set vital --ha-priority 81", "forbidden")?;
    admin.ok("cluster set --placement-limits off")?;
    bank.ok("vm set ledger --tolerate gpu=yes").map(drop)
}

#[test]
fn real_qemu_quotas_count_copies_and_pending_changes() -> anyhow::Result<()> {
    let fleet = cluster(1, "qemu")?;
    let [admin, shop, _] = users(&fleet)?;
    let used = |field: &str| anyhow::Ok(admin.json("project show shop")?["status"]["used"][field].as_u64());
    std::fs::write(fleet.scratch().join("disk.raw"), vec![7; 4 << 20])?;
    assert_eq!(shop.json("image import base disk.raw")?["spec"]["project"], "shop");
    admin.ok("project set shop --memory 1G --quota-pool share=0G")?;
    shop.ok("vm create web --mem-mib 64 --disk image=base,format=qcow2 --start --wait")?;

    shop.ok("vm set web --next --mem-mib 700 --add-disk empty=10")?;
    assert_eq!((used("mem_mib")?, used("storage_mib")?), (Some(700), Some(18)));
    shop.refused("vm create db --mem-mib 700", "quota_exceeded")?;

    let backup = "vm backup web --to share --wait";
    shop.refused(backup, "quota_exceeded")?;
    admin.ok("project set shop --quota-pool share=4 --storage-mib 40")?;
    shop.ok(backup)?;
    assert_eq!(used("storage_mib")?, Some(22));
    shop.refused(backup, "quota_exceeded")?;

    shop.refused("vm save web", "quota_exceeded")?;
    shop.refused("snapshot create web warm --memory", "quota_exceeded")?;
    shop.ok("snapshot create web cold --wait")?;
    assert!(used("storage_mib")? >= Some(26));
    shop.ok("snapshot delete web/cold --wait")?;
    assert_eq!(used("storage_mib")?, Some(22));

    admin.ok("cluster set --full-quotas off")?;
    assert_eq!((used("mem_mib")?, used("storage_mib")?), (Some(64), Some(8)));
    shop.ok(backup).map(drop)
}
