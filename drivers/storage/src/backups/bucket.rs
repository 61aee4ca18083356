//! Backups in an S3 bucket.
//!
//! ```text
//!  manifests/<uid>                     the manifest of a backup
//!  pieces/<2 digits>/<digest>-<tag>    a piece; each upload has a random tag: `inventory`
//!  state/lease/<uid>-<tag>             a backup is being made: `collector`
//!  state/doomed/<tag>                  a list of pieces that are to be deleted: `collector`
//!  state/collected                     its time is that of the last collection
//!  state/damage/...                    while anything is here, backups do not trust earlier manifests: `pieces`
//! ```
//! It needs only put, get, list and delete, and lists that show every completed write. Object lock is optional: `retention`.

mod collector;
mod inventory;
mod pieces;
mod retention;
mod uploads;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use dunlin_model::BackupId;
use uuid::Uuid;

use super::BackupError;
use super::backend::{Backend, Manifests};
use crate::MARKER;
use crate::s3::{Client, S3Error, TRANSFERS};
use collector::Lease;
use inventory::Inventory;
use retention::Retention;

const MANIFESTS: &str = "manifests/";
const STATE: &str = "state/";
const DAMAGE: &str = "state/damage/";
pub(crate) const DAMAGE_FLAG: &str = "state/damage/flag";
/// Written before a damaged piece is deleted, for the backups that are running.
const SET_ASIDE: &str = "state/damage/set-aside";

/// Requests of one task at a time. With a piece each, they fill 1 Gbit/s at a latency of 100 ms.
const REQUESTS_AT_ONCE: usize = 16;
/// Largest manifest: the limit of a single PUT, and enough for 70 TiB of data.
const MANIFEST_BYTES_MAX: u64 = 5 << 30;

/// A bucket, and what one task has learned of it.
#[derive(Debug)]
pub(super) struct Bucket {
    client: Client,
    inventory: Mutex<Inventory>,
    lease: Mutex<Lease>,
    retention: Mutex<Retention>,
}

impl Bucket {
    pub(super) fn new(client: Client) -> Self {
        Self { client, inventory: Mutex::default(), lease: Mutex::default(), retention: Mutex::default() }
    }

    /// When an object was written. None: there is none.
    fn modified(&self, key: &str) -> Result<Option<SystemTime>, BackupError> {
        Ok(wait(self.client.list(key))?.iter().find(|object| object.key == key).map(|object| object.modified))
    }

    /// Writes an object of which only the name and time matter.
    fn touch(&self, key: &str) -> Result<(), BackupError> {
        wait(self.client.put(key, Vec::new()))
    }
}

impl Backend for Bucket {
    fn refuse_unmarked(&self) -> Result<(), BackupError> {
        // The marker is not locked, so an intruder may have removed all its versions.
        if self.client.as_of().is_some() {
            return Ok(());
        }
        self.modified(MARKER)?
            .map(drop)
            .ok_or_else(|| BackupError::Gone { path: self.client.url(MARKER).into() })
    }

    fn now(&self) -> Result<SystemTime, BackupError> {
        Ok(wait(self.client.page(MARKER, None))?.date)
    }

    fn write_file(&self, path: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        self.write_locked(path, bytes, self.lock_end()?)
    }

    fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>, BackupError> {
        wait(self.client.get(path, MANIFEST_BYTES_MAX))
    }

    fn list_files(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        let prefix = format!("{folder}/");
        let objects = wait(self.client.list(&prefix))?;
        Ok(objects.iter().filter_map(|object| Some(object.key.strip_prefix(&prefix)?.to_owned())).collect())
    }

    fn remove_file(&self, path: &str) -> Result<(), BackupError> {
        wait(self.client.delete(path))
    }

    fn damage_flag(&self) -> Option<SystemTime> {
        self.modified(DAMAGE_FLAG).ok()?
    }

    fn set_damage_flag(&self, is_set: bool) -> Result<(), BackupError> {
        if is_set { self.touch(DAMAGE_FLAG) } else { wait(self.client.delete(DAMAGE_FLAG)) }
    }
}

impl Manifests for Bucket {
    fn manifest(&self, backup: BackupId) -> PathBuf {
        self.client.url(&manifest_key(backup)).into()
    }

    fn backups(&self) -> Result<Vec<BackupId>, BackupError> {
        let objects = wait(self.client.list(MANIFESTS))?;
        Ok(objects.iter().filter_map(|object| object.key.strip_prefix(MANIFESTS)?.parse().ok()).collect())
    }

    fn is_deleted(&self, backup: BackupId) -> bool {
        matches!(self.modified(&manifest_key(backup)), Ok(None))
    }

    fn read_manifest(&self, backup: BackupId) -> Result<Option<Vec<u8>>, BackupError> {
        let key = manifest_key(backup);
        let stored = wait(self.client.get(&key, MANIFEST_BYTES_MAX))?;
        stored.map(|bytes| self.note_base(&key).map(|()| bytes)).transpose()
    }

    fn write_manifest(&self, backup: BackupId, bytes: &[u8]) -> Result<(), BackupError> {
        let until = lock(&self.retention).until;
        self.write_locked(&manifest_key(backup), bytes.to_vec(), until)
    }

    fn remove(&self, backup: BackupId) -> Result<(), BackupError> {
        self.delete_leases(backup)?;
        wait(self.client.delete(&manifest_key(backup)))?;
        wait(self.client.delete(&format!("{DAMAGE}{backup}")))
    }

    fn mark_incomplete(&self, backup: BackupId) -> Result<(), BackupError> {
        self.touch(&format!("{DAMAGE}{backup}"))
    }

    fn vouches_for(&self, _: BackupId) -> bool {
        !lock(&self.lease).has_damage && !lock(&self.retention).has_older_base
    }
}

fn manifest_key(backup: BackupId) -> String {
    format!("{MANIFESTS}{backup}")
}

fn random_tag() -> u64 {
    Uuid::new_v4().as_u64_pair().1
}

fn wait<T>(request: impl Future<Output = Result<T, S3Error>>) -> Result<T, BackupError> {
    Ok(TRANSFERS.block_on(request)?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
