//! Tests one guest on one host from its start to its end, and the probe of the host.

use std::io::Read as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use dunlin_model::Incarnation;
use dunlin_model::Secret;
use dunlin_model::capabilities::{Accel, DriverPower};
use dunlin_model::observed::EndCause;
use dunlin_model::vm::{AccelChoice, Boot, Vnc, VncPort};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Fleet, is_alive, kill};
use crate::error::DriverErrorKind;
use crate::hypervisor::{Hypervisor, Launch, Run};

/// From start to destruction, all verbs work and may be repeated, and an older incarnation cannot be started.
#[tokio::test(flavor = "multi_thread")]
async fn lifecycle() {
    let fleet = Fleet::new();
    let qemu = fleet.driver("a");
    let disk = fleet.disk("a");
    let launch = fleet.launch(&disk, false);
    let guest = qemu.start(launch.clone()).await.expect("start");
    let pid = guest.pid.expect("pid");
    assert!(guest.run == Run::Running && guest.ever_ran && is_alive(pid), "{guest:?}");
    assert_eq!(
        qemu.start(launch.clone()).await.expect("again").pid,
        Some(pid),
        "a second start finds it done"
    );
    let higher = Launch { incarnation: Incarnation(2), ..launch.clone() };
    assert_eq!(qemu.start(higher.clone()).await.expect_err("busy").kind, DriverErrorKind::Busy);
    let lower = Launch { incarnation: Incarnation(0), ..launch.clone() };
    assert_eq!(qemu.start(lower).await.expect_err("old").kind, DriverErrorKind::Refused);

    fleet.wait_tick("a", 2).await;
    assert_eq!(qemu.pause(fleet.vm).await.expect("pause").run, Run::Paused);
    assert_eq!(qemu.pause(fleet.vm).await.expect("pause again").run, Run::Paused);
    let still = fleet.last_tick("a");
    let used = |samples: Vec<dunlin_model::observed::Sample>| samples[0].cpu_ms;
    let before = used(qemu.sample().await.expect("sample"));
    assert!(before > 0);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(fleet.last_tick("a"), still, "a paused guest stands still");
    assert_eq!(qemu.resume(fleet.vm).await.expect("resume").run, Run::Running);
    fleet.assert_goes_on("a").await;

    qemu.destroy(fleet.vm).await.expect("destroy");
    qemu.destroy(fleet.vm).await.expect("destroy again");
    let ended = fleet.guest(&qemu).await;
    assert!(matches!(ended.run, Run::Ended(EndCause::Told, _)) && ended.ever_ran, "{ended:?}");
    assert!(!is_alive(pid) && ended.pid.is_none());
    assert_eq!(
        qemu.start(launch).await.expect("done").run,
        ended.run,
        "an incarnation that ended is not run twice"
    );
    assert_eq!(qemu.pause(fleet.vm).await.expect_err("gone").kind, DriverErrorKind::NotFound);
    fleet.assert_on_disk(&["a"], &disk);
    // The next incarnation replaces the ended one, and is destroyed.
    let guest = qemu.start(Launch { paused: true, ..higher }).await.expect("start");
    assert!(guest.run == Run::Paused && !guest.ever_ran, "{guest:?}");
    qemu.destroy(fleet.vm).await.expect("destroy");
    let ended = fleet.guest(&qemu).await;
    assert!(matches!(ended.run, Run::Ended(EndCause::Told, _)) && !ended.ever_ran, "{ended:?}");
    fleet.end(&qemu).await;
    assert!(fleet.serial("a").exists(), "the log outlives its guest");
    qemu.erase(fleet.vm).await.expect("erase");
    assert!(!fleet.serial("a").exists());
}

/// If another program has locked a disk for a moment, as `qemu-img` does when it deletes a snapshot, the error says
/// that the start may be repeated.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_taken_may_be_free_soon() {
    let fleet = Fleet::new();
    let (qemu, disk) = (fleet.driver("a"), fleet.disk("a"));
    let mut other = Command::new("qemu-io");
    other.args(["-f", "raw"]).arg(&disk).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut other = other.spawn().expect("qemu-io runs");
    let mut words = other.stdout.take().expect("its words");
    // It prompts for a command once it has locked the disk.
    words.read_exact(&mut [0; 7]).expect("its prompt");
    let launch = fleet.launch(&disk, false);
    assert_eq!(qemu.start(launch.clone()).await.expect_err("taken").kind, DriverErrorKind::Busy);
    // It ends when there are no more commands.
    drop(other.stdin.take());
    other.wait().expect("its end");
    assert_eq!(qemu.start(launch).await.expect("start").run, Run::Running);
    fleet.end(&qemu).await;
}

/// A QEMU that hangs only affects its own guest. It can be destroyed, and a new agent still reports the guest.
#[tokio::test(flavor = "multi_thread")]
async fn a_qemu_that_hangs_is_seen_and_can_be_destroyed() {
    let fleet = Fleet::new();
    let first = fleet.driver("a");
    let guest = first.start(fleet.launch(&fleet.disk("a"), false)).await.expect("start");
    let pid = rustix::process::Pid::from_raw(guest.pid.expect("pid").cast_signed()).expect("pid");
    super::close(first).await;
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("stop");
    let second = fleet.driver("a");
    let seen = fleet.guest(&second).await;
    assert_eq!(
        (seen.pid, seen.run),
        (guest.pid, Run::Running),
        "what lives and does not answer may well run"
    );
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).expect("continue");
    // It answers again: the owner has reconnected and handles verbs.
    second.pause(fleet.vm).await.expect("pause");
    second.resume(fleet.vm).await.expect("resume");
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("stop");
    let (paused, destroyed) = tokio::join!(second.pause(fleet.vm), second.destroy(fleet.vm));
    destroyed.expect("destroy");
    assert!(paused.is_err());
    let ended = fleet.guest(&second).await;
    assert!(matches!(ended.run, Run::Ended(EndCause::Told, _)), "{ended:?}");
    fleet.end(&second).await;
}

/// If QEMU refuses a start, the error has its message, nothing is left, and the next start works.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_start_says_why_and_leaves_nothing() {
    let fleet = Fleet::new();
    let qemu = fleet.driver("a");
    let good = fleet.launch(&fleet.disk("a"), false);
    let mut cases = Vec::new();
    let mut no_disk = good.clone();
    no_disk.disks[0].path = fleet.path("absent.raw");
    cases.push((no_disk, "absent.raw"));
    let mut no_model = good.clone();
    no_model.spec.cpu_model = "pentium9".into();
    cases.push((no_model, "unable to find CPU model 'pentium9'"));
    let mut bad_vnc = good.clone();
    bad_vnc.spec.vnc = Some(Vnc { listen: "192.0.2.1".into(), port: VncPort::Fixed(5999), password: None });
    cases.push((bad_vnc, "Cannot assign requested address"));
    let mut bad_file = good.clone();
    bad_file.mode = crate::hypervisor::LaunchMode::Restore(fleet.path("absent.save"));
    cases.push((bad_file, "absent.save"));
    let mut no_program = fleet.driver("a").site.config.clone();
    no_program.binary = fleet.path("no-qemu");
    for (launch, part) in cases {
        let error = qemu.start(launch).await.expect_err(part);
        assert!(error.message.contains(part), "{part:?} in {error}");
        assert!(qemu.list().await.expect("list").is_empty());
        assert!(!fleet.run_dir("a").file("").exists(), "{part}: a folder is left");
    }
    let error = super::Qemu::new(no_program).start(good.clone()).await.expect_err("no program");
    assert!(error.message.contains("no-qemu") && error.message.contains("No such file"), "{error}");
    if !qemu.probe().await.can_run(Accel::Kvm) {
        let mut kvm = good.clone();
        kvm.spec.accel = AccelChoice::Kvm;
        let error = qemu.start(kvm).await.expect_err("KVM");
        assert!(error.message.contains("KVM does not work here"), "{error}");
    }
    // A file that is no saved memory makes QEMU exit with a message.
    let mut nonsense = good.clone();
    std::fs::write(fleet.path("nonsense"), b"not a saved guest").expect("write");
    nonsense.mode = crate::hypervisor::LaunchMode::Restore(fleet.path("nonsense"));
    let error = qemu.start(nonsense).await.expect_err("nonsense");
    assert!(error.message.contains("migration"), "{error}");
    assert_eq!(qemu.start(good).await.expect("start").run, Run::Running);
    fleet.end(&qemu).await;
}

/// Displays choose free ports by themselves and ask for the password. Two guests get different ports.
#[tokio::test(flavor = "multi_thread")]
async fn displays_find_a_port_and_ask_for_the_password() {
    let (one, two) = (Fleet::new(), Fleet::new());
    let mut shown = Vec::new();
    for fleet in [&one, &two] {
        let qemu = fleet.driver("a");
        let mut launch = fleet.launch(&fleet.disk("a"), false);
        // A display only needs the firmware, not an operating system.
        (launch.spec.boot, launch.kernel, launch.initrd) = (Boot::Disk, None, None);
        launch.spec.vnc =
            Some(Vnc { listen: String::new(), port: VncPort::Auto, password: Some(Secret::new("hunter2")) });
        let guest = qemu.start(launch).await.expect("start");
        shown.push((qemu, guest.vnc.expect("a display")));
    }
    assert_ne!(shown[0].1, shown[1].1);
    for (_, address) in &shown {
        let mut display = TcpStream::connect(address).await.expect("connect");
        let mut version = [0; 12];
        display.read_exact(&mut version).await.expect("version");
        assert_eq!(&version, b"RFB 003.008\n");
        display.write_all(&version).await.expect("version");
        let mut kinds = [0; 2];
        display.read_exact(&mut kinds).await.expect("security");
        assert_eq!(kinds, [1, 2], "one way in: VNC's challenge");
    }
    one.end(&shown[0].0).await;
    two.end(&shown[1].0).await;
}

/// The probe reports what was tried: TCG runs firmware, and KVM only counts after a 64-bit vCPU has run.
#[tokio::test(flavor = "multi_thread")]
async fn probe_tells_what_was_seen() {
    let fleet = Fleet::new();
    let found = fleet.driver("a").probe().await;
    let evidence = |accel| {
        let probe = found.accels.iter().find(|probe| probe.accel == accel).expect("probed");
        (probe.usable, probe.evidence.clone())
    };
    let (usable, words) = evidence(Accel::Tcg);
    assert!(usable && words.contains("SeaBIOS"), "{words}");
    let (usable, words) = evidence(Accel::Kvm);
    assert_eq!(usable, words.contains("returned from it") && words.contains("SeaBIOS"), "{words}");
    assert!(found.version.contains('.') && found.machines.contains("q35") && found.machines.contains("pc"));
    assert!(found.cpu_models.contains("Nehalem"), "{:?}", found.cpu_models);
    let powers = [DriverPower::Migrate, DriverPower::MigrateStorage, DriverPower::Save, DriverPower::Vnc];
    assert!(powers.iter().all(|power| found.powers.contains(power)), "{:?}", found.powers);

    let mut absent = fleet.driver("a").site.config.clone();
    absent.binary = "/nonexistent/qemu".into();
    let found = super::Qemu::new(absent).probe().await;
    assert!(found.accels.iter().all(|probe| !probe.usable), "{found:?}");
}

mod long {
    use super::*;

    /// Reset, power button, and a power-off that restarts the machine: the process only ends when the guest is to end.
    #[tokio::test(flavor = "multi_thread")]
    async fn reset_reboot_and_shutdown() {
        let fleet = Fleet::new();
        let qemu = fleet.ticking("a").await;
        let pid = fleet.guest(&qemu).await.pid;
        qemu.reset(fleet.vm).await.expect("reset");
        fleet.wait_serial("a", "boot 2 ").await;
        qemu.reboot_on_shutdown(fleet.vm, true).await.expect("reboot flag");
        fleet.say(&qemu, "poweroff").await;
        fleet.wait_serial("a", "boot 3 ").await;
        assert_eq!(fleet.guest(&qemu).await.pid, pid, "restarted in place");
        // The power button works once the guest has loaded more drivers.
        fleet.wait_serial_after("a", "boot 3 ", "ready button").await;
        qemu.shutdown(fleet.vm).await.expect("shutdown");
        let ended = fleet.until_ended(&qemu).await;
        assert!(matches!(ended.run, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");
        assert!(!is_alive(pid.expect("pid")));
        fleet.assert_on_disk(&["a"], &fleet.path("a.raw"));
        fleet.end(&qemu).await;
    }

    /// A process that dies is noticed, and its last messages are kept. A kernel panic counts as a death too.
    #[tokio::test(flavor = "multi_thread")]
    async fn death_is_noticed() {
        let fleet = Fleet::new();
        let qemu = fleet.driver("a");
        let mut launch = fleet.launch(&fleet.disk("a"), false);
        let guest = qemu.start(launch.clone()).await.expect("start");
        kill(guest.pid.expect("pid"));
        let ended = fleet.until_ended(&qemu).await;
        let Run::Ended(EndCause::Died, words) = &ended.run else { panic!("{ended:?}") };
        assert!(words.contains("killed by signal 9"), "{words}");
        assert!(ended.ever_ran);

        launch.incarnation = Incarnation(2);
        qemu.start(launch).await.expect("start");
        fleet.wait_serial("a", "ready button").await;
        fleet.say(&qemu, "crash").await;
        let ended = fleet.until_ended(&qemu).await;
        let Run::Ended(EndCause::Died, words) = &ended.run else { panic!("{ended:?}") };
        assert!(words.contains("panicked"), "{words}");
        fleet.end(&qemu).await;
    }
}
