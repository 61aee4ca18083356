//! Moves disks to other files while guests write to them.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_model::vm::{DiskBus, DiskFormat};
use serde_json::json;
use tokio::time::Instant;

use super::{Fleet, PATIENCE, close};
use crate::clock::now_ms;
use crate::error::DriverErrorKind::{Busy, Refused};
use crate::hypervisor::{DiskMoveState, Guest, Hypervisor, LaunchDisk, Run, Terms};
use crate::qemu::Qemu;
use crate::qemu::qmp::Qmp;
use crate::qemu::record::{RECORD_VERSION, Record, Stage};
use crate::run_dir::RunDir;

fn disk(path: &Path) -> LaunchDisk {
    LaunchDisk {
        name: "vda".parse().expect("name"),
        path: path.to_owned(),
        network: None,
        format: DiskFormat::Raw,
        bus: DiskBus::Virtio,
        read_only: false,
        shared: false,
        cache: Default::default(),
        sector_bytes: None,
        shareable: false,
        is_external: false,
        port: None,
        serial: String::new(),
    }
}

impl Fleet {
    async fn until_moving(&self, qemu: &Qemu, what: &str, is_so: impl Fn(&DiskMoveState) -> bool) {
        let guest = self
            .until(qemu, what, |guest| guest.disk_move.as_ref().is_some_and(|moving| is_so(&moving.state)));
        assert_eq!(guest.await.run, Run::Running, "nobody has paused it");
    }

    async fn until_copied(&self, qemu: &Qemu) {
        self.until_moving(qemu, "the copy", |state| *state == DiskMoveState::Ready).await;
    }

    /// Connects to QEMU's monitor, which no driver uses now.
    async fn monitor(&self) -> Qmp {
        let path = self.path("a").join("guests").join(self.vm.to_string()).join("qmp.sock");
        Qmp::connect(&path, Instant::now() + PATIENCE).await.expect("monitor").0
    }

    /// The speed limit of the copy as QEMU reports it, bytes/s.
    async fn speed_of_copy(&self) -> u64 {
        let jobs = self.monitor().await.run("query-block-jobs", json!({})).await.expect("jobs");
        jobs[0]["speed"].as_u64().expect("a copy")
    }

    /// Leaves the state of an agent that has died while it cancelled a copy, before or after it had stopped vCPUs for that.
    async fn die_cancelling(&self, has_stopped: bool) {
        let dir = RunDir::new(&self.path("a"), self.vm);
        let mut record: Record = dir.load(RECORD_VERSION).expect("load").expect("a record");
        let moving = record.moving.as_mut().expect("a copy");
        (moving.stage, moving.was_running) = (Stage::Undoing("cancelled".to_owned()), Some(true));
        dir.store(&record, true).expect("store");
        if has_stopped {
            self.monitor().await.run("stop", json!({})).await.expect("stop");
        }
    }

    /// Waits until the guest is stopped for the switch. The time since then must not be before this driver began.
    async fn until_held(&self, qemu: &Qemu, begun_ms: u64) {
        let is_held = |state: &DiskMoveState| match state {
            DiskMoveState::AtSwitchover { since_ms } => *since_ms >= begun_ms,
            _ => false,
        };
        self.until_moving(qemu, "the switch", is_held).await;
    }
}

/// The guest runs until it is told to stop. Then both files have the same content. After the switch it uses the new
/// file, which has everything that it had written. The driver is replaced on the way.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_moves_under_its_guest() {
    let fleet = Fleet::new();
    let mut qemu = fleet.ticking("a").await;
    let files = [fleet.path("a.raw"), fleet.disk("b"), fleet.disk("c")];
    for (from, to) in [(&files[0], &files[1]), (&files[1], &files[2])] {
        qemu.move_disk(fleet.vm, from.clone(), disk(to), 512).await.expect("move");
        qemu.move_disk(fleet.vm, from.clone(), disk(to), 512).await.expect("it is at it");
        close(qemu).await;
        assert_eq!(fleet.speed_of_copy().await, 512 << 20);
        qemu = fleet.driver("a");
        fleet.until_copied(&qemu).await;
        fleet.assert_goes_on("a").await;
        qemu.hold_for_disk(fleet.vm).await.expect("hold");
        qemu.hold_for_disk(fleet.vm).await.expect("it stands still");
        close(qemu).await;
        let begun_ms = now_ms();
        qemu = fleet.driver("a");
        fleet.until_held(&qemu, begun_ms).await;
        let same = std::fs::read(from).expect("old") == std::fs::read(to).expect("new");
        assert!(same, "they differ");
        assert_eq!(qemu.pause(fleet.vm).await.expect_err("it stands still for the switch").kind, Busy);
        qemu.switch_disk(fleet.vm).await.expect("switch");
        qemu.switch_disk(fleet.vm).await.expect("it has");
        let state = fleet.guest(&qemu).await.disk_move.expect("it is known").state;
        assert_eq!(state, DiskMoveState::Moved);
        qemu.end_disk_move(fleet.vm).await.expect("end");
        qemu.end_disk_move(fleet.vm).await.expect("there is none");
        fleet.assert_goes_on("a").await;
        std::fs::remove_file(from).expect("nobody needs it");
    }
    fleet.end(&qemu).await;
    fleet.assert_on_disk(&["a"], &files[2]);
}

/// Zeros that the old file has as data are holes in the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_moved_disk_is_thin() {
    let fleet = Fleet::new();
    let (from, to) = (fleet.disk("a"), fleet.disk("b"));
    let size_bytes = from.metadata().expect("old").len();
    std::fs::write(&from, vec![0; usize::try_from(size_bytes).expect("it is small")]).expect("zeros");
    let qemu = fleet.driver("a");
    qemu.start(fleet.launch(&from, false)).await.expect("start");
    qemu.move_disk(fleet.vm, from.clone(), disk(&to), 0).await.expect("move");
    fleet.until_copied(&qemu).await;
    let [old, new] = [&from, &to].map(|file| file.metadata().expect("a file").blocks() * 512);
    assert!(old >= size_bytes && new <= size_bytes / 2, "{old} bytes have become {new}");
    fleet.end(&qemu).await;
}

mod long {
    use super::*;

    /// If a copy is cancelled, or cannot begin, the guest continues with its file, and another copy can begin.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_copy_is_called_off() {
        let fleet = Fleet::new();
        let qemu = fleet.ticking("a").await;
        let (from, to) = (fleet.path("a.raw"), fleet.disk("b"));
        let missing = disk(&fleet.path("no-such-file"));
        let error = qemu.move_disk(fleet.vm, from.clone(), missing, 0).await.expect_err("no file");
        assert!(error.kind == Refused && error.message.contains("no-such-file"), "{error}");
        assert_eq!(qemu.hold_for_disk(fleet.vm).await.expect_err("nothing is copied").kind, Refused);
        assert_eq!(qemu.switch_disk(fleet.vm).await.expect_err("nothing was copied").kind, Refused);
        for (waits, stands) in [(false, false), (true, false), (true, true)] {
            qemu.move_disk(fleet.vm, from.clone(), disk(&to), 0).await.expect("move");
            if waits {
                fleet.until_copied(&qemu).await;
            }
            if stands {
                qemu.hold_for_disk(fleet.vm).await.expect("hold");
                fleet.until_held(&qemu, 0).await;
            }
            qemu.end_disk_move(fleet.vm).await.expect("call off");
            assert_eq!(fleet.guest(&qemu).await.disk_move, None);
            fleet.assert_goes_on("a").await;
        }
        fleet.end(&qemu).await;
        fleet.assert_on_disk(&["a"], &from);
    }

    /// Copies can be cancelled at any moment under a guest that writes all the time. QEMU could crash from that: one of
    /// a hundred did, with a simpler way to cancel.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_that_writes_outlives_cancelled_copies() {
        const COPIES: usize = 100;
        let fleet = Fleet::new();
        let qemu = fleet.ticking("a").await;
        let (from, to) = (fleet.path("a.raw"), fleet.disk("b"));
        // Behind the ticks on the disk.
        let writes = "dd if=/dev/zero of=/dev/vda bs=4k seek=9000 count=2000 oflag=direct";
        fleet.shell(&qemu, &format!("while :; do {writes}; done >/dev/null 2>&1 &")).await;
        for copy in 0..COPIES {
            let begun = qemu.move_disk(fleet.vm, from.clone(), disk(&to), 1).await;
            begun.unwrap_or_else(|error| panic!("copy {copy}: {error}"));
            qemu.end_disk_move(fleet.vm).await.unwrap_or_else(|error| panic!("copy {copy}: {error}"));
        }
        assert_eq!(fleet.guest(&qemu).await.run, Run::Running);
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
    }

    /// If an agent dies while it cancels a copy, the next one completes that, and the guest continues.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_new_driver_cancels_a_copy() {
        let fleet = Fleet::new();
        let mut qemu = fleet.ticking("a").await;
        let (from, to) = (fleet.path("a.raw"), fleet.disk("b"));
        for has_stopped in [false, true] {
            qemu.move_disk(fleet.vm, from.clone(), disk(&to), 1).await.expect("move");
            close(qemu).await;
            fleet.die_cancelling(has_stopped).await;
            qemu = fleet.driver("a");
            fleet.until_moving(&qemu, "its end", |state| matches!(state, DiskMoveState::Failed(_))).await;
            qemu.end_disk_move(fleet.vm).await.expect("end");
            fleet.assert_goes_on("a").await;
        }
        fleet.end(&qemu).await;
        fleet.assert_on_disk(&["a"], &from);
    }

    /// A paused guest stays paused, whether the copy is cancelled or becomes its disk.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_paused_guest_stays_paused() {
        let fleet = Fleet::new();
        let qemu = fleet.ticking("a").await;
        let (from, to) = (fleet.path("a.raw"), fleet.disk("b"));
        qemu.pause(fleet.vm).await.expect("pause");
        for is_cancelled in [true, false] {
            qemu.move_disk(fleet.vm, from.clone(), disk(&to), 0).await.expect("move");
            let is_ready =
                |guest: &Guest| guest.disk_move.as_ref().is_some_and(|it| it.state == DiskMoveState::Ready);
            fleet.until(&qemu, "the copy", is_ready).await;
            if !is_cancelled {
                qemu.hold_for_disk(fleet.vm).await.expect("hold");
                qemu.switch_disk(fleet.vm).await.expect("switch");
            }
            qemu.end_disk_move(fleet.vm).await.expect("end");
            let guest = fleet.guest(&qemu).await;
            assert_eq!((guest.run, guest.disk_move), (Run::Paused, None));
        }
        qemu.resume(fleet.vm).await.expect("resume");
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
        fleet.assert_on_disk(&["a"], &to);
    }

    /// A guest that is stopped for the switch stays stopped under a new driver, even if the record has a migration that
    /// was cancelled long before.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_old_migration_lets_no_guest_go_on() {
        let fleet = Fleet::new();
        let mut qemu = fleet.ticking("a").await;
        let (other, endpoint) = fleet.receiving("b").await;
        qemu.migrate_out(fleet.vm, endpoint, Terms::default()).await.expect("begin");
        fleet.until_at_switchover(&qemu).await;
        qemu.migrate_cancel(fleet.vm).await.expect("cancel");
        fleet.until_ended(&other).await;
        fleet.end(&other).await;
        fleet.assert_goes_on("a").await;

        let (from, to) = (fleet.path("a.raw"), fleet.disk("c"));
        qemu.move_disk(fleet.vm, from, disk(&to), 0).await.expect("move");
        fleet.until_copied(&qemu).await;
        qemu.hold_for_disk(fleet.vm).await.expect("hold");
        close(qemu).await;
        qemu = fleet.driver("a");
        fleet.until_held(&qemu, 0).await;
        qemu.migrate_cancel(fleet.vm).await.expect("there is none");
        let told_ms = now_ms();
        qemu.switch_disk(fleet.vm).await.expect("switch");
        let resumed = fleet.until(&qemu, "it goes on", |guest| guest.resumed_at_ms.is_some()).await;
        assert!(resumed.resumed_at_ms >= Some(told_ms), "it went on before it was told to: {resumed:?}");
        qemu.end_disk_move(fleet.vm).await.expect("end");
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
        fleet.assert_on_disk(&["a"], &to);
    }
}
