//! Tests that a paused guest has its disks after its memory was sent or received. QEMU 10 does not activate them by itself.

use std::path::Path;
use std::process::Command;

use dunlin_model::Incarnation;
use dunlin_model::vm::DiskFormat;

use super::releases::{other, with};
use super::{Fleet, make_qcow2};
use crate::hypervisor::{Adjustment, Hypervisor, Launch, LaunchMode, Run};
use crate::qemu::Qemu;

impl Fleet {
    /// The launch of a paused guest with a qcow2 disk that all hosts reach.
    fn paused_on_share(&self, launch: Launch) -> Launch {
        let mut disks = self.launch(&self.path("a.qcow2"), true).disks;
        disks[0].format = DiskFormat::Qcow2;
        Launch { disks, paused: true, ..launch }
    }

    /// Sends the paused guest to `to`, where it has arrived when this returns.
    async fn send_paused(&self, from: &Qemu, to: &Qemu) {
        let incarnation = self.guest(from).await.incarnation.next();
        let launch = self.paused_on_share(Launch { incarnation, ..self.incoming(Path::new(""), true) });
        let endpoint = to.start(launch).await.expect("incoming").endpoint.expect("endpoint");
        from.migrate_out(self.vm, endpoint, Default::default()).await.expect("begin");
        self.until_at_switchover(from).await;
        from.migrate_switch(self.vm).await.expect("switch");
        self.until_arrived(to).await;
        self.until_sent(from).await;
    }

    /// Checks that the disk is locked, that its snapshots can be taken and deleted, and that the guest stays paused.
    async fn assert_has_disk(&self, qemu: &Qemu, when: &str) {
        let intruder =
            Command::new("qemu-img").args(["snapshot", "-c", "x"]).arg(self.path("a.qcow2")).output();
        assert!(!intruder.expect("qemu-img runs").status.success(), "the disk is not locked {when}");
        qemu.take_snapshot(self.vm, self.snapshot("two", false)).await.expect(when);
        qemu.drop_snapshot(self.vm, self.snapshot("two", false)).await.expect(when);
        assert_eq!(self.guest(qemu).await.run, Run::Paused, "{when}");
    }
}

/// After a revert to a snapshot with memory, a migration that was handed back, and one that has succeeded.
async fn check_paused_guest(binary: &Path) {
    let fleet = Fleet::new();
    make_qcow2(&fleet.path("a.qcow2"), "64M");
    let [a, b, c] = ["a", "b", "c"].map(|host| with(&fleet, host, binary));
    a.start(fleet.paused_on_share(fleet.launch_qcow2(1))).await.expect("start");
    let parts = fleet.snapshot("one", true);
    a.take_snapshot(fleet.vm, parts.clone()).await.expect("take");
    a.revert(fleet.vm, parts.clone()).await.expect("revert");
    a.forget(fleet.vm).await.expect("forget");
    let mode = LaunchMode::Restore(parts.memory.clone().expect("a file"));
    a.start(fleet.paused_on_share(Launch { mode, ..fleet.launch_qcow2(2) })).await.expect("restore");
    fleet.assert_has_disk(&a, "after a revert").await;

    fleet.send_paused(&a, &b).await;
    fleet.end(&b).await;
    a.adopt_incarnation(fleet.vm, Incarnation(4)).await.expect("hand back");
    a.pause(fleet.vm).await.expect("stay paused");
    fleet.assert_has_disk(&a, "after a hand-back").await;

    fleet.send_paused(&a, &c).await;
    c.pause(fleet.vm).await.expect("stay paused");
    fleet.end(&a).await;
    fleet.assert_has_disk(&c, "after a migration").await;
    c.drop_snapshot(fleet.vm, parts).await.expect("drop");
    c.adjust(fleet.vm, Adjustment::DiskBytes("vda".parse().expect("name"), 128 << 20)).await.expect("grow");
    fleet.end(&c).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_guest_has_its_disks_on_the_other_release() {
    check_paused_guest(other()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_guest_has_its_disks_on_the_installed_release() {
    check_paused_guest(Path::new("qemu-system-x86_64")).await;
}
