//! Tests the libvirt driver on a real Xen. It is only built for, and runs in, the emulated host that tests/nested/xen makes.
//!
//! The guests are paravirtual and consist of a kernel and an initial file system. The second host is simulated:
//! guests of Xen are not migrated here.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_drivers::conformance::{self, Fixture, page};
use dunlin_drivers::hypervisor::{DriverResult, Hypervisor, Launch, LaunchDisk, LaunchMode};
use dunlin_drivers::libvirt::{Libvirt, LibvirtConfig};
use dunlin_drivers::simulated::{SimConfig, SimDriver};
use dunlin_model::capabilities::{DriverName, DriverPower};
use dunlin_model::vm::{Boot, DiskBus, DiskFormat, FileRef, VmSpec};
use dunlin_model::{Incarnation, VmId};
use tokio::sync::Mutex;

/// The folder of that host with the guest's kernel and initial file system.
const GUEST: &str = "/guest";
/// That host's copy of docs/conformance.md, into which the results are written.
const PAGE: &str = "/conformance.md";
/// In this host, which is emulated itself, a guest boots in ten seconds.
const PATIENCE: Duration = Duration::from_secs(120);

/// The conformance checks that fail: libvirt's driver for Xen cannot turn a power-off into a restart.
const BEYOND_XEN: [&str; 1] = ["reboot_on_shutdown"];

struct Xen {
    dir: tempfile::TempDir,
    /// The drivers that are open, by host. Their consoles are used to talk to guests.
    open: Mutex<[Option<std::sync::Weak<dyn Hypervisor>>; 2]>,
}

impl Xen {
    fn host(&self, host: usize) -> PathBuf {
        self.dir.path().join(format!("host{host}"))
    }

    async fn driver(&self, host: usize) -> Arc<dyn Hypervisor> {
        let open = self.open.lock().await;
        open[host].as_ref().and_then(std::sync::Weak::upgrade).expect("the host is open")
    }

    async fn say(&self, host: usize, vm: VmId, line: &str) {
        let driver = self.driver(host).await;
        conformance::say(&*driver, vm, line, PATIENCE).await.expect("the guest hears its console");
    }
}

#[async_trait]
impl Fixture for Xen {
    async fn open(&self, host: usize) -> DriverResult<Arc<dyn Hypervisor>> {
        let driver: Arc<dyn Hypervisor> = if host == 0 {
            let config = LibvirtConfig::new(self.host(0), "xen+unix:///system").expect("a URI");
            Arc::new(Libvirt::open(config)?)
        } else {
            let mut config = SimConfig::new(self.host(1));
            config.powers.remove(&DriverPower::Migrate);
            Arc::new(SimDriver::open(config).await?)
        };
        self.open.lock().await[host] = Some(Arc::downgrade(&driver));
        Ok(driver)
    }

    fn launch(&self, host: usize, vm: VmId, incarnation: Incarnation) -> Launch {
        let file = |name: &str| Path::new(GUEST).join(name);
        let disk = self.dir.path().join(format!("{host}-{vm}.raw"));
        std::fs::File::options()
            .create(true)
            .append(true)
            .open(&disk)
            .and_then(|file| file.set_len(4 << 20))
            .expect("a disk");
        let mut spec = VmSpec::new(192);
        spec.driver = DriverName::Libvirt;
        let cmdline = "console=hvc0 quiet mitigations=off panic=-1".to_owned();
        spec.boot = Boot::Kernel { kernel: FileRef::Path("/".into()), initrd: None, cmdline };
        let disk = LaunchDisk {
            name: "vda".parse().expect("name"),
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
        Launch {
            vm,
            name: "para".parse().expect("name"),
            incarnation,
            spec,
            disks: vec![disk],
            cdroms: Vec::new(),
            floppy: None,
            kernel: Some(file("vmlinuz")),
            initrd: Some(file("initrd.img")),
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

    fn scratch(&self, _host: usize) -> PathBuf {
        self.dir.path().to_owned()
    }

    fn deadline(&self) -> Duration {
        PATIENCE
    }

    /// The first process of the guest is a shell, which does not react to Xen's signals.
    fn hears_power_button(&self) -> bool {
        false
    }

    fn keeps_process(&self) -> bool {
        false
    }

    /// The guest has booted once its shell reads the console.
    async fn until_up(&self, host: usize, vm: VmId) {
        self.say(host, vm, "true").await;
    }

    async fn power_off(&self, host: usize, vm: VmId) {
        self.say(host, vm, "poweroff").await;
    }

    async fn kill(&self, _host: usize, _vm: VmId) {
        // A Xen guest has no process. This ends it without telling libvirt.
        let ended = Command::new("xl").args(["destroy", "para"]).status();
        assert!(ended.expect("xl runs").success());
    }
}

/// The driver passes all checks on Xen but the known ones.
#[tokio::test(flavor = "multi_thread")]
async fn xen_conforms() {
    let fixture = Xen { dir: tempfile::tempdir().expect("dir"), open: Mutex::default() };
    let report = conformance::suite(&fixture).await.expect("both hosts open");
    println!("{report}");
    page::note(Path::new(PAGE), "libvirt xen", &report).expect("the page is there");
    let failures: Vec<&str> = report.failures().map(|(verbs, ..)| *verbs).collect();
    assert_eq!(failures, BEYOND_XEN, "{report}");
}
