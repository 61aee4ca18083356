//! Tests volumes: the next VM finds the data of the last one, and a volume can grow while its guest runs.

use std::time::Duration;

use anyhow::Context;
use dunlin_model::Name;
use dunlin_model::vm::Disk;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, console, eventually};

use super::pool;

/// Limit for one command on a running guest, or for deleting a file.
const VERB_LIMIT: Duration = Duration::from_secs(60);

/// A volume that gets another name stays with its running VM, whose process has nothing to change; its old name is free. It keeps its
/// labels.
#[test]
fn a_volume_gets_another_name() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    pool::ready_on(&fleet, "share", 1)?;
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "8", "--label", "tier=test"])?;
    fleet.ok(&["volume", "set", "data", "--label", "tier=prod"])?;
    let one = ["one", "--driver", "test", "--mem-mib", "64", "--disk", "volume=data", "--start", "--wait"];
    fleet.ok(&[&["vm", "create"], &one[..]].concat())?;
    let before = fleet.vm("one")?;

    assert_eq!(fleet.ok(&["volume", "rename", "data", "archive"])?.trim(), "volume archive renamed");
    let lost = fleet.run(&["volume", "show", "data"])?;
    assert!(lost.status != 0 && lost.stderr.contains("no volume is called"), "{}", lost.stderr);
    assert!(fleet.ok(&["volume", "list", "-l", "tier=prod"])?.contains("archive"));
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "8"])?;
    fleet.ok(&["volume", "attach", "data", "--vm", "one", "--wait"])?;
    let after = fleet.vm("one")?;
    let names: Vec<_> = after.spec.disks.iter().filter_map(Disk::volume).map(Name::as_str).collect();
    assert_eq!(names, ["archive", "data"]);
    assert_eq!((after.status.incarnation, after.status.pid), (before.status.incarnation, before.status.pid));
    let taken = fleet.run(&["volume", "rename", "archive", "data"])?;
    assert!(taken.status != 0 && taken.stderr.contains("a volume called data exists"), "{}", taken.stderr);
    fleet.ok(&["volume", "detach", "archive", "--wait"])?;
    fleet.ok(&["volume", "delete", "archive"]).map(drop)
}

/// A volume can be attached to a running VM and detached again. Several VMs can read one that no VM writes to.
#[test]
fn volumes_come_and_go() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let share = fleet.scratch().join("share");
    std::fs::create_dir(&share)?;
    pool::create(&fleet, "share", &share)?;
    pool::ready_on(&fleet, "share", 2)?;
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "8"])?;
    for name in ["one", "two"] {
        fleet.ok(&["vm", "create", name, "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;
    }
    fleet.ok(&["volume", "attach", "data", "--vm", "one", "--wait"])?;
    let held = fleet.run(&["volume", "attach", "data", "--vm", "two", "--read-only"])?;
    assert!(held.status != 0 && held.stderr.contains("VM one has it"), "{}", held.stderr);
    fleet.ok(&["volume", "detach", "data", "--wait"])?;
    assert!(fleet.vm("one")?.spec.disks.is_empty());

    for name in ["one", "two"] {
        fleet.ok(&["volume", "attach", "data", "--vm", name, "--read-only", "--wait"])?;
    }
    assert!(fleet.ok(&["volume", "list"])?.contains("one, two (read-only)"));
    let which = fleet.run(&["volume", "detach", "data"])?;
    assert!(which.status != 0 && which.stderr.contains("allowed: one, two"), "{}", which.stderr);
    fleet.ok(&["volume", "detach", "data", "--vm", "two"]).map(drop)
}

mod long {
    use super::*;

    /// A guest ticks on a volume, which grows meanwhile. The VM is deleted, and another one finds the ticks. While a VM has the volume, no
    /// other VM can use it, and it cannot be deleted. Then it is deleted with its file, and the pool can be deleted too.
    #[test]
    fn real_qemu_a_volume_outlives_its_vm() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("share");
        std::fs::create_dir(&share)?;
        pool::create(&fleet, "share", &share)?;
        pool::ready_on(&fleet, "share", 2)?;
        let made = ["--pool", "share", "--size", "64", "--image", "disk", "--format", "raw"];
        fleet.ok(&[&["volume", "create", "data"], &made[..]].concat())?;
        let volume = fleet.json(&["volume", "show", "data"])?;
        let uid = volume["metadata"]["uid"].as_str().context("it has no uid")?.to_owned();
        let folder = share.join("volumes").join(uid);
        let file = folder.join("volume.raw");

        fleet.create_ticking("web", "volume=data", &[])?;
        fleet.ticks_beyond(&file, None, BOOT_LIMIT)?;
        let second = fleet.run(&["vm", "create", "db", "--disk", "volume=data"])?;
        assert!(second.status != 0 && second.stderr.contains("VM web has it"), "{}", second.stderr);
        // The guest does not see the name of the volume.
        fleet.ok(&["volume", "rename", "data", "archive"])?;
        fleet.ok(&["volume", "grow", "archive", "--size", "72"])?;
        eventually("the guest has the new size", VERB_LIMIT, || {
            let vm = fleet.vm("web").map_err(|e| e.to_string())?;
            if vm.status.pending.is_empty() { Ok(()) } else { Err(vm.status.pending.join(", ")) }
        })?;
        console(
            &fleet,
            "web",
            "sh until grep '14745[6]' /sys/block/vda/size; do sleep 0.1; done",
            "147456",
            VERB_LIMIT,
        )?;
        fleet.ok(&["volume", "rename", "archive", "data"])?;

        let listed = fleet.ok(&["volume", "list"])?;
        assert!(listed.contains("data") && listed.contains("72 MiB") && listed.contains("web"), "{listed}");
        fleet.ok(&["vm", "delete", "web", "--wait"])?;
        let left = Ring::read(&file)?;
        fleet.create_ticking("db", "volume=data", &[])?;
        let found = fleet.ticks_beyond(&file, Some(left.last_seq), BOOT_LIMIT)?;
        assert_eq!((found.first_seq, found.boots), (0, 2), "it lost its past");

        let held = fleet.run(&["volume", "delete", "data"])?;
        assert!(held.status != 0 && held.stderr.contains("VM db"), "{}", held.stderr);
        let held = fleet.run(&["pool", "delete", "share"])?;
        assert!(held.status != 0 && held.stderr.contains("volume data"), "{}", held.stderr);
        fleet.ok(&["vm", "delete", "db", "--wait"])?;
        fleet.ok(&["volume", "delete", "data"])?;
        eventually("its file is gone", VERB_LIMIT, || {
            if folder.exists() { Err("it is there".to_owned()) } else { Ok(()) }
        })?;
        eventually("the pool can go", VERB_LIMIT, || {
            fleet.ok(&["pool", "delete", "share"]).map(drop).map_err(|e| e.to_string())
        })
    }
}
