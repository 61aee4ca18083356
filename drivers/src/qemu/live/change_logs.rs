//! Tests change logs with a guest that writes only near the beginning of its disk.

use std::ops::Range;

use super::{Fleet, close, make_qcow2};
use crate::error::DriverErrorKind::Busy;
use crate::hypervisor::{Adjustment, ChangeLog, Hypervisor, SnapshotParts};
use crate::qemu::{Qemu, drop_broken_logs};

/// Where the guest writes its first ticks, bytes; see tests/guest/record.h.
const TICKS: Range<u64> = 1 << 20..2 << 20;
/// Where it only writes after hours, bytes.
const BEYOND: Range<u64> = 34 << 20..64 << 20;

impl Fleet {
    fn logged(&self, tag: &str) -> SnapshotParts {
        SnapshotParts { change_log: Some(format!("nas/{tag}")), ..self.snapshot(tag, false) }
    }

    async fn logs(&self, qemu: &Qemu) -> Vec<ChangeLog> {
        qemu.change_logs(self.vm, self.path("a.qcow2")).await.expect("logs")
    }

    /// Reads the only log of the disk. Returns whether it has changes in `TICKS` and in `BEYOND`.
    async fn written(&self, qemu: &Qemu) -> [bool; 2] {
        let logs = self.logs(qemu).await;
        let [log] = &logs[..] else { panic!("{logs:?}") };
        assert!(log.is_whole, "{log:?}");
        let read = qemu.read_change_log(self.vm, self.path("a.qcow2"), log.clone(), self.path(""));
        let changes = read.await.expect("it can be read");
        [TICKS, BEYOND].map(|part| changes.touch(&part))
    }
}

mod long {
    use super::*;

    /// This also works for a disk that an I/O thread serves, and the guest continues while its log is read and afterwards.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_with_a_thread_notes_it_too() {
        let fleet = Fleet::new();
        make_qcow2(&fleet.path("a.qcow2"), "64M");
        let (qemu, mut launch) = (fleet.driver("a"), fleet.launch_qcow2(1));
        launch.spec.io_threads = 2;
        qemu.start(launch).await.expect("start");
        fleet.wait_tick("a", 2).await;
        qemu.take_snapshot(fleet.vm, fleet.logged("one")).await.expect("take");
        for _ in 0..2 {
            fleet.assert_goes_on("a").await;
            assert_eq!(fleet.written(&qemu).await, [true, false]);
        }
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
    }

    /// The log of a running guest has what was written since its snapshot, also for the next agent. The disk can grow
    /// and be reverted, which deletes the log. If the process is killed, its log is incomplete, which prevents neither.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_notes_where_it_is_written_to() {
        let fleet = Fleet::new();
        let qemu = fleet.ticking_qcow2().await;
        let first = fleet.logged("first");
        qemu.take_snapshot(fleet.vm, first.clone()).await.expect("take");
        fleet.assert_goes_on("a").await;
        assert_eq!(fleet.written(&qemu).await, [true, false]);
        // Taking the snapshot again succeeds, and does not restart its log.
        qemu.take_snapshot(fleet.vm, first.clone()).await.expect("take again");
        close(qemu).await;
        let qemu = fleet.driver("a");
        assert_eq!(fleet.written(&qemu).await, [true, false]);
        let grow = |mib: u64| Adjustment::DiskBytes("vda".parse().expect("name"), mib << 20);
        qemu.adjust(fleet.vm, grow(72)).await.expect("it grows");
        assert_eq!(fleet.written(&qemu).await, [true, false]);
        qemu.drop_change_logs(fleet.vm, fleet.path("a.qcow2"), fleet.logs(&qemu).await).await.expect("drop");
        assert!(fleet.logs(&qemu).await.is_empty());

        qemu.destroy(fleet.vm).await.expect("destroy");
        qemu.forget(fleet.vm).await.expect("forget");
        let second = fleet.logged("second");
        qemu.take_snapshot(fleet.vm, second.clone()).await.expect("take one of a guest that is off");
        let left = qemu.drop_change_logs(fleet.vm, fleet.path("a.qcow2"), fleet.logs(&qemu).await).await;
        assert_eq!(left.map_err(|refused| refused.kind), Err(Busy), "somebody may just be starting it");
        assert_eq!(fleet.written(&qemu).await, [false, false]);
        let ticked = fleet.last_tick("a").expect("ticked");
        qemu.start(fleet.launch_qcow2(2)).await.expect("start");
        fleet.wait_tick("a", ticked).await;
        assert_eq!(fleet.written(&qemu).await, [true, false]);

        // This kills the process.
        qemu.destroy(fleet.vm).await.expect("destroy");
        qemu.forget(fleet.vm).await.expect("forget");
        let broken = fleet.logs(&qemu).await;
        assert!(broken.len() == 1 && !broken[0].is_whole, "{broken:?}");
        qemu.start(fleet.launch_qcow2(3)).await.expect("start with it");
        qemu.adjust(fleet.vm, grow(80)).await.expect("it grows all the same");
        assert!(fleet.logs(&qemu).await.is_empty());

        let third = fleet.logged("third");
        qemu.take_snapshot(fleet.vm, third.clone()).await.expect("take");
        qemu.revert(fleet.vm, third).await.expect("it goes back");
        assert!(fleet.logs(&qemu).await.is_empty());
        drop_broken_logs(&fleet.path("a.qcow2")).await.expect("there is none");
        qemu.forget(fleet.vm).await.expect("forget");
    }
}
