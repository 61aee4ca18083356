//! The driver for User Mode Linux, a kernel that runs as an ordinary program. It is controlled over its management console.
//!
//! The kernel of a guest leads a session of its own and goes on when the agent ends. Its command line is built in [`command`], the
//! management console is in [`mconsole`], and [`probe`] finds out whether it works on this CPU. The common code is in [`process_tree`].
//!
//! Saving, migration, displays and several vCPUs are not supported. The power button is Ctrl-Alt-Del. Most guests
//! restart then, and the driver ends them instead.
//!
//! SECURITY: the kernel has the rights of the agent, and root in the guest can put code into it. Run only guests
//! that you trust, as with any program that you run as root. The driver opens the files of a guest, hostfs is
//! confined to an empty folder, and the guest's command line cannot name files or devices of the host.
//!
//! [`process_tree`]: crate::process_tree

mod command;
#[cfg(test)]
mod live;
mod mconsole;
mod probe;

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use async_trait::async_trait;
use dunlin_model::capabilities::{DriverCapabilities, DriverName, DriverPower};
use rustix::fs::{CWD, FileType, Mode};
use tokio::sync::{OnceCell, mpsc};
use tokio::task::JoinSet;

use crate::Hypervisor;
use crate::hypervisor::Launch;
use crate::process::{Process, ProcessId, Stat};
use crate::process_tree::{Backend, ConsoleInput, Fault, GuestEvent, Live, Place, ProcessEnd, ProcessTree};
use crate::run_dir::words_of;

/// Named pipe for the input of the console.
const CONSOLE_IN: &str = "console.in";
/// Socket to which the guest's kernel sends its events.
const NOTIFY: &str = "notify.sock";
/// Messages of the kernel before it has a console.
const LOG: &str = "uml.log";

/// Paths that the driver uses on this host.
#[derive(Clone, Debug)]
pub struct UmlConfig {
    /// Folder for the driver's own files. The folders of guests are in `guests` below it.
    pub dir: PathBuf,
    /// The kernel for guests whose spec names none. Without a slash it is searched in PATH.
    pub kernel: PathBuf,
}

impl UmlConfig {
    /// The kernel of Debian's package, with the driver's files in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), kernel: "linux.uml".into() }
    }
}

/// The driver for User Mode Linux.
#[must_use]
pub fn driver(config: UmlConfig) -> impl Hypervisor {
    process_tree(config)
}

fn process_tree(config: UmlConfig) -> ProcessTree<Uml> {
    ProcessTree::new(Uml { config, trial: OnceCell::new() })
}

#[derive(Debug)]
struct Uml {
    config: UmlConfig,
    /// The result of running a process in a guest. It cannot change while the host runs.
    trial: OnceCell<probe::Trial>,
}

#[async_trait]
impl Backend for Uml {
    const NAME: DriverName = DriverName::Uml;
    const POWERS: &'static [DriverPower] =
        &[DriverPower::Pause, DriverPower::Shutdown, DriverPower::Reset, DriverPower::Console];
    const STALE: &'static [&'static str] = &[CONSOLE_IN, NOTIFY, LOG];
    const LOGS: &'static [&'static str] = &[LOG];

    fn dir(&self) -> &Path {
        &self.config.dir
    }

    async fn probe(&self) -> DriverCapabilities {
        probe::probe(self).await
    }

    async fn plan(&self, launch: &Launch, place: &Place) -> Result<Vec<String>, Fault> {
        let trial = self.trial().await;
        if !trial.probe.usable {
            return Err(Fault::refused(trial.probe.evidence.clone()));
        }
        command::words(launch, &self.config.kernel, &place.token)
    }

    fn listen(&self, place: &Place, events: mpsc::Sender<GuestEvent>) -> Result<JoinSet<()>, Fault> {
        let said = place.dir.serial_log();
        let is_ending = move || {
            let messages = words_of(&said);
            has_halted(&messages) || is_restarting(&messages)
        };
        mconsole::listen(&place.socket(NOTIFY), is_ending, events)
    }

    fn fork(&self, place: &Place, words: &[String], lock: &File) -> Result<Process, Fault> {
        let at = |name: &str| place.dir.file(name);
        let failed = |verb: &'static str, path: PathBuf| move |e| Fault::file(verb, &path, &e);
        match rustix::fs::mknodat(CWD, at(CONSOLE_IN), FileType::Fifo, Mode::RUSR | Mode::WUSR, 0) {
            Err(rustix::io::Errno::EXIST) => {}
            made => made.map_err(|e| Fault::file("make", &at(CONSOLE_IN), &e.into()))?,
        }
        std::fs::create_dir_all(at(command::EMPTY)).map_err(failed("make", at(command::EMPTY)))?;
        let typed = File::options().read(true).write(true).open(at(CONSOLE_IN));
        let typed = typed.map_err(failed("open", at(CONSOLE_IN)))?;
        let said = File::options().create(true).append(true).open(place.dir.serial_log());
        let said = said.map_err(failed("open", place.dir.serial_log()))?;
        let log = File::create(at(LOG)).map_err(failed("create", at(LOG)))?;
        let ready = command::open(words, &place.anchor, &typed, &said)?;
        let mut kernel = Command::new(&ready.program);
        kernel.args(&ready.arguments);
        if self.trial.get().is_some_and(|trial| trial.needs_preload) {
            kernel.env("LD_PRELOAD", probe::preload(&self.config.dir)?);
        }
        let mut inherit =
            vec![place.anchor.as_raw_fd(), typed.as_raw_fd(), said.as_raw_fd(), lock.as_raw_fd()];
        inherit.extend(ready.files.iter().map(AsRawFd::as_raw_fd));
        let program = PathBuf::from(&ready.program);
        let process = Process::spawn(kernel, log, inherit).map_err(failed("start", program));
        drop::<Vec<OwnedFd>>(ready.files);
        process
    }

    async fn pause(&self, live: &Live) -> Result<(), Fault> {
        mconsole::run(&live.place, "stop").await.map(drop)
    }

    async fn resume(&self, live: &Live) -> Result<(), Fault> {
        match mconsole::run(&live.place, "go").await {
            // Another caller has resumed it.
            Err(fault) if fault.message.contains("Not stopped") => Ok(()),
            done => done.map(drop),
        }
    }

    async fn is_paused(&self, live: &Live, noted: bool) -> bool {
        mconsole::stands_still(live.process.id.pid).unwrap_or(noted)
    }

    async fn press(&self, live: &Live) -> Result<(), Fault> {
        mconsole::run(&live.place, "cad").await.map(drop)
    }

    fn kill(&self, live: &Live) {
        live.process.kill();
    }

    async fn clear(&self, place: &Place, process: Option<&ProcessId>) -> Result<(), Fault> {
        // If the kernel is killed, its own threads for I/O go on.
        for left in process.map(Process::of_session).unwrap_or_default() {
            left.kill();
            left.gone().await;
        }
        let own = place.dir.file(&place.token);
        match std::fs::remove_dir_all(&own) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Fault::file("remove", &own, &e)),
            _ => Ok(()),
        }
    }

    /// A kernel that ends normally removes its own folder, and its exit code is 0, if that is known.
    fn process_end(&self, place: &Place, end: &str) -> ProcessEnd {
        let is_seen = end.starts_with("exit code") || end.starts_with("killed");
        let orderly = if is_seen { end == "exit code 0" } else { !place.dir.file(&place.token).exists() };
        if orderly || has_halted(&words_of(&place.dir.serial_log())) {
            return ProcessEnd::PowerOff;
        }
        match place.dir.words(LOG) {
            words if words.is_empty() => ProcessEnd::Died(format!("the guest's kernel is gone: {end}")),
            words => ProcessEnd::Died(format!("{words} ({end})")),
        }
    }

    fn may_start_again(&self, place: &Place) -> bool {
        is_restarting(&words_of(&place.dir.serial_log()))
    }

    /// All processes of the guest are processes of the host in the kernel's session. The memory of the guest belongs to the kernel.
    fn usage(&self, _place: &Place, pid: u32) -> Option<(u64, u64)> {
        let kernel = Stat::read(pid).ok()?;
        let (mut cpu_ticks, mut pages) = (kernel.children_ticks, kernel.rss_pages);
        for entry in std::fs::read_dir("/proc").ok()?.flatten() {
            let Some(other) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
                continue;
            };
            let Ok(stat) = Stat::read(other) else { continue };
            if stat.session == u64::from(pid) {
                cpu_ticks += stat.cpu_ticks;
                pages = pages.max(stat.rss_pages);
            }
        }
        Some(Stat { cpu_ticks, rss_pages: pages, ..kernel }.usage())
    }

    fn console(&self, place: &Place) -> ConsoleInput {
        ConsoleInput::Pipe(place.dir.file(CONSOLE_IN))
    }
}

/// Whether these are the last messages of a kernel that has halted. Some one in 200 is interrupted while it ends, and crashes
/// after these messages: its own stack trace reads beyond the end of the stack. The guest has powered off nevertheless.
fn has_halted(words: &str) -> bool {
    ["reboot: System halted", "reboot: Power down"].iter().any(|last| words.trim_end().ends_with(last))
}

/// Whether these are the last messages of a kernel that restarts. It ends first, and so can crash like one that has halted.
fn is_restarting(messages: &str) -> bool {
    messages.trim_end().ends_with("reboot: Restarting system")
}
