//! Tests verbs while old data of a raw disk is copied for a backup.

use super::Fleet;
use crate::error::DriverErrorKind::InUse;
use crate::hypervisor::{Adjustment, DeviceName, Hypervisor, SnapshotParts};

/// The disk neither grows nor goes away until the backup has ended, and the error says so. A save ends the copies, and succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn changes_wait_for_a_backup_and_a_save_ends_it() {
    let fleet = Fleet::new();
    let (qemu, file) = (fleet.driver("a"), fleet.disk("a"));
    qemu.start(fleet.launch(&file, false)).await.expect("start");
    let vda = || "vda".parse().expect("name");
    let copy_before_write = [(vda(), file)].into();
    let parts =
        SnapshotParts { disks: Default::default(), copy_before_write, ..fleet.snapshot("one", false) };
    qemu.take_snapshot(fleet.vm, parts.clone()).await.expect("take");
    let grow = Adjustment::DiskBytes(vda(), 128 << 20);
    assert_eq!(qemu.adjust(fleet.vm, grow.clone()).await.expect_err("it is read").kind, InUse);
    assert_eq!(qemu.unplug(fleet.vm, DeviceName::Disk(vda())).await.expect_err("it is read").kind, InUse);
    qemu.drop_snapshot(fleet.vm, parts.clone()).await.expect("drop");
    qemu.adjust(fleet.vm, grow).await.expect("grow");

    qemu.take_snapshot(fleet.vm, parts).await.expect("take again");
    assert!(qemu.save(fleet.vm, fleet.path("saved")).await.expect("save") > 0);
    fleet.end(&qemu).await;
}
