//! Tests guests that are stopped although no user has paused them.

use std::path::Path;

use dunlin_model::Incarnation;
use dunlin_model::vm::HaltCause;

use super::Fleet;
use super::foreign::ByHand;
use crate::hypervisor::{Guest, Hypervisor, Run};

fn is_halted(guest: &Guest, cause: HaltCause) -> bool {
    guest.run == Run::Paused && guest.halted.as_ref().is_some_and(|halted| halted.halt.cause == cause)
}

/// If a disk has no space for a write, the guest is halted and the cause reported. Once writes succeed, it can be
/// resumed. QEMU's own block driver for faults causes the error.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_halts_a_guest_until_there_is_room() {
    let fleet = Fleet::new();
    let rule = "[inject-error]\nevent = \"write_aio\"\nerrno = \"28\"\nonce = \"on\"\n";
    std::fs::write(fleet.path("rules"), rule).expect("write");
    let disk = format!("blkdebug:{}:{}", fleet.path("rules").display(), fleet.disk("a").display());
    let _hand = ByHand::start(&fleet, Path::new(&disk));
    fleet.wait_serial("a", "boot 1 ").await;
    let qemu = fleet.driver("a");
    Hypervisor::adopt(&qemu, fleet.vm, Incarnation(1)).await.expect("adopted");
    let full = fleet.until(&qemu, "a full disk", |guest| is_halted(guest, HaltCause::NoSpace)).await;
    let halted = full.halted.expect("halted");
    assert!(halted.halt.message.contains("no space left") && halted.tries == 0, "{halted:?}");

    assert_eq!(qemu.resume(fleet.vm).await.expect("room").run, Run::Running);
    fleet.assert_goes_on("a").await;
    fleet.end(&qemu).await;
}

mod long {
    use super::*;

    /// A guest that has suspended itself is not reported as paused by a user, and `resume` wakes it up.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_that_sleeps_is_woken() {
        let fleet = Fleet::new();
        let qemu = fleet.ticking("a").await;
        fleet.wait_serial("a", "ready button").await;
        fleet.say(&qemu, "sh echo mem > /sys/power/state").await;
        fleet.until(&qemu, "its sleep", |guest| is_halted(guest, HaltCause::Suspended)).await;
        let woken = qemu.resume(fleet.vm).await.expect("resume");
        assert!(woken.run == Run::Running && woken.halted.is_none(), "{woken:?}");
        fleet.assert_goes_on("a").await;
        fleet.end(&qemu).await;
    }
}
