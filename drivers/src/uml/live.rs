//! Tests with real guests of User Mode Linux.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::observed::EndCause;
use dunlin_model::vm::{Boot, DiskBus, DiskFormat, FileRef, VmSpec};
use dunlin_model::{Incarnation, VmId};
use tokio::time::timeout;

use super::{UmlConfig, process_tree};
use crate::conformance::{self, Fixture};
use crate::hypervisor::{Guest, Hypervisor, Launch, LaunchDisk, LaunchMode, Run};
use crate::process_tree::live::{Hosts, PATIENCE, userland};

fn launch(at: &Path, vm: VmId) -> Launch {
    let initrd = at.join("initrd");
    if !initrd.exists() {
        userland(&at.join("root"));
        let pack = "find . | cpio --quiet -o -H newc -R 0:0 >../initrd.new && mv ../initrd.new ../initrd";
        let packed =
            std::process::Command::new("sh").args(["-c", pack]).current_dir(at.join("root")).status();
        assert!(packed.expect("cpio").success());
    }
    let disk = at.join(format!("a disk, of {vm}: raw"));
    let file = std::fs::File::options().create(true).append(true).open(&disk).expect("create");
    file.set_len(1 << 20).expect("length");
    let mut spec = VmSpec::new(64);
    spec.driver = dunlin_model::capabilities::DriverName::Uml;
    let kernel = FileRef::Path("/usr/bin/linux.uml".to_owned());
    spec.boot = Boot::Kernel { kernel, initrd: None, cmdline: "quiet".to_owned() };
    Launch {
        vm,
        name: "uml".parse().expect("name"),
        incarnation: Incarnation(1),
        spec,
        disks: vec![LaunchDisk {
            name: "ubda".parse().expect("name"),
            path: disk,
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
        }],
        cdroms: Vec::new(),
        floppy: None,
        kernel: None,
        initrd: Some(initrd),
        nics: Vec::new(),
        layout: None,
        origins: Default::default(),
        cpu_features: String::new(),
        level: dunlin_model::Level::OLDEST,
        devices: Vec::new(),
        generation_id: None,
        pinning: Vec::new(),
        mode: LaunchMode::Boot,
        paused: false,
    }
}

fn hosts() -> Hosts<super::Uml> {
    Hosts::new(|dir| process_tree(UmlConfig::new(dir)), launch)
}

/// The driver passes all checks.
#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let report = conformance::suite(&hosts()).await.expect("both hosts open");
    println!("{report}");
    assert_eq!(report.failures().count(), 0, "{report}");
    conformance::page::check("uml", &report);
}

/// What a guest writes is on its disk and in its log. If it writes a copy-on-write header to its disk, its next
/// start is refused, so it cannot get a file of the host.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_writes_to_its_disk_and_to_nothing_else() {
    let hosts = hosts();
    let driver: Arc<dyn Hypervisor> = hosts.open(0).await.expect("open");
    let vm: VmId = "00000000-0000-4000-8000-0000000000aa".parse().expect("uid");
    let launch = hosts.launch(0, vm, Incarnation(1));
    let disk = launch.disks[0].path.clone();
    driver.start(launch).await.expect("start");
    hosts.until_said(&*driver, vm, "guest is up").await;
    // The beginning of such a header with the name of a file, by the kernel's arch/um/drivers/cow_user.c.
    let header = "OOOM\\0\\0\\0\\3/etc/hostname";
    hosts
        .say(&*driver, vm, &format!("printf '{header}' >/dev/ubda; /bin/busybox sync; echo wr''itten"))
        .await;
    hosts.until_said(&*driver, vm, "written").await;
    let bytes = std::fs::read(&disk).expect("read");
    assert_eq!(&bytes[..21], b"OOOM\0\0\0\x03/etc/hostname");
    driver.destroy(vm).await.expect("destroy");
    let again = driver.start(hosts.launch(0, vm, Incarnation(2))).await.expect_err("refused");
    assert!(again.message.contains("looks like a copy-on-write file"), "{again}");
    driver.forget(vm).await.expect("forget");
}

/// One of the last things that the kernel does is to stop its timer, on the stack of its `main`. An interrupt at
/// that moment makes it crash.
const INTERRUPT_AT_THE_END: &str = r"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <time.h>
int timer_settime(timer_t timer, int flags, const struct itimerspec *to, struct itimerspec *was)
{
    int (*real)(timer_t, int, const struct itimerspec *, struct itimerspec *) = dlsym(RTLD_NEXT, __func__);
    if ((unsigned long)&real >> 40 == 0x7f)
        raise(SIGIO);
    return real(timer, flags, to, was);
}";

/// A kernel that gets such an interrupt.
fn interrupted_kernel(at: &Path) -> PathBuf {
    let (code, preload, kernel) = (at.join("end.c"), at.join("end.so"), at.join("kernel"));
    std::fs::write(&code, INTERRUPT_AT_THE_END).expect("write");
    let mut cc = std::process::Command::new("cc");
    assert!(cc.args(["-shared", "-fPIC", "-o"]).args([&preload, &code]).status().expect("cc").success());
    let script =
        format!("#!/bin/sh\nLD_PRELOAD=\"$LD_PRELOAD {}\" exec linux.uml \"$@\"\n", preload.display());
    std::fs::write(&kernel, script).expect("write");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&kernel, mode).expect("mode");
    kernel
}

/// Starts a guest with that kernel.
async fn interrupted_guest(hosts: &Hosts<super::Uml>) -> (Arc<dyn Hypervisor>, VmId) {
    let driver: Arc<dyn Hypervisor> = hosts.open(0).await.expect("open");
    let vm: VmId = "00000000-0000-4000-8000-0000000000ab".parse().expect("uid");
    let kernel = Some(interrupted_kernel(hosts.dir.path()));
    driver.start(Launch { kernel, ..hosts.launch(0, vm, Incarnation(1)) }).await.expect("start");
    hosts.until_said(&*driver, vm, "guest is up").await;
    (driver, vm)
}

/// The guest, once `action` has ended or restarted it.
async fn guest_after(driver: &dyn Hypervisor, action: impl Future<Output = ()>) -> Guest {
    let mut notices = driver.notices();
    action.await;
    loop {
        let notice = timeout(PATIENCE, notices.recv()).await.expect("a notice in time").expect("open");
        if matches!(notice.guest.run, Run::Ended(..)) || notice.guest.reboots > 0 {
            return notice.guest;
        }
    }
}

/// A kernel that crashes after it has halted is reported as powered off by its guest.
#[tokio::test(flavor = "multi_thread")]
async fn a_kernel_may_break_once_it_has_halted() {
    let hosts = hosts();
    let (driver, vm) = interrupted_guest(&hosts).await;
    let ended = guest_after(&*driver, hosts.say(&*driver, vm, "poweroff")).await.run;
    assert!(matches!(ended, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");
    driver.forget(vm).await.expect("forget");
}

/// The power button makes this guest restart, which counts as its shutdown.
#[tokio::test(flavor = "multi_thread")]
async fn a_kernel_may_break_after_the_power_button() {
    let hosts = hosts();
    let (driver, vm) = interrupted_guest(&hosts).await;
    let ended = guest_after(&*driver, async { driver.shutdown(vm).await.expect("shutdown") }).await.run;
    assert!(matches!(ended, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");
    driver.forget(vm).await.expect("forget");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kernel_that_breaks_while_it_restarts_gets_a_new_process() {
    let hosts = hosts();
    let (driver, vm) = interrupted_guest(&hosts).await;
    let guest = guest_after(&*driver, hosts.say(&*driver, vm, "reboot")).await;
    assert_eq!((guest.run, guest.reboots), (Run::Running, 1));
    driver.destroy(vm).await.expect("destroy");
    driver.forget(vm).await.expect("forget");
}
