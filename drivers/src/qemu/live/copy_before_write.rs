//! Reads the raw disk of a running guest as it was at an earlier time.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;

use super::{Fleet, close, ticks_on_disk};
use crate::error::DriverErrorKind::Refused;
use crate::hypervisor::{
    DiskMoveState, Guest, Hypervisor, LaunchDisk, SnapshotDisk, SnapshotParts, SnapshotSource,
};
use crate::qemu::Qemu;

/// How much is read at once, bytes.
const PIECE_BYTES: u32 = 1 << 20;

impl Fleet {
    pub(super) fn raw_snapshot(&self, tag: &str) -> SnapshotParts {
        let (disks, copy_before_write) =
            (Default::default(), [("vda".parse().expect("name"), self.path("a.raw"))].into());
        SnapshotParts { disks, copy_before_write, ..self.snapshot(tag, false) }
    }

    fn raw_disk(&self, tag: &str, source: SnapshotSource) -> SnapshotDisk {
        let name = "vda".parse().expect("name");
        SnapshotDisk { tag: tag.to_owned(), name, path: self.path("a.raw"), source }
    }

    /// The ticks that were on the disk at the time of the snapshot.
    pub(super) async fn ticks_then(&self, qemu: &Qemu, tag: &str, source: SnapshotSource) -> BTreeSet<u64> {
        let disk = self.raw_disk(tag, source);
        let mut served = qemu.read_snapshot_disk(self.vm, disk, self.path("")).await.expect("it can be read");
        let copy = self.path("then.raw");
        let file = std::fs::File::create(&copy).expect("create");
        let read = move || {
            file.set_len(served.size_bytes()).expect("length");
            for offset in (0..served.size_bytes()).step_by(PIECE_BYTES as usize) {
                if let Some(data) = served.read(offset, PIECE_BYTES).expect("read") {
                    file.write_all_at(&data, offset).expect("write");
                }
            }
        };
        tokio::task::spawn_blocking(read).await.expect("it is read");
        ticks_on_disk(&copy)
    }
}

/// While the guest writes, the content of the snapshot stays the same, also for the next agent. The next snapshot
/// replaces the last one, and the guest continues when both are gone. The same is true if an I/O thread serves the
/// disk. The disk of a VM that is off is read as it is.
#[tokio::test(flavor = "multi_thread")]
async fn a_raw_disk_is_read_as_it_was() {
    for io_threads in [0, 1] {
        let fleet = Fleet::new();
        let mut qemu = fleet.driver("a");
        let mut launch = fleet.launch(&fleet.disk("a"), false);
        launch.spec.io_threads = io_threads;
        qemu.start(launch.clone()).await.expect("start");
        fleet.wait_tick("a", 2).await;
        let before = fleet.last_tick("a").expect("ticked");
        qemu.take_snapshot(fleet.vm, fleet.raw_snapshot("one")).await.expect("take");
        let after = fleet.last_tick("a").expect("ticked");
        fleet.wait_tick("a", after + 5).await;
        let then = fleet.ticks_then(&qemu, "one", SnapshotSource::Process).await;
        assert!(then.contains(&before) && then.last() <= Some(&(after + 1)), "{before} {after} {then:?}");
        close(qemu).await;
        qemu = fleet.driver("a");
        fleet.assert_goes_on("a").await;
        assert_eq!(fleet.ticks_then(&qemu, "one", SnapshotSource::Process).await, then);

        qemu.take_snapshot(fleet.vm, fleet.raw_snapshot("two")).await.expect("take another");
        let gone = fleet.raw_disk("one", SnapshotSource::Process);
        let gone = qemu.read_snapshot_disk(fleet.vm, gone, fleet.path("")).await;
        assert_eq!(gone.expect_err("it made way").kind, Refused);
        qemu.drop_snapshot(fleet.vm, fleet.raw_snapshot("one")).await.expect("drop what is gone");
        assert!(fleet.ticks_then(&qemu, "two", SnapshotSource::Process).await.last() > then.last());
        let two = fleet.raw_disk("two", SnapshotSource::Process);
        let _in_handshake = qemu.connect_to_snapshot(fleet.vm, &two).await.expect("connect");
        qemu.drop_snapshot(fleet.vm, fleet.raw_snapshot("two")).await.expect("drop");
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;

        let lost =
            qemu.read_snapshot_disk(fleet.vm, fleet.raw_disk("two", SnapshotSource::Process), fleet.path(""));
        assert!(lost.await.expect_err("its process is gone").message.contains("has since stopped"));
        let offline = SnapshotSource::Offline(Box::new(launch.disks[0].clone()));
        assert_eq!(fleet.ticks_then(&qemu, "two", offline).await, ticks_on_disk(&fleet.path("a.raw")));
        fleet.assert_on_disk(&["a"], &fleet.path("a.raw"));
    }
}

mod long {
    use super::*;

    /// The copies for a snapshot do not prevent a move of the disk. The next snapshot is of the new file.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_that_moves_lets_go_of_its_snapshot() {
        let fleet = Fleet::new();
        let (qemu, launch) = (fleet.driver("a"), fleet.launch(&fleet.disk("a"), false));
        qemu.start(launch.clone()).await.expect("start");
        fleet.wait_tick("a", 2).await;
        qemu.take_snapshot(fleet.vm, fleet.raw_snapshot("one")).await.expect("take");
        let (old, new) = (fleet.path("a.raw"), fleet.disk("b"));
        let to = LaunchDisk { path: new.clone(), ..launch.disks[0].clone() };
        qemu.move_disk(fleet.vm, old.clone(), to, 0).await.expect("move");
        let is_at = |guest: &Guest, state: fn(&DiskMoveState) -> bool| {
            guest.disk_move.as_ref().is_some_and(|moving| state(&moving.state))
        };
        fleet.until(&qemu, "the copy", |guest| is_at(guest, |state| *state == DiskMoveState::Ready)).await;
        qemu.hold_for_disk(fleet.vm).await.expect("hold");
        let stands =
            |guest: &Guest| is_at(guest, |state| matches!(state, DiskMoveState::AtSwitchover { .. }));
        fleet.until(&qemu, "the switch", stands).await;
        qemu.switch_disk(fleet.vm).await.expect("switch");
        qemu.end_disk_move(fleet.vm).await.expect("end");
        std::fs::remove_file(old).expect("nobody needs it");

        let gone =
            qemu.read_snapshot_disk(fleet.vm, fleet.raw_disk("one", SnapshotSource::Process), fleet.path(""));
        assert_eq!(gone.await.expect_err("it made way").kind, Refused);
        let path = [("vda".parse().expect("name"), new.clone())].into();
        let parts = SnapshotParts { copy_before_write: path, ..fleet.raw_snapshot("two") };
        qemu.take_snapshot(fleet.vm, parts.clone()).await.expect("take another");
        qemu.drop_snapshot(fleet.vm, parts).await.expect("drop");
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
        fleet.assert_on_disk(&["a"], &new);
    }
}
