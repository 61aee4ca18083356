//! The folder of a guest, in which a driver keeps its record of the guest, its lock and its sockets.
//!
//! ```text
//! <dir>/guests/<vm uid>/  guest.json    what cannot be found out by asking the hypervisor; written before it is acted upon
//!                         lock          held by the process of the guest as long as it lives
//!                         and sockets and logs of the driver
//! <dir>/logs/<vm uid>.log   the output of the VM's serial console, of all its processes
//! ```
//! This file knows where files are and how a record is stored durably, but neither the content of records nor any hypervisor.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::VmId;
use rustix::fs::{FlockOperation, Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::files::{self, ThisMachine};

/// Maximum length of the path of a unix socket, bytes: `sun_path` without its NUL.
const SUN_PATH_MAX: usize = 107;
/// How much of the end of a log may become part of an error message, bytes.
const WORDS_BYTES_MAX: u64 = 2048;
/// How many lines of a log may become part of an error message.
const WORDS_LINES_MAX: usize = 6;
/// Messages that are no errors. QEMU prints the last two when a disk is read that one of its I/O threads serves.
const CHATTER: [&str; 3] = [
    "VNC server running",
    "Cannot change iothread of active block backend",
    "virtio_bus_start_ioeventfd: failed. Fallback to userspace",
];

/// Why a file of a guest's folder cannot be used.
#[derive(Debug, Error)]
pub(super) enum RecordError {
    #[error("cannot {verb} {path}")]
    File {
        verb: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is not a valid guest record")]
    Format {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("{path} has version {version}; this agent knows up to {known}")]
    Version { path: PathBuf, version: u32, known: u32 },
}

/// The folder of one guest.
#[derive(Clone, Debug)]
pub(super) struct RunDir {
    path: PathBuf,
}

impl RunDir {
    pub(super) fn new(dir: &Path, vm: VmId) -> Self {
        Self { path: guests(dir).join(vm.to_string()) }
    }

    /// A folder for a probe, which is taken for no guest's. The files beside it are where those of guests are.
    pub(super) fn of_probe(dir: &Path, vm: VmId) -> Self {
        Self { path: dir.join("probes").join(vm.to_string()) }
    }

    /// The folders of all guests.
    pub(super) fn all(dir: &Path) -> Result<Vec<Self>, RecordError> {
        let guests = guests(dir);
        let failed = |source| RecordError::File { verb: "list", path: guests.clone(), source };
        let entries = match fs::read_dir(&guests) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            if name.to_str().is_some_and(|name| name.parse::<VmId>().is_ok()) {
                found.push(Self { path: guests.join(name) });
            }
        }
        Ok(found)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// A path in a folder beside `guests`, for files that are kept after a process of the VM has ended.
    fn beside(&self, folder: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default();
        self.path.parent().unwrap_or(&self.path).with_file_name(folder).join(name)
    }

    /// The log of the serial console.
    pub(super) fn serial_log(&self) -> PathBuf {
        self.beside("logs").with_extension("log")
    }

    /// The file with the UEFI variables.
    pub(super) fn vars(&self) -> PathBuf {
        self.beside("nvram").with_extension("fd")
    }

    /// The folder with the data of the TPM.
    pub(super) fn tpm(&self) -> PathBuf {
        self.beside("tpm")
    }

    /// Prepares the folder for a new process: removes the files `stale` of an earlier one. The log of the serial console is kept.
    pub(super) fn prepare(&self, stale: &[&str]) -> Result<(), RecordError> {
        fs::create_dir_all(&self.path).map_err(|e| self.failed("create", "", e))?;
        let log = self.serial_log();
        fs::create_dir_all(log.parent().unwrap_or(&log))
            .map_err(|e| self.failed("create", "../../logs", e))?;
        for name in stale {
            match fs::remove_file(self.file(name)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(self.failed("remove", name, e)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Replaces guest.json, also on a full disk. With `durable` it is on disk when this returns, otherwise it only
    /// survives a crash of the agent.
    pub(super) fn store(&self, record: &impl Serialize, durable: bool) -> Result<(), RecordError> {
        let text =
            serde_json::to_vec_pretty(record).expect("a record has text keys and no failing serializer");
        let (fresh, path) = (self.file("guest.json.new"), self.file("guest.json"));
        files::replace(&ThisMachine, &fresh, &path, &text, durable)
            .map_err(|e| self.failed("write", "guest.json", e))
    }

    /// Reads guest.json, of version `known` or older. `None` if the folder exists, but no start was begun.
    pub(super) fn load<R: DeserializeOwned>(&self, known: u32) -> Result<Option<R>, RecordError> {
        #[derive(Deserialize)]
        struct Version {
            version: u32,
        }
        let path = self.file("guest.json");
        let text = match fs::read(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            // A crash of the host leaves an empty file if the file was not flushed yet. The process is gone as well.
            Ok(text) if text.is_empty() => return Ok(None),
            text => text.map_err(|e| self.failed("read", "guest.json", e))?,
        };
        let format = |source| RecordError::Format { path: path.clone(), source };
        let Version { version } = serde_json::from_slice(&text).map_err(format)?;
        if version > known {
            return Err(RecordError::Version { path, version, known });
        }
        serde_json::from_slice(&text).map(Some).map_err(format)
    }

    /// Removes the folder with all files in it.
    pub(super) fn remove(&self) -> Result<(), RecordError> {
        // The record first: the next start of the agent removes a folder without one.
        for step in [fs::remove_file(self.file("guest.json")), fs::remove_dir_all(&self.path)] {
            match step {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(self.failed("remove", "", e)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Takes the lock, which the process of the guest inherits and holds as long as it lives. `None` if a process holds it.
    pub(super) fn lock(&self) -> Result<Option<File>, RecordError> {
        let failed = |e| self.failed("lock", "lock", e);
        let flags = OFlags::CREATE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::open(self.file("lock"), flags, Mode::RUSR | Mode::WUSR)
            .map_err(|e| failed(e.into()))?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file.into())),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(e) => Err(failed(e.into())),
        }
    }

    /// A path to a socket in this folder that is short enough for a socket address. `anchor` must stay open as long as it is used.
    pub(super) fn socket(&self, name: &str, anchor: &File) -> PathBuf {
        let path = self.file(name);
        if path.as_os_str().len() <= SUN_PATH_MAX {
            return path;
        }
        use std::os::fd::AsRawFd;
        PathBuf::from(format!("/proc/self/fd/{}/{name}", anchor.as_raw_fd()))
    }

    /// Opens the folder, as the anchor for [`Self::socket`].
    pub(super) fn anchor(&self) -> Result<File, RecordError> {
        File::open(&self.path).map_err(|e| self.failed("open", "", e))
    }

    /// The last messages in a log of this folder.
    pub(super) fn words(&self, log: &str) -> String {
        words_of(&self.file(log))
    }

    fn failed(&self, verb: &'static str, name: &str, source: io::Error) -> RecordError {
        RecordError::File { verb, path: self.path.join(name), source }
    }
}

fn guests(dir: &Path) -> PathBuf {
    dir.join("guests")
}

/// The last messages in a log; empty if there is no log.
pub(super) fn words_of(log: &Path) -> String {
    use std::io::{Read, Seek, SeekFrom};
    let read = || {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(WORDS_BYTES_MAX)))?;
        let mut bytes = Vec::new();
        file.take(WORDS_BYTES_MAX).read_to_end(&mut bytes)?;
        io::Result::Ok(bytes)
    };
    last_words(&String::from_utf8_lossy(&read().unwrap_or_default()))
}

/// The last lines that are worth reading, without the program's name at their beginning.
pub(super) fn last_words(log: &str) -> String {
    let counts = |line: &&str| !line.is_empty() && !CHATTER.iter().any(|chatter| line.contains(chatter));
    let said = |line: &str| {
        let line = line.trim();
        let bare = line
            .split_once(": ")
            .filter(|(program, _)| program.starts_with("qemu-system-") || *program == "qemu-kvm");
        bare.map_or(line, |(_, rest)| rest).to_owned()
    };
    let lines: Vec<String> = log.lines().map(str::trim).filter(counts).map(said).collect();
    lines[lines.len().saturating_sub(WORDS_LINES_MAX)..].join("; ")
}
