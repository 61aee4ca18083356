//! Runs the conformance suite on simulated hosts, and tests what only this driver promises.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::DriverPower;
use dunlin_model::migration::{MigrationLimits, WhenStuck};
use dunlin_model::observed::{EndCause, SendProgress};
use dunlin_model::vm::{Disk, DiskBus, DiskFormat, DiskSource, SimSpec, VmSpec};
use dunlin_model::{Incarnation, MigrationId, Secret, VmId};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::broadcast;

use super::{Injection, SimConfig, SimDriver};
use crate::conformance::{self, Fixture, Outcome};
use crate::error::DriverErrorKind;
use crate::hypervisor::{
    Credentials, DriverResult, Hypervisor, Launch, LaunchDisk, LaunchMode, Notice, Run, Send,
};

pub(super) fn launch(vm: VmId, incarnation: Incarnation, sim: SimSpec) -> Launch {
    let mut spec = VmSpec::new(64);
    spec.sim = Some(sim);
    let name = format!("vm-{}", &vm.to_string()[24..]).parse().unwrap();
    let mode = LaunchMode::Boot;
    let (disks, nics) = (Vec::new(), Vec::new());
    Launch {
        vm,
        name,
        incarnation,
        spec,
        disks,
        cdroms: Vec::new(),
        floppy: None,
        kernel: None,
        initrd: None,
        nics,
        layout: None,
        origins: Default::default(),
        cpu_features: String::new(),
        level: dunlin_model::Level::OLDEST,
        devices: Vec::new(),
        generation_id: None,
        pinning: Vec::new(),
        mode,
        paused: false,
    }
}

struct SimFixture {
    folder: tempfile::TempDir,
    lacking: Vec<DriverPower>,
    open: Mutex<[Weak<SimDriver>; 2]>,
}

impl SimFixture {
    fn new(lacking: Vec<DriverPower>) -> Self {
        Self { folder: tempfile::tempdir().unwrap(), lacking, open: Mutex::default() }
    }

    fn driver(&self, host: usize) -> Arc<SimDriver> {
        self.open.lock().unwrap()[host].upgrade().unwrap()
    }
}

#[async_trait]
impl Fixture for SimFixture {
    async fn open(&self, host: usize) -> DriverResult<Arc<dyn Hypervisor>> {
        let mut config = SimConfig::new(self.folder.path().join(host.to_string()));
        config.powers.retain(|power| !self.lacking.contains(power));
        let driver = Arc::new(SimDriver::open(config).await?);
        self.open.lock().unwrap()[host] = Arc::downgrade(&driver);
        Ok(driver)
    }

    fn launch(&self, _host: usize, vm: VmId, incarnation: Incarnation) -> Launch {
        let mut launch = launch(vm, incarnation, SimSpec { dirty_mib_s: 10, ..SimSpec::default() });
        launch.spec.disks = vec![Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(4))];
        launch.disks = vec![LaunchDisk {
            name: "vda".parse().unwrap(),
            path: "/nowhere".into(),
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
        }];
        launch
    }

    fn scratch(&self, _host: usize) -> PathBuf {
        self.folder.path().to_owned()
    }

    fn deadline(&self) -> Duration {
        Duration::from_secs(5)
    }

    fn credentials(&self, migration: MigrationId) -> Option<[Credentials; 2]> {
        let has = !self.lacking.contains(&DriverPower::MigrateTls);
        // Nothing is encrypted here, and the certificates are not read. Only the names matter.
        let one = |name: &str, peer: &str| Credentials {
            authorities: String::new(),
            certificate: String::new(),
            key: Secret::new(""),
            name: format!("{name}.{migration}"),
            peer: format!("{peer}.{migration}"),
        };
        has.then(|| [one("source", "destination"), one("destination", "source")])
    }

    async fn power_off(&self, host: usize, vm: VmId) {
        self.driver(host).inject(vm, Injection::PowerOff).unwrap();
    }

    async fn kill(&self, host: usize, vm: VmId) {
        self.driver(host).inject(vm, Injection::Die).unwrap();
    }
}

#[tokio::test]
async fn conforms() {
    // With all powers, the driver passes every check, and none is skipped.
    let report = conformance::suite(&SimFixture::new(Vec::new())).await.unwrap();
    println!("{report}");
    conformance::page::check("test", &report);
    assert!(report.lines.iter().all(|(_, _, outcome)| *outcome == Outcome::Passed));
}

#[tokio::test]
async fn conforms_without_powers() {
    // Without powers, the driver refuses their verbs as `Unsupported`, and can still start, list and destroy guests.
    use DriverPower::{
        Console, GrowDisk, HotPlug, Migrate, MigrateStorage, MigrateTls, Pause, Reset, Save, Shutdown,
        Snapshot,
    };
    let lacking = vec![
        Console,
        GrowDisk,
        HotPlug,
        Migrate,
        MigrateStorage,
        MigrateTls,
        Pause,
        Reset,
        Save,
        Shutdown,
        Snapshot,
    ];
    let report = conformance::suite(&SimFixture::new(lacking)).await.unwrap();
    println!("{report}");
    assert_eq!(report.failures().count(), 0);
    assert!(report.lines.iter().any(|(_, _, outcome)| matches!(outcome, Outcome::Lacks(_))));
}

fn numbered(number: usize) -> VmId {
    format!("00000000-0000-4000-8000-{number:012x}").parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn idle_guests_cost_no_task_and_live_by_the_clock() {
    // Two thousand guests on twenty hosts need no task. After an hour they have run for an hour, although their agents
    // were not running for half of it.
    let folder = tempfile::tempdir().unwrap();
    let config =
        |host: usize| SimConfig { mem_mib: 100 * 64, ..SimConfig::new(folder.path().join(host.to_string())) };
    let mut drivers = Vec::new();
    for host in 0..20 {
        let driver = SimDriver::open(config(host)).await.unwrap();
        for number in 0..100 {
            let started = driver.start(launch(numbered(number), Incarnation(1), SimSpec::default())).await;
            started.unwrap();
        }
        let full = driver.start(launch(numbered(100), Incarnation(1), SimSpec::default())).await;
        assert!(full.unwrap_err().message.contains("cannot allocate"));
        drivers.push(driver);
    }
    tokio::task::yield_now().await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    drivers.clear();
    tokio::time::advance(Duration::from_secs(3600)).await;
    for host in 0..20 {
        let samples = SimDriver::open(config(host)).await.unwrap().sample().await.unwrap();
        assert_eq!(samples.len(), 100);
        // Five percent of an hour, and of the time in which the other guests booted.
        assert!(samples.iter().all(|sample| (180_000..183_000).contains(&sample.cpu_ms)), "{samples:?}");
    }
}

/// The result of copying a guest with 1024 MiB at 100 MiB/s.
struct Copied {
    source: SimDriver,
    notices: broadcast::Receiver<Notice>,
    /// The progress when the guest was stopped, or why the copy was given up.
    end: Result<SendProgress, String>,
    took_s: u64,
    _destination: SimDriver,
    _folder: tempfile::TempDir,
}

/// Copies a guest that writes at this speed, until it is stopped or the copy is given up.
async fn copied(dirty_mib_s: u64, when_stuck: WhenStuck) -> Copied {
    let folder = tempfile::tempdir().unwrap();
    let open = async |host| SimDriver::open(SimConfig::new(folder.path().join(host))).await.unwrap();
    let (source, destination) = (open("a").await, open("b").await);
    let prepared = |incarnation, mode| {
        let sim = SimSpec { dirty_mib_s, ..SimSpec::default() };
        let mut launch = Launch { mode, ..launch(numbered(1), Incarnation(incarnation), sim) };
        launch.spec.mem_mib = 1024;
        launch
    };
    source.start(prepared(1, LaunchMode::Boot)).await.unwrap();
    let limits =
        MigrationLimits { bandwidth_mib_s: 100, timeout_s: Some(120), when_stuck, ..Default::default() };
    let mode = LaunchMode::Incoming { listen: String::new(), terms: limits.clone().into() };
    let endpoint = destination.start(prepared(2, mode)).await.unwrap().endpoint.unwrap();
    let began = tokio::time::Instant::now();
    let mut notices = source.notices();
    source.migrate_out(numbered(1), endpoint, limits.into()).await.unwrap();
    let end = loop {
        match notices.recv().await.unwrap().guest.send {
            Some(Send::AtSwitchover(progress)) => break Ok(progress),
            Some(Send::Cancelled(why)) => break Err(why),
            _ => {}
        }
    };
    let took_s = began.elapsed().as_secs();
    Copied { source, notices, end, took_s, _destination: destination, _folder: folder }
}

#[tokio::test(start_paused = true)]
async fn a_copy_takes_the_time_its_bytes_would() {
    let copied = copied(50, WhenStuck::GiveUp).await;
    let Copied { source, mut notices, end, took_s, _destination, _folder } = copied;
    // Rounds of 10.24, 5.12, 2.56, 1.28, 0.64 and 0.32 s. Then 16 MiB are left, which take 160 ms and fit into the downtime.
    assert!((20..=21).contains(&took_s), "{took_s}");
    assert_eq!(end.unwrap().remaining_bytes >> 20, 16);
    source.migrate_switch(numbered(1)).await.unwrap();
    let figures = async {
        loop {
            if let Some(Send::Sent(figures)) = notices.recv().await.unwrap().guest.send {
                break figures;
            }
        }
    };
    let figures = tokio::time::timeout(Duration::from_secs(60), figures).await.unwrap();
    assert!((160..=165).contains(&figures.downtime_ms), "{figures:?}");
    assert_eq!(figures.transferred_bytes >> 20, 1024 + 512 + 256 + 128 + 64 + 32 + 16);
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_never_ends_is_given_up() {
    // After the first round, which takes 10.24 s.
    let copied = copied(200, WhenStuck::GiveUp).await;
    let why = copied.end.unwrap_err();
    assert!(why.contains("writes 200 MiB/s, and 100 MiB/s are sent"), "{why}");
    assert!((10..=11).contains(&copied.took_s), "{}", copied.took_s);
}

#[tokio::test(start_paused = true)]
async fn a_guest_is_slowed_down_until_its_copy_ends() {
    // By 20, 40 and 60 percent after the first three rounds of 10.24 s. Then each round is a fifth shorter.
    let copied = copied(200, WhenStuck::Throttle).await;
    assert_eq!(copied.end.unwrap().throttle_percent, 60);
    assert!((60..=90).contains(&copied.took_s), "{}", copied.took_s);
}

#[tokio::test(start_paused = true)]
async fn the_rest_is_fetched_when_the_guest_is_there() {
    // After the first round, which takes 10.24 s.
    let copied = copied(200, WhenStuck::PostCopy).await;
    assert_eq!(copied.end.unwrap().remaining_bytes, 0);
    assert!((10..=11).contains(&copied.took_s), "{}", copied.took_s);
}

#[tokio::test]
async fn faults_are_the_same_each_time() {
    // With the same seed, the same verbs fail in the same order. Without a rate of faults, none fails.
    let story = async |fault_ppm, seed| {
        let folder = tempfile::tempdir().unwrap();
        let driver = SimDriver::open(SimConfig::new(folder.path())).await.unwrap();
        let vm = numbered(1);
        let sim = SimSpec { fault_ppm, seed, boot_ms: 0, ..SimSpec::default() };
        while driver.start(launch(vm, Incarnation(1), sim.clone())).await.is_err() {}
        let mut story = Vec::new();
        for _ in 0..50 {
            story.push(driver.pause(vm).await.is_ok());
            story.push(driver.resume(vm).await.is_ok());
        }
        story
    };
    let first = story(300_000, 7).await;
    let failed = first.iter().filter(|ok| !**ok).count();
    assert!((15..45).contains(&failed), "{failed} of 100 failed, 30 expected");
    assert_eq!(first, story(300_000, 7).await);
    assert_ne!(first, story(300_000, 8).await);
    assert!(story(0, 7).await.iter().all(|ok| *ok));
}

#[tokio::test]
async fn the_console_greets_echoes_and_commands() {
    // The console echoes lines and logs them. `poweroff` ends the guest, which tests with real processes use.
    let folder = tempfile::tempdir().unwrap();
    let driver = SimDriver::open(SimConfig::new(folder.path())).await.unwrap();
    let vm = numbered(1);
    driver.start(launch(vm, Incarnation(1), SimSpec::default())).await.unwrap();
    let (socket, log) = driver.console(vm).unwrap();
    assert_eq!(driver.console(vm).unwrap().0, socket);
    let mut lines = BufReader::new(UnixStream::connect(socket).await.unwrap());
    let mut said = async |line: &str| {
        lines.get_mut().write_all(format!("{line}\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        lines.read_line(&mut reply).await.unwrap();
        reply
    };
    assert!(said("hello").await.contains("simulated guest"));
    assert_eq!(said("status").await.trim(), "hello");
    let mut notices = driver.notices();
    let content = driver.memory(vm).unwrap().content;
    assert!(said("poweroff").await.contains(&format!("{content:016x}")));
    let ended = notices.recv().await.unwrap().guest.run;
    assert!(matches!(ended, Run::Ended(EndCause::GuestShutdown, _)), "{ended:?}");
    let kept = std::fs::read_to_string(log).unwrap();
    assert!(kept.contains("boot 1 of") && kept.contains("hello") && kept.contains("poweroff"), "{kept}");
}

#[tokio::test]
async fn a_folder_has_one_driver_and_records_it_can_read() {
    // A second driver cannot use the folder. An incomplete record is ignored. A record of another version makes the
    // driver fail, so that the guest is not lost.
    let folder = tempfile::tempdir().unwrap();
    let driver = SimDriver::open(SimConfig::new(folder.path())).await.unwrap();
    let second = SimDriver::open(SimConfig::new(folder.path())).await.unwrap_err();
    assert_eq!(second.kind, DriverErrorKind::Busy);
    let vm = numbered(1);
    driver.start(launch(vm, Incarnation(1), SimSpec::default())).await.unwrap();
    drop(driver);
    std::fs::write(folder.path().join(format!("{vm}.tmp")), "{\"version\":").unwrap();
    let driver = SimDriver::open(SimConfig::new(folder.path())).await.unwrap();
    assert_eq!(driver.list().await.unwrap()[0].run, Run::Running);
    drop(driver);
    let file = folder.path().join(format!("{vm}.guest"));
    let newer = std::fs::read_to_string(&file).unwrap().replace("\"version\":1", "\"version\":2");
    std::fs::write(&file, newer).unwrap();
    let refused = SimDriver::open(SimConfig::new(folder.path())).await.unwrap_err().to_string();
    assert!(refused.contains(&vm.to_string()) && refused.contains("version 2"), "{refused}");
}
