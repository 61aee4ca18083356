//! Tests with a second QEMU from another Debian release: guests migrate between both. Only the newer one copies the
//! memory of an emulated guest more than once, so only there a guest can write too fast to be migrated.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use dunlin_model::Incarnation;
use dunlin_model::migration::{MigrationLimits, WhenStuck};
use dunlin_model::observed::SendProgress;

use super::Fleet;
use crate::hypervisor::{Guest, Hypervisor, Launch, LaunchMode, Run, Send};
use crate::qemu::{Qemu, QemuConfig};

/// The program of the other release. Unpacks it if it does not exist.
pub(super) fn other() -> &'static Path {
    static OTHER: OnceLock<PathBuf> = OnceLock::new();
    OTHER.get_or_init(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
        let status = Command::new(root.join("tests/guest/other-qemu")).status();
        assert!(status.expect("tests/guest/other-qemu runs").success(), "it unpacks another QEMU");
        root.join("target/other-qemu/qemu")
    })
}

pub(super) fn with(fleet: &Fleet, host: &str, binary: &Path) -> Qemu {
    Qemu::new(QemuConfig { binary: binary.to_owned(), ..QemuConfig::new(fleet.path(host)) })
}

/// The installed program and the other one, the older first.
pub(super) fn by_age() -> [&'static Path; 2] {
    let mut both = [Path::new("qemu-system-x86_64"), other()];
    both.sort_by_key(|binary| major(binary));
    both
}

fn major(binary: &Path) -> u32 {
    let told = Command::new(binary).arg("--version").output().expect("it runs");
    let told = String::from_utf8_lossy(&told.stdout).into_owned();
    let version = told.split("version ").nth(1).and_then(|rest| rest.split('.').next()?.parse().ok());
    version.unwrap_or_else(|| panic!("no version in {told:?}"))
}

/// For a guest that writes faster than it is sent, the limits of the migration decide: the migration fails with the
/// reason, or the guest is slowed down, or it continues on the destination and fetches the rest.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_writes_too_fast_is_dealt_with() {
    let fleet = Fleet::new();
    let [_, newer] = by_age();
    let mut a = with(&fleet, "a", newer);
    a.start(fleet.launch(&fleet.disk("a"), false)).await.expect("start");
    fleet.wait_tick("a", 0).await;
    fleet.say(&a, "dirty 200 32").await;
    fleet.wait_serial("a", "dirtying 200 32").await;
    for (host, when_stuck) in
        [("b", WhenStuck::GiveUp), ("c", WhenStuck::Throttle), ("d", WhenStuck::PostCopy)]
    {
        let b = with(&fleet, host, newer);
        let mut launch = fleet.incoming(&fleet.disk(host), false);
        let mut limits = MigrationLimits { bandwidth_mib_s: 40, when_stuck, ..MigrationLimits::default() };
        if when_stuck == WhenStuck::Throttle {
            // Time for 24 of the 32 MiB. On a fast CPU the guest dirties 21 in a pass even when it is slowed down by 99 %.
            limits.downtime_ms = 600;
        }
        launch.mode = LaunchMode::Incoming { listen: "127.0.0.1".into(), terms: limits.clone().into() };
        let endpoint = b.start(launch).await.expect("incoming").endpoint.expect("endpoint");
        a.migrate_out(fleet.vm, endpoint, limits.into()).await.expect("begin");
        let over = |guest: &Guest| matches!(guest.send, Some(Send::Cancelled(_) | Send::AtSwitchover(_)));
        let guest = fleet.until(&a, "the end of the copy", over).await;
        println!("{when_stuck:?}: {:?}", guest.send);
        match (when_stuck, guest.send) {
            (WhenStuck::GiveUp, Some(Send::Cancelled(why))) => {
                assert!(why.contains("writes its memory faster than it is sent"), "{why}");
                assert_eq!(guest.run, Run::Running);
                fleet.assert_goes_on("a").await;
            }
            (WhenStuck::Throttle, Some(Send::AtSwitchover(SendProgress { throttle_percent, .. }))) => {
                assert!(throttle_percent > 0, "it was not slowed down");
                a.migrate_cancel(fleet.vm).await.expect("called off");
            }
            (WhenStuck::PostCopy, Some(Send::AtSwitchover(SendProgress { remaining_bytes, .. }))) => {
                assert!(remaining_bytes > 8 << 20, "it could have been sent: {remaining_bytes}");
                a.migrate_switch(fleet.vm).await.expect("switch");
                fleet.until_arrived(&b).await;
                b.resume(fleet.vm).await.expect("resume");
                // The rest of the memory is sent only now.
                fleet.assert_goes_on(host).await;
                fleet.until_sent(&a).await;
                fleet.end(&a).await;
                fleet.assert_goes_on(host).await;
                a = b;
                break;
            }
            other => panic!("{other:?}"),
        }
        fleet.end(&b).await;
    }
    fleet.end(&a).await;
}

mod long {
    use super::*;

    /// A guest with a local disk migrates to the other release and back, with each tick once and in order.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_moves_to_another_release_and_back() {
        let fleet = Fleet::new();
        let mut here = fleet.ticking("a").await;
        let hosts = [("b", other()), ("c", Path::new("qemu-system-x86_64"))];
        for (host, binary) in hosts {
            let there = with(&fleet, host, binary);
            let incarnation = fleet.guest(&here).await.incarnation.next();
            let launch = Launch { incarnation, ..fleet.incoming(&fleet.disk(host), false) };
            let endpoint = there.start(launch).await.expect("incoming").endpoint.expect("endpoint");
            here.migrate_out(fleet.vm, endpoint, Default::default()).await.expect("begin");
            fleet.until_at_switchover(&here).await;
            here.migrate_switch(fleet.vm).await.expect("switch");
            fleet.until_arrived(&there).await;
            there.resume(fleet.vm).await.expect("resume");
            fleet.until_sent(&here).await;
            fleet.end(&here).await;
            fleet.assert_goes_on(host).await;
            here = there;
        }
        let ticks = fleet.ticks_across(&["a", "b", "c"]);
        assert!(ticks.windows(2).all(|pair| pair[1] == pair[0] + 1), "every tick once, in order: {ticks:?}");
        fleet.end(&here).await;
    }

    /// Both releases save memory and restore it, although the newer one deprecates how the older one takes the file. No
    /// warning is shown for that.
    #[tokio::test(flavor = "multi_thread")]
    async fn each_release_saves_its_own_way() {
        for (host, binary) in [("a", Path::new("qemu-system-x86_64")), ("b", other())] {
            let fleet = Fleet::new();
            let qemu = with(&fleet, host, binary);
            let disk = fleet.disk(host);
            qemu.start(fleet.launch(&disk, false)).await.expect("start");
            let file = fleet.path("saved");
            qemu.save(fleet.vm, file.clone()).await.expect("save");
            let said = || std::fs::read_to_string(fleet.run_dir(host).file("qemu.log")).expect("its words");
            assert!(!said().contains("deprecated"), "{}", said());
            qemu.forget(fleet.vm).await.expect("forget");
            let (incarnation, mode) = (Incarnation(2), LaunchMode::Restore(file));
            let launch = Launch { incarnation, mode, ..fleet.launch(&disk, false) };
            assert_eq!(qemu.start(launch).await.expect("restore").run, Run::Running);
            assert!(!said().contains("deprecated"), "{}", said());
            fleet.end(&qemu).await;
        }
    }
}
