//! Tests storage pools: a VM with a disk on a share is migrated without a copy, and starts on any host that has the share.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use dunlin_model::vm::{Disk, Vm, VmPhase};
use dunlin_tests::fleet::BOOT_LIMIT;
pub(crate) use dunlin_tests::pool::{create, ready_on};
use dunlin_tests::{Fleet, FleetOptions, HostFolders, Ring, eventually};

/// Limit for one migration or start, and the next tick of the guest.
const MOVE_LIMIT: Duration = Duration::from_secs(60);

/// A snapshot is part of the disk, and can be reverted to on another host.
fn a_snapshot_is_on_no_host(fleet: &Fleet, other: &str) -> anyhow::Result<()> {
    fleet.create_ticking("kept", "image=disk,format=qcow2,pool=share", &[])?;
    fleet.ok(&["snapshot", "create", "kept", "before", "--wait"])?;
    let from = fleet.vm("kept")?.status.host_name.context("no host")?;
    fleet.ok(&["host", "uncordon", other])?;
    fleet.ok(&["vm", "migrate", "kept", "--wait"])?;
    assert_ne!(fleet.vm("kept")?.status.host_name, Some(from));
    // The VM then starts again on any host.
    fleet.ok(&["snapshot", "revert", "before", "--wait"])?;
    let vm = fleet.vm("kept")?;
    assert_eq!(vm.status.snapshot.as_ref().map(dunlin_model::Name::as_str), Some("before"));
    fleet.ok(&["vm", "delete", "kept"]).map(drop)
}

/// A host with the same path on another disk does not have the pool. No VM is started there, and nothing is written.
#[test]
fn a_host_without_the_share_takes_no_vm() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "test" })?;
    let folders = HostFolders::make(&fleet)?;
    create(&fleet, "share", &folders.path(""))?;
    ready_on(&fleet, "share", 1)?;
    let told = fleet.ok(&["pool", "list", "-o", "wide"])?;
    assert!(told.contains("1/2") && told.contains("no marker for this pool"), "{told}");
    let has = |host: &str| folders.names(host).map(|names| names.contains(&".dunlin-pool".to_owned()));
    let (with, without) = if has("host-1")? { ("host-1", "host-2") } else { ("host-2", "host-1") };
    for name in ["one", "two"] {
        let disk = ["--driver", "test", "--disk", "pool=share,size=8", "--start", "--wait"];
        fleet.ok(&[&["vm", "create", name], &disk[..]].concat())?;
        assert_eq!(fleet.vm(name)?.status.host_name.context("no host")?.as_str(), with);
    }
    let why = fleet.ok(&["explain", "vm", "one"])?;
    assert!(why.contains("no storage pool share"), "{why}");
    assert_eq!(folders.names(without)?, Vec::<String>::new());
    Ok(())
}

/// An image is accepted only if the pool has its data, which may be older than the cluster.
#[test]
fn an_image_without_data_is_refused() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let share = dunlin_tests::pool::share(&fleet, "share", 1)?;
    let (sha256, data) = ("ab".repeat(32), "data");
    let document = format!(
        "kind: Image\nmetadata: {{name: old}}\nspec: {{format: raw, sha256: {sha256}, size_bytes: {}, pool: share}}\n",
        data.len()
    );
    let apply = || fleet.run_with_input(&["apply", "-f", "-"], &document);
    let refused = apply()?;
    assert!(refused.status != 0 && refused.stderr.contains("is missing"), "{}", refused.stderr);
    std::fs::create_dir_all(share.join("images"))?;
    std::fs::write(share.join("images").join(format!("{sha256}.raw")), data)?;
    apply()?.ok()?;
    assert_eq!(fleet.json(&["image", "show", "old"])?["spec"]["pool"], "share");
    Ok(())
}

/// Path of a VM's disk in the directory of its pool, or in the data folder of its host.
pub(crate) fn file_below(storage: &Path, vm: &Vm, disk: &Disk) -> PathBuf {
    let linked = if disk.linked { "+linked" } else { "" };
    let file = format!("{}{linked}.{}", disk.name, disk.format.as_str());
    storage.join("volumes").join(vm.metadata.uid.to_string()).join(file)
}

mod long {
    use super::*;

    /// A guest in a pool is migrated without a copy of its disk. It can start on another host with all of its data, and leaves nothing when
    /// it is deleted. Until then the pool cannot be deleted.
    #[test]
    fn real_qemu_a_vm_in_a_pool_is_on_no_host() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        let share = fleet.scratch().join("share");
        std::fs::create_dir(&share)?;
        create(&fleet, "share", &share)?;
        ready_on(&fleet, "share", 2)?;
        let vm = fleet.create_ticking("web", "image=disk,format=raw,pool=share", &[])?;
        let disk = share.join("volumes").join(vm.metadata.uid.to_string()).join("vda.raw");
        let before = fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
        let from = fleet.vm("web")?.status.host_name.context("no host")?;

        fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        let after = fleet.ticks_beyond(&disk, Some(before.last_seq), MOVE_LIMIT)?;
        assert_eq!((after.first_seq, after.boots), (0, 1), "it lost its past");
        let migrations = fleet.migrations()?;
        let figures =
            migrations.first().and_then(|migration| migration.status.figures).context("no figures")?;
        assert_eq!(figures.disk_bytes, 0, "a disk was copied");

        let on = fleet.vm("web")?.status.host_name.context("no host")?;
        assert_ne!(on, from);
        fleet.ok(&["vm", "destroy", "web"])?;
        fleet.wait_phase("web", VmPhase::Stopped, MOVE_LIMIT)?;
        let stopped = Ring::read(&disk)?;
        fleet.ok(&["host", "cordon", on.as_str()])?;
        fleet.ok(&["vm", "start", "web", "--wait"])?;
        assert_eq!(fleet.vm("web")?.status.host_name.as_ref(), Some(&from));
        let again = fleet.ticks_beyond(&disk, Some(stopped.last_seq), BOOT_LIMIT)?;
        assert_eq!((again.first_seq, again.boots), (0, 2), "it lost its past");

        a_snapshot_is_on_no_host(&fleet, on.as_str())?;
        let refused = fleet.run(&["pool", "delete", "share"])?.ok().expect_err("a VM has its disk there");
        assert!(refused.to_string().contains("in use by VM"), "{refused}");
        fleet.ok(&["vm", "delete", "web"])?;
        eventually("its disk is gone", MOVE_LIMIT, || {
            if disk.parent().is_some_and(Path::exists) { Err("it is there".to_owned()) } else { Ok(()) }
        })?;
        eventually("the pool can go", MOVE_LIMIT, || {
            fleet.ok(&["pool", "delete", "share"]).map(drop).map_err(|e| e.to_string())
        })
    }
}
