//! The journal: one file for each VM of this host, with what the agent could not find out again after a restart.
//!
//! Owns the folder `vms/` of the data folder. A record is replaced as a whole and durably before the agent acts on it, so a crash leaves
//! either the old record or the new one. The content of a damaged record is never guessed, since that could run a VM twice: the VM is left
//! alone until somebody has restored or removed the file, which stays where it is.
//!
//! Space for the next version of each record is reserved beside it, so that VMs can be stopped, paused and deleted when the disk is full.
//!
//! An act that has ended is kept until a desired set no longer names it. Older sets may still name it, but are refused by their generation.
//! Of a VM that has left the host, only the highest incarnation that the host was told is kept (a tombstone), for the last
//! [`TOMBSTONES_MAX`] such VMs.

mod record;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::VmId;
use dunlin_pki::Sha256;
use dunlin_storage::DirLock;
use dunlin_storage::durable;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;

use crate::files::{self, Files};
pub(crate) use record::{ActRecord, DiskCopy, Ended, LeftDisk, Record, Saved, Sending, Started, Transfer};

/// Layout of the record files. Raised when a record of an older agent cannot be read as it stands.
const VERSION: u32 = 1;

/// Most tombstones that are kept. They are the second defence against outdated orders, after the generation of the desired sets; 1024 of
/// them take 300 KiB.
pub(crate) const TOMBSTONES_MAX: usize = 1024;

/// Why the journal could not be read or written.
#[derive(Debug, Error)]
pub enum JournalError {
    /// A file cannot be read or written.
    #[error("journal {path}: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error of the file system.
        #[source]
        source: io::Error,
    },
    /// A newer agent wrote it.
    #[error("journal {path} has version {found}, this agent reads {VERSION}")]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
}

/// Damaged records that are named in a summary. If there are more, they have one cause, and each is in the log.
const DAMAGED_NAMED_MAX: usize = 3;

/// A damaged record.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "its record in the agent's journal is damaged ({path}: {problem}); restore the file, or remove it once you know that this VM does \
     not run on this host, and restart the agent"
)]
pub(crate) struct Damaged {
    /// Its VM, by the name of its file. None: the file is not named like a record.
    pub(crate) vm: Option<VmId>,
    /// Its file.
    pub(crate) path: PathBuf,
    /// What is wrong with it.
    pub(crate) problem: String,
}

impl Damaged {
    fn new(path: &Path, problem: String) -> Self {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let vm = stem.parse::<VmId>().ok().filter(|vm| is_of(path, *vm));
        Self { vm, path: path.to_owned(), problem }
    }

    /// All of them in a sentence; empty: there are none.
    pub(crate) fn summary(all: &[Self]) -> String {
        if all.is_empty() {
            return String::new();
        }
        let files: Vec<_> =
            all.iter().take(DAMAGED_NAMED_MAX).map(|one| one.path.display().to_string()).collect();
        let more = match all.len().saturating_sub(DAMAGED_NAMED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!(
            "the agent's journal is damaged in {}{more}: these VMs are left as they are until the records are restored or \
             removed, and the agent is restarted",
            files.join(", ")
        )
    }
}

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    version: u32,
    /// SHA-256 of the record's bytes, by which damage is found.
    sha256: String,
    #[serde(borrow)]
    record: &'a RawValue,
}

/// The folder of the records.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    folder: PathBuf,
    files: Arc<dyn Files>,
    /// Kept because a write continues even if the task that wanted it is dropped.
    _lock: DirLock,
}

impl Journal {
    /// Opens the journal in `folder`, which is made if it is missing, and reads every record. Returns the damaged ones too.
    pub(crate) fn open(
        folder: PathBuf,
        files: Arc<dyn Files>,
        lock: DirLock,
    ) -> Result<(Self, Vec<Record>, Vec<Damaged>), JournalError> {
        let at = |source| JournalError::Io { path: folder.clone(), source };
        files.make_folder(&folder).map_err(at)?;
        let (beside, whole): (Vec<_>, Vec<_>) =
            files.list(&folder).map_err(at)?.into_iter().partition(|path| durable::is_half_made(path));
        let (mut records, mut damaged) = (Vec::new(), Vec::new());
        for path in &whole {
            match read(&*files, path)? {
                Ok(record) => records.push(record),
                Err(problem) => damaged.push(Damaged::new(path, problem)),
            }
        }
        // The file beside a damaged record may be its last version, and help whoever restores it.
        let older: Vec<_> = damaged.iter().map(|one| durable::half_made(&one.path)).collect();
        let beside = beside.into_iter().filter(|path| !older.contains(path)).collect();
        let journal = Self { folder, files, _lock: lock };
        journal.keep_room(&records, beside)?;
        journal.thin(&mut records, TOMBSTONES_MAX)?;
        Ok((journal, records, damaged))
    }

    /// Writes the record durably, without blocking the thread, and returns it.
    pub(crate) async fn keep(&self, record: Record) -> Result<Record, JournalError> {
        let (journal, path) = (self.clone(), self.path(record.vm));
        self.files.pace().await;
        let kept = durable::off_thread(move || Ok(journal.write(&record).map(|()| record))).await;
        kept.map_err(|source| JournalError::Io { path, source })?
    }

    /// Makes the record durable. Blocks for the disk: call it where that is allowed.
    pub(crate) fn write(&self, record: &Record) -> Result<(), JournalError> {
        let path = self.path(record.vm);
        let at = |source| JournalError::Io { path: path.clone(), source };
        let raw = serde_json::value::to_raw_value(record).map_err(|e| at(e.into()))?;
        let sha256 = digest(raw.get());
        let envelope = Envelope { version: VERSION, sha256, record: &raw };
        let bytes = serde_json::to_vec(&envelope).map_err(|e| at(e.into()))?;
        if record.is_tombstone() {
            // No work on such a VM is urgent enough to need reserved space.
            return durable::replace_in(&*self.files, &path, &bytes).map_err(at);
        }
        files::replace(&*self.files, &durable::half_made(&path), &path, &bytes, true).map_err(at)
    }

    /// Reserves space beside the record of each VM that is here, so that it can be written on a full disk too. Removes all other files
    /// beside records.
    fn keep_room(&self, records: &[Record], beside: Vec<PathBuf>) -> Result<(), JournalError> {
        let here: BTreeMap<PathBuf, PathBuf> = records
            .iter()
            .filter(|record| !record.is_tombstone())
            .map(|record| self.path(record.vm))
            .map(|path| (durable::half_made(&path), path))
            .collect();
        for (beside, path) in &here {
            files::make_room(&*self.files, beside, path);
        }
        for path in beside.into_iter().filter(|path| !here.contains_key(path)) {
            self.files.remove(&path).map_err(|source| JournalError::Io { path, source })?;
        }
        Ok(())
    }

    /// Forgets a VM that has left long ago.
    pub(crate) fn forget(&self, vm: VmId) -> Result<(), JournalError> {
        let path = self.path(vm);
        let gone = durable::remove_in(&*self.files, &durable::half_made(&path));
        gone.and_then(|()| durable::remove_in(&*self.files, &path))
            .map_err(|source| JournalError::Io { path, source })
    }

    /// Forgets the oldest tombstones above `max`.
    fn thin(&self, records: &mut Vec<Record>, max: usize) -> Result<(), JournalError> {
        records.sort_by_key(|record| (!record.is_tombstone(), record.generation));
        let tombs = records.iter().take_while(|record| record.is_tombstone()).count();
        for record in records.drain(..tombs.saturating_sub(max)) {
            self.forget(record.vm)?;
        }
        Ok(())
    }

    fn path(&self, vm: VmId) -> PathBuf {
        self.folder.join(file_name(vm))
    }
}

fn file_name(vm: VmId) -> String {
    format!("{vm}.json")
}

/// Is it the file of that VM's record? A copy that somebody keeps beside it is not.
fn is_of(path: &Path, vm: VmId) -> bool {
    path.ends_with(file_name(vm))
}

/// The record in a file. The inner error says what is wrong with a damaged one.
fn read(files: &dyn Files, path: &Path) -> Result<Result<Record, String>, JournalError> {
    let bytes = files.read(path).map_err(|source| JournalError::Io { path: path.to_owned(), source })?;
    match serde_json::from_slice::<Envelope<'_>>(&bytes) {
        Ok(Envelope { version, .. }) if version > VERSION => {
            Err(JournalError::Version { path: path.to_owned(), found: version })
        }
        Ok(envelope) => Ok(unpack(&envelope, path)),
        Err(e) => Ok(Err(e.to_string())),
    }
}

fn unpack(envelope: &Envelope<'_>, path: &Path) -> Result<Record, String> {
    if digest(envelope.record.get()) != envelope.sha256 {
        return Err("its checksum does not match".to_owned());
    }
    let record: Record = serde_json::from_str(envelope.record.get()).map_err(|e| e.to_string())?;
    if !is_of(path, record.vm) {
        return Err(format!("it is the record of VM {}", record.vm));
    }
    Ok(record)
}

fn digest(text: &str) -> String {
    Sha256::hex(text.as_bytes())
}

#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
