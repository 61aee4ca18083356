//! The driver for system containers. It uses the tools of LXC.
//!
//! The process of a guest is `lxc-start -F`, LXC's monitor. It leads a session of its own and goes on when the agent ends;
//! when it dies, the container ends too. [`config`] writes its configuration file. The VM's only disk is the root file
//! system. The monitor mounts it in a mount namespace of its own, by a loop device that disappears with the container, so
//! nothing is mounted on the host. Control groups are in [`groups`], and the common code is in [`process_tree`].
//!
//! DECISION: the tools are used, not the library. liblxc forks from the process that calls it, has global state, and would be needed
//! for the agent to start at all. A tool is a process that can hang or die alone. Either way a start takes 50 ms and a verb 5 ms.
//!
//! Saving, migration and displays are not supported. The probe tries CRIU and reports the result, but the driver does not use it.
//!
//! SECURITY: root in the container is root on the host, except for the capabilities and devices that it lacks, since
//! there is no user namespace. The host's kernel reads the file system in the image. Run only containers that you trust.
//!
//! [`process_tree`]: crate::process_tree

mod config;
mod groups;
#[cfg(test)]
pub(crate) mod live;
mod probe;
mod tools;

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::{DriverCapabilities, DriverName, DriverPower};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::Hypervisor;
use crate::hypervisor::Launch;
use crate::process::{Process, ProcessId};
use crate::process_tree::{Backend, ConsoleInput, Fault, GuestEvent, Live, Place, ProcessEnd, ProcessTree};

/// A file to which hooks write a line for each start of the container.
const HOOK_LOG: &str = "told";
/// The log of liblxc.
const LOG: &str = "lxc.log";
/// The standard error of the tools.
const STDERR_LOG: &str = "lxc.words";
/// How often the file of the hooks is checked. A reboot takes longer.
const LISTEN_EVERY: Duration = Duration::from_millis(50);

/// Paths that the driver uses on this host.
#[derive(Clone, Debug)]
pub struct LxcConfig {
    /// Folder for the driver's own files. The folders of guests are in `guests` below it.
    pub dir: PathBuf,
}

impl LxcConfig {
    /// The tools in PATH, with the driver's files in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }
}

/// The driver for system containers.
#[must_use]
pub fn driver(config: LxcConfig) -> impl Hypervisor {
    process_tree(config)
}

fn process_tree(config: LxcConfig) -> ProcessTree<Lxc> {
    // liblxc identifies its containers by this path as text.
    let dir = std::path::absolute(&config.dir).unwrap_or(config.dir);
    ProcessTree::new(Lxc { config: LxcConfig { dir } })
}

/// Prefix of interfaces that are created for one guest. Any other interface that a NIC names belongs to the host.
const OWN_INTERFACES: &str = "dl";

#[derive(Debug)]
struct Lxc {
    config: LxcConfig,
}

#[async_trait]
impl Backend for Lxc {
    const NAME: DriverName = DriverName::Lxc;
    const MAKES_ENDS: bool = true;
    const POWERS: &'static [DriverPower] =
        &[DriverPower::Pause, DriverPower::Shutdown, DriverPower::Reset, DriverPower::Console];
    const STALE: &'static [&'static str] = &[HOOK_LOG, LOG, STDERR_LOG];
    const LOGS: &'static [&'static str] = &[STDERR_LOG, LOG];

    fn dir(&self) -> &Path {
        &self.config.dir
    }

    async fn probe(&self) -> DriverCapabilities {
        probe::probe(self).await
    }

    async fn plan(&self, launch: &Launch, place: &Place) -> Result<Vec<String>, Fault> {
        let text = config::text(launch, place, groups::Version::of_host())?;
        let folder = place.dir.file(&place.token);
        let written =
            std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(folder.join("config"), text));
        written.map_err(|e| Fault::file("write", &folder.join("config"), &e))?;
        Ok(tools::words("lxc-start", place, &["-F"]))
    }

    fn listen(&self, place: &Place, events: mpsc::Sender<GuestEvent>) -> Result<JoinSet<()>, Fault> {
        let path = place.dir.file(HOOK_LOG);
        let length = || std::fs::read_to_string(&path).map_or(0, |told| ups(&told));
        let mut known = length();
        let path = path.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            loop {
                let now = std::fs::read_to_string(&path).map_or(0, |told| ups(&told));
                for _ in known..now {
                    if events.send(GuestEvent::Up).await.is_err() {
                        return;
                    }
                }
                known = now;
                tokio::time::sleep(LISTEN_EVERY).await;
            }
        });
        Ok(tasks)
    }

    fn fork(&self, place: &Place, words: &[String], lock: &File) -> Result<Process, Fault> {
        let at = |name: &str| place.dir.file(name);
        let words = groups::enter(&place.token, words)?;
        let (program, arguments) =
            words.split_first().ok_or_else(|| Fault::refused("the guest's record names no program"))?;
        // The log of an earlier process of this incarnation must not be taken for that of the new one.
        let _ = std::fs::remove_file(at(LOG));
        let words = File::create(at(STDERR_LOG)).map_err(|e| Fault::file("create", &at(STDERR_LOG), &e))?;
        let mut start = Command::new(program);
        start.args(arguments);
        // liblxc closes descriptors that it inherits, so the lock is released once the process has its command line.
        Process::spawn(start, words, vec![lock.as_raw_fd()])
            .map_err(|e| Fault::file("start", Path::new(program), &e))
    }

    async fn pause(&self, live: &Live) -> Result<(), Fault> {
        tools::freeze(&live.place).await
    }

    async fn resume(&self, live: &Live) -> Result<(), Fault> {
        tools::run("lxc-unfreeze", &live.place, &[]).await.map(drop)
    }

    async fn is_paused(&self, live: &Live, noted: bool) -> bool {
        match tools::run("lxc-info", &live.place, &["-s", "-H"]).await {
            Ok(state) => state.trim() == "FROZEN",
            Err(_) => noted,
        }
    }

    async fn press(&self, live: &Live) -> Result<(), Fault> {
        tools::run("lxc-stop", &live.place, &["--nokill", "--nowait"]).await.map(drop)
    }

    fn kill(&self, live: &Live) {
        // The end of the monitor kills the first process of the container, and with it all others.
        live.process.kill();
    }

    async fn clear(&self, place: &Place, _process: Option<&ProcessId>) -> Result<(), Fault> {
        groups::clear(&place.token).await?;
        // If liblxc is killed, the kernel removes its interfaces some time later. The next start needs the same names.
        let config = std::fs::read_to_string(place.dir.file(&place.token).join("config")).unwrap_or_default();
        for interface in config::host_ends(&config).filter(|name| name.starts_with(OWN_INTERFACES)) {
            tools::remove_interface(interface).await?;
        }
        Ok(())
    }

    fn process_end(&self, place: &Place, end: &str) -> ProcessEnd {
        let log = std::fs::read(place.dir.file(LOG)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let last = log.lines().rfind(|line| line.contains("is halting") || line.contains("init exited"));
        if last.is_some_and(|line| line.contains("is halting")) {
            return ProcessEnd::PowerOff;
        }
        let words = place.dir.words(STDERR_LOG);
        let words = if words.is_empty() { last_error(&log) } else { words };
        match words {
            words if words.is_empty() => ProcessEnd::Died(format!("the container is gone: {end}")),
            words => ProcessEnd::Died(format!("{words} ({end})")),
        }
    }

    /// liblxc finds a free loop device and then takes it, and gives up if another process has taken it in between.
    fn may_start_again(&self, place: &Place) -> bool {
        std::fs::read_to_string(place.dir.file(STDERR_LOG))
            .is_ok_and(|errors| errors.contains("Failed to setup rootfs"))
    }

    fn usage(&self, place: &Place, _pid: u32) -> Option<(u64, u64)> {
        groups::usage(&place.token)
    }

    fn console(&self, place: &Place) -> ConsoleInput {
        ConsoleInput::Program(VecDeque::from(tools::words("lxc-console", place, &["-t", "0", "-e", "-1"])))
    }
}

/// How often the container was started.
fn ups(told: &str) -> usize {
    told.lines().filter(|line| *line == "up").count()
}

/// The message of the last error in liblxc's log.
fn last_error(log: &str) -> String {
    let line = log.lines().rfind(|line| line.contains(" ERROR ") || line.contains("init exited"));
    let said = line.and_then(|line| line.splitn(3, " - ").nth(2));
    said.unwrap_or_default().to_owned()
}
