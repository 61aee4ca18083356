//! Adopts a QEMU that was started by hand, and releases it again.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use dunlin_model::Incarnation;
use dunlin_model::observed::EndCause;
use dunlin_model::vm::DiskBus;
use tokio::io::AsyncReadExt as _;

use super::{Fleet, close, guest_files, is_alive};
use crate::error::DriverErrorKind;
use crate::hypervisor::{Foreign, Hypervisor, Run};
use crate::qemu::Qemu;

/// A QEMU that was started by hand. It is killed if the test fails.
pub(super) struct ByHand(Child);

impl Drop for ByHand {
    fn drop(&mut self) {
        // An error means that it has ended, as in a test that passes.
        let _ = self.0.kill();
    }
}

impl ByHand {
    /// Starts the test guest with other options than this driver uses. Its output goes to the file that the test reads.
    pub(super) fn start(fleet: &Fleet, disk: &Path) -> Self {
        let files = guest_files();
        let cmdline = std::fs::read_to_string(files.join("cmdline")).expect("cmdline");
        let log = fleet.serial("a");
        std::fs::create_dir_all(log.parent().expect("a folder")).expect("the folder of logs");
        let at = |name: &str| fleet.path(name).display().to_string();
        let child = Command::new("qemu-system-x86_64")
            .args(["-M", "q35", "-m", "128", "-accel", "tcg,tb-size=32", "-display", "none"])
            .args(["-name", "by-hand", "-uuid", &fleet.vm.to_string(), "-append", cmdline.trim()])
            .args(["-kernel", &files.join("vmlinux").display().to_string()])
            .args(["-initrd", &files.join("initrd.img").display().to_string()])
            .args([
                "-drive",
                &format!("file={},if=virtio,format=raw", disk.display()),
                "-device",
                "virtio-rng-pci",
            ])
            .args(["-qmp", &format!("unix:{},server=on,wait=off", at("hand.qmp"))])
            .args([
                "-chardev",
                &format!(
                    "socket,id=tty,path={},server=on,wait=off,logfile={}",
                    at("hand.tty"),
                    log.display()
                ),
            ])
            .args(["-serial", "chardev:tty"])
            .stdin(Stdio::null())
            .spawn();
        Self(child.expect("qemu-system-x86_64"))
    }
}

async fn seen(qemu: &Qemu, fleet: &Fleet) -> Option<Foreign> {
    qemu.foreign().await.expect("list").into_iter().find(|foreign| foreign.vm == fleet.vm)
}

async fn adopt(
    qemu: &Qemu,
    fleet: &Fleet,
    incarnation: u64,
) -> crate::hypervisor::DriverResult<crate::hypervisor::Guest> {
    Hypervisor::adopt(qemu, fleet.vm, Incarnation(incarnation)).await
}

/// An unmanaged process is listed with its spec, and not touched. Once adopted, it takes verbs, is found by the
/// next agent, and refuses what needs a process of ours; after its release it is as before. A power-off is told
/// apart from a crash. Started again it is a usual guest, which can be released too.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_of_somebody_else_is_taken_over() {
    let fleet = Fleet::new();
    let disk = fleet.disk("a");
    let hand = ByHand::start(&fleet, &disk);
    fleet.wait_tick("a", 0).await;
    let first = fleet.driver("a");
    let listed = seen(&first, &fleet).await.expect("listed");
    let spec = listed.spec.expect("a spec");
    assert_eq!((listed.name.as_str(), spec.mem_mib, spec.disks[0].bus), ("by-hand", 128, DiskBus::Virtio));
    assert_eq!(spec.disks[0].own_path(), disk.to_str());
    // The wrapper of tests/guest/other-qemu adds the folders of its firmware.
    let left_out: Vec<&String> = listed.left_out.iter().filter(|option| !option.starts_with("-L ")).collect();
    assert_eq!(left_out, ["-device virtio-rng-pci", "-nic user,model=e1000e"], "q35 has a card unasked");

    let mut theirs = tokio::net::UnixStream::connect(fleet.path("hand.qmp")).await.expect("their monitor");
    theirs.read_u8().await.expect("its greeting");
    let refused = adopt(&first, &fleet, 7).await.expect_err("somebody is connected");
    assert_eq!(refused.kind, DriverErrorKind::Refused, "{refused}");
    assert!(first.list().await.expect("list").is_empty() && seen(&first, &fleet).await.is_some());
    drop(theirs);

    let guest = adopt(&first, &fleet, 7).await.expect("adopted");
    assert_eq!((guest.pid, &guest.run), (Some(hand.0.id()), &Run::Running));
    assert_eq!(adopt(&first, &fleet, 7).await.expect("done already"), guest);
    adopt(&first, &fleet, 8).await.expect_err("it is managed");
    assert!(seen(&first, &fleet).await.is_none());
    first.pause(fleet.vm).await.expect("pause");
    first.save(fleet.vm, fleet.path("saved")).await.expect_err("it could not be restored");
    close(first).await;

    let second = fleet.driver("a");
    assert_eq!(fleet.guest(&second).await.run, Run::Paused);
    second.resume(fleet.vm).await.expect("resume");
    second.release(fleet.vm).await.expect("release");
    second.release(fleet.vm).await.expect("released already");
    assert!(second.list().await.expect("list").is_empty() && is_alive(hand.0.id()));
    fleet.assert_goes_on("a").await;

    adopt(&second, &fleet, 9).await.expect("adopted again");
    fleet.say(&second, "poweroff").await;
    let ended = fleet.until_ended(&second).await;
    assert!(matches!(ended.run, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");

    let again = crate::hypervisor::Launch { incarnation: Incarnation(10), ..fleet.launch(&disk, false) };
    let ours = second.start(again).await.expect("started by us");
    second.release(fleet.vm).await.expect("handed back");
    close(second).await;
    let third = fleet.driver("a");
    assert!(third.list().await.expect("list").is_empty());
    let spec = seen(&third, &fleet).await.expect("listed").spec.expect("a spec");
    assert_eq!(spec.disks[0].own_path(), disk.to_str(), "its command line has only a descriptor");
    assert_eq!(adopt(&third, &fleet, 11).await.expect("adopted").pid, ours.pid);
    fleet.end(&third).await;
}
