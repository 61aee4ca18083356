//! The interface between the common code and a hypervisor whose guests are trees of processes.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use dunlin_model::capabilities::{DriverCapabilities, DriverName, DriverPower};
use dunlin_model::causes::chain;
use tokio::sync::mpsc;

use crate::DriverError;
use crate::error::DriverErrorKind;
use crate::hypervisor::Launch;
use crate::process::{Process, ProcessId};
use crate::run_dir::{RecordError, RunDir};

/// The folder of a guest, and what is needed to use its sockets.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) dir: RunDir,
    pub(crate) anchor: Arc<File>,
    /// A word in the command lines of this incarnation's processes that no others have.
    pub(crate) token: String,
}

impl Place {
    /// A path to a socket in the folder that is short enough for a socket address.
    pub(crate) fn socket(&self, name: &str) -> PathBuf {
        self.dir.socket(name, &self.anchor)
    }
}

/// A guest with a process.
#[derive(Clone, Debug)]
pub(crate) struct Live {
    pub(crate) place: Place,
    pub(crate) process: Arc<Process>,
}

/// An event that a guest reports by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GuestEvent {
    /// Its machine has begun to run, for the first time or again within the same process.
    Up,
    /// Its kernel has panicked, with this message.
    Panicked(String),
}

/// How a process has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProcessEnd {
    /// The guest has powered off.
    PowerOff,
    /// It has died, with this message.
    Died(String),
}

/// How input reaches the console of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConsoleInput {
    /// Input is written to this named pipe, and output is read from the log of the serial console.
    Pipe(PathBuf),
    /// This program is run on a pseudo-terminal, and handles input and output.
    Program(VecDeque<String>),
}

/// Why something has failed.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: DriverErrorKind,
    pub(crate) message: String,
}

impl Fault {
    pub(crate) fn new(kind: DriverErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(DriverErrorKind::Refused, message)
    }

    pub(crate) fn of(self, driver: DriverName, verb: &'static str) -> DriverError {
        DriverError::new(driver, verb, self.kind, self.message)
    }

    /// A system call for a file has failed.
    pub(crate) fn file(verb: &str, path: &Path, source: &io::Error) -> Self {
        Self::new(DriverErrorKind::Transient, format!("cannot {verb} {}: {source}", path.display()))
    }
}

impl From<RecordError> for Fault {
    fn from(error: RecordError) -> Self {
        Self::new(DriverErrorKind::Transient, chain(&error))
    }
}

/// A hypervisor. Every method ends by a deadline of its own.
#[async_trait]
pub(crate) trait Backend: Send + Sync + std::fmt::Debug + 'static {
    /// The name of the driver.
    const NAME: DriverName;
    /// See [`Hypervisor::makes_ends`](crate::Hypervisor::makes_ends).
    const MAKES_ENDS: bool = false;
    /// Its powers beside start and destroy. `Save`, `Migrate` and `Vnc` are not supported here.
    const POWERS: &'static [DriverPower];
    /// Files in a guest's folder that are removed before a new process starts.
    const STALE: &'static [&'static str];
    /// Log files in a guest's folder that may grow. The first one has the last messages of the hypervisor.
    const LOGS: &'static [&'static str];

    /// The folder of the driver.
    fn dir(&self) -> &Path;

    /// See [`crate::Hypervisor::probe`].
    async fn probe(&self) -> DriverCapabilities;

    /// The command for this launch. It is recorded, and used whenever the guest is started again. May write to the guest's folder.
    async fn plan(&self, launch: &Launch, place: &Place) -> Result<Vec<String>, Fault>;

    /// Sends the events of a guest until the returned tasks are dropped. Called before there is a process.
    fn listen(
        &self,
        place: &Place,
        events: mpsc::Sender<GuestEvent>,
    ) -> Result<tokio::task::JoinSet<()>, Fault>;

    /// Runs a command from [`Self::plan`] in a session of its own. `lock` is held until the process has its command line.
    fn fork(&self, place: &Place, words: &[String], lock: &File) -> Result<Process, Fault>;

    /// Stops the vCPUs.
    async fn pause(&self, live: &Live) -> Result<(), Fault>;

    /// Lets the vCPUs run again.
    async fn resume(&self, live: &Live) -> Result<(), Fault>;

    /// Whether the guest of a process that was found is paused. `noted` is what the record says.
    async fn is_paused(&self, live: &Live, noted: bool) -> bool;

    /// Presses the power button.
    async fn press(&self, live: &Live) -> Result<(), Fault>;

    /// Kills the guest.
    fn kill(&self, live: &Live);

    /// Removes what a dead process has left of the guest: other processes, control groups, sockets. Afterwards nothing of it runs.
    async fn clear(&self, place: &Place, process: Option<&ProcessId>) -> Result<(), Fault>;

    /// How the process has ended. `end` is what the kernel reports. Called before [`Self::clear`].
    fn process_end(&self, place: &Place, end: &str) -> ProcessEnd;

    /// Has the last process failed to start or reboot its guest for a reason that may be gone at once?
    fn may_start_again(&self, _place: &Place) -> bool {
        false
    }

    /// CPU time used, ms, and memory in use, MiB.
    fn usage(&self, place: &Place, pid: u32) -> Option<(u64, u64)>;

    /// How input reaches the console.
    fn console(&self, place: &Place) -> ConsoleInput;
}
