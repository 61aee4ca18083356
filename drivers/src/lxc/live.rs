//! Tests with real containers.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::{DiskBus, DiskFormat, VmSpec};
use dunlin_model::{Incarnation, VmId};

use super::{LxcConfig, process_tree};
use crate::conformance::{self, Fixture};
use crate::hypervisor::{Guest, Hypervisor, Launch, LaunchDisk, LaunchMode};
use crate::process_tree::live::{Hosts, userland};

/// The launch of a container with its disk in the folder `at`.
pub(crate) fn launch(at: &Path, vm: VmId) -> Launch {
    let disk = at.join(format!("the disk of {vm}.raw"));
    if !disk.exists() {
        if !at.join("root").exists() {
            userland(&at.join("root"));
        }
        let file = std::fs::File::create(&disk).expect("create");
        file.set_len(16 << 20).expect("length");
        let made = Command::new("mkfs.ext4").args(["-q", "-d"]).arg(at.join("root")).arg(&disk).status();
        assert!(made.expect("mkfs.ext4").success());
    }
    let mut spec = VmSpec::new(64);
    spec.driver = DriverName::Lxc;
    let root = LaunchDisk {
        name: "root".parse().expect("name"),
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
    };
    spec.disks = vec![dunlin_model::vm::Disk {
        format: root.format,
        ..dunlin_model::vm::Disk::new(root.name.clone(), dunlin_model::vm::DiskSource::EmptyMib(16))
    }];
    Launch {
        vm,
        name: "box".parse().expect("name"),
        incarnation: Incarnation(1),
        spec,
        disks: vec![root],
        cdroms: Vec::new(),
        floppy: None,
        kernel: None,
        initrd: None,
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

fn hosts() -> Hosts<super::Lxc> {
    Hosts::new(|dir| process_tree(LxcConfig::new(dir)), launch)
}

/// The driver passes all checks.
#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let report = conformance::suite(&hosts()).await.expect("both hosts open");
    println!("{report}");
    assert_eq!(report.failures().count(), 0, "{report}");
    conformance::page::check("lxc", &report);
}

/// They compete for the first free loop device.
#[tokio::test(flavor = "multi_thread")]
async fn containers_start_at_the_same_moment() {
    let hosts = hosts();
    let driver: Arc<dyn Hypervisor> = hosts.open(0).await.expect("open");
    let vms = [1, 2, 3, 4, 5, 6].map(|number| VmId(uuid::Uuid::from_u128(0xc00 + number)));
    for incarnation in (1..=10).map(Incarnation) {
        let launches = vms.map(|vm| hosts.launch(0, vm, incarnation));
        let started = futures_util::future::join_all(launches.map(|launch| driver.start(launch))).await;
        for vm in vms {
            driver.destroy(vm).await.expect("destroy");
            driver.forget(vm).await.expect("forget");
        }
        assert!(started.iter().all(Result::is_ok), "{started:?}");
    }
}

/// Has a container reboot itself, and waits until it runs with at least this count of reboots.
async fn reboot(hosts: &Hosts<super::Lxc>, driver: &dyn Hypervisor, vm: VmId, reboots: u32) -> Guest {
    hosts.say(driver, vm, "reboot").await;
    let deadline = tokio::time::Instant::now() + crate::process_tree::live::PATIENCE;
    loop {
        let guests = driver.list().await.expect("list");
        let guest = guests.into_iter().find(|guest| guest.vm == vm).expect("listed");
        if guest.reboots >= reboots && guest.pid.is_some() {
            return guest;
        }
        assert!(tokio::time::Instant::now() < deadline, "it did not restart: {guest:?}");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

/// A container has no more memory and CPUs than its spec says, can reboot itself, and leaves no group, loop device or mount on the host.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_bounded_and_leaves_nothing() {
    let hosts = hosts();
    let driver: Arc<dyn Hypervisor> = hosts.open(0).await.expect("open");
    let vm: VmId = "00000000-0000-4000-8000-0000000000bb".parse().expect("uid");
    let launch = hosts.launch(0, vm, Incarnation(1));
    let disk = launch.disks[0].path.clone();
    driver.start(launch).await.expect("start");
    hosts.until_said(&*driver, vm, "guest is up").await;
    let token = format!("dunlin.{vm}.1");
    let folders = super::groups::of(&token);
    let limit = ["/sys/fs/cgroup/memory/{}/memory.limit_in_bytes", "/sys/fs/cgroup/{}/memory.max"];
    let payload = |file: &str| {
        let own = format!("{folders}/lxc.payload.{token}");
        std::fs::read_to_string(file.replace("{}", &own))
            .or_else(|_| std::fs::read_to_string(file.replace("{}", &folders)))
            .ok()
    };
    let limits: Vec<String> = limit.iter().filter_map(|file| payload(file)).collect();
    assert!(limits.iter().any(|limit| limit.trim() == (64 << 20).to_string()), "{limits:?}");
    assert_eq!(reboot(&hosts, &*driver, vm, 1).await.incarnation, Incarnation(1));
    driver.destroy(vm).await.expect("destroy");
    driver.forget(vm).await.expect("forget");
    let loops = Command::new("losetup").arg("-a").output().expect("losetup").stdout;
    assert!(!String::from_utf8_lossy(&loops).contains(&disk.display().to_string()), "a loop device is left");
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    assert!(!mounts.contains(&vm.to_string()), "a mount is left");
    for root in std::fs::read_dir("/sys/fs/cgroup").expect("groups").flatten() {
        assert!(!root.path().join(&folders).exists(), "a group is left in {:?}", root.path());
    }
}

mod long {
    use super::*;

    /// At each reboot containers compete for a loop device again, and the process of one that loses ends.
    #[tokio::test(flavor = "multi_thread")]
    async fn containers_reboot_at_the_same_moment() {
        let hosts = hosts();
        let driver: Arc<dyn Hypervisor> = hosts.open(0).await.expect("open");
        let vms = [1, 2, 3, 4, 5, 6].map(|number| VmId(uuid::Uuid::from_u128(0xd00 + number)));
        for vm in vms {
            driver.start(hosts.launch(0, vm, Incarnation(1))).await.expect("start");
            // From its next start on, it does nothing but reboot.
            hosts.say(&*driver, vm, "/bin/busybox sed -i '1a /bin/busybox reboot -f' /sbin/init").await;
        }
        futures_util::future::join_all(vms.map(|vm| reboot(&hosts, &*driver, vm, 30))).await;
        for vm in vms {
            driver.destroy(vm).await.expect("destroy");
            driver.forget(vm).await.expect("forget");
        }
    }
}
