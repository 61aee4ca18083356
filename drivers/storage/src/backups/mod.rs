//! Backups in a storage pool.
//!
//! A backup is a `manifest`, which names a `piece` for each MiB of its disks, and a `partial` one for what has changed there since. Every
//! backup is complete by itself, but stores only what no other one has. Both pass through the pool's `cipher`, if it has a key, to a
//! `backend`: a `directory` or an S3 `bucket`.
//!
//! Hosts write at the same time and know nothing of each other: pieces are durable before the manifest that names them. Nothing here knows
//! of VMs, nor who reads their disks.

mod backend;
mod blocks;
mod bucket;
mod check;
mod cipher;
mod collection;
mod copy;
mod damage;
#[cfg(test)]
mod damage_tests;
mod directory;
mod disk;
mod document;
mod error;
mod holds;
mod incremental;
mod jobs;
mod like;
mod manifest;
mod origin;
mod pages;
#[cfg(test)]
mod pages_tests;
mod partial;
#[cfg(test)]
mod partial_tests;
mod piece;
mod random_access;
mod read_only;
mod reading;
#[cfg(test)]
mod reclaim_tests;
mod sites;
#[cfg(test)]
mod tests;
mod thread;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dunlin_model::BackupId;
use dunlin_model::backup_key::BackupKey;
use dunlin_model::cluster_backup::ClusterBackupOrder;
use dunlin_model::desired::PoolOrder;

use crate::s3;
use backend::Backend;
use bucket::Bucket;
pub(crate) use bucket::DAMAGE_FLAG;
pub use check::Known;
pub(crate) use cipher::KeyChecks;
use cipher::{Cipher, KeyCheck};
pub use collection::Reclaimed;
use damage::Damage;
pub(crate) use damage::timestamp;
use directory::Directory;
pub use error::BackupError;
pub use incremental::{EarlierDisk, backup_of, log_of};
pub use jobs::{Followed, Jobs};
pub(crate) use like::Like;
pub use manifest::{Manifest, StoredDisk};
pub(crate) use origin::BackupOrigin;
pub(crate) use random_access::RandomAccess;
use read_only::ReadOnly;
pub use thread::{Progress, in_background};

/// Longest time from the first piece of a backup to its end. Pieces that no backup names are removed only long after that, so that a
/// running backup loses none of those that it has found.
pub const MAKING_MAX: Duration = Duration::from_secs(24 * 3600);

/// The backups in one storage pool, as one task sees them. All calls block.
#[derive(Clone, Debug)]
pub struct Store {
    backend: Arc<dyn Backend>,
    /// None: the pool has no key.
    cipher: Option<Arc<Cipher>>,
    /// Shared by the clones, which the threads of one backup or restore have.
    damage: Arc<Damage>,
    key_check: KeyCheck,
    /// Large disks get their maps stored in pages.
    has_pages: bool,
}

impl Store {
    /// The backups in a pool. Does no I/O.
    pub fn open(order: &PoolOrder) -> Result<Self, BackupError> {
        let store = Self::open_for_writing(order)?;
        Ok(if order.follow { Self { backend: Arc::new(ReadOnly(store.backend)), ..store } } else { store })
    }

    /// The same for the little that a cluster writes to a pool that it only follows: holds, claims, and backups of the VMs that it has taken over.
    pub fn open_for_writing(order: &PoolOrder) -> Result<Self, BackupError> {
        let key = order.backup_key.as_ref().map(|key| key.expose().parse::<BackupKey>()).transpose()?;
        let backend: Arc<dyn Backend> = match &order.s3 {
            Some(bucket) => Arc::new(Bucket::new(s3::Client::new(bucket)?)),
            None => Arc::new(Directory::of(Path::new(&order.path))),
        };
        Ok(Self { cipher: key.map(|key| Arc::new(Cipher::new(&key))), ..Self::on(backend) })
    }

    /// The backups in a directory, without a key.
    pub fn of(pool: &Path) -> Self {
        Self::on(Arc::new(Directory::of(pool)))
    }

    fn on(backend: Arc<dyn Backend>) -> Self {
        Self {
            backend,
            cipher: None,
            damage: Arc::default(),
            key_check: KeyCheck::default(),
            has_pages: false,
        }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.backend.is_read_only()
    }

    /// Changes when a backup is added or removed.
    pub(crate) fn digest_of_list(&self) -> Result<String, BackupError> {
        let uids: Vec<u8> = self.backend.backups()?.iter().flat_map(|uid| uid.0.into_bytes()).collect();
        Ok(format!("{:.16}", dunlin_pki::Sha256::hex(&uids)))
    }

    /// Gets the storage ready for a backup, but only if it has the marker of a pool. Returns the time of the storage.
    pub fn prepare(&self) -> Result<SystemTime, BackupError> {
        self.backend.refuse_unmarked()?;
        self.backend.prepare()?;
        self.refuse_wrong_key()?;
        self.recall_damage();
        self.backend.now()
    }

    /// Stores a backup of the cluster as it comes, since its key is not the pool's. Then removes the obsolete ones.
    pub fn store_cluster_backup(&self, order: &ClusterBackupOrder, file: Vec<u8>) -> Result<(), BackupError> {
        self.backend.refuse_unmarked()?;
        self.backend.write_file(&order.backup.path(order.cluster), file)?;
        for old in &order.obsolete {
            // A bucket may forbid deleting. The new backup counts nevertheless.
            if let Err(error) = self.backend.remove_file(&old.path(order.cluster)) {
                tracing::warn!(%error, "an obsolete backup of the cluster stays");
            }
        }
        Ok(())
    }

    /// Refuses a pool without room for more data.
    pub fn refuse_full(&self) -> Result<(), BackupError> {
        self.backend.refuse_full()
    }

    /// The manifest of a complete backup, without the content of its pages. None: there is no such backup.
    pub fn find_outline(&self, backup: BackupId) -> Result<Option<Manifest>, BackupError> {
        let path = self.backend.manifest(backup);
        let found = match self.read(backup) {
            Ok(Some(other)) if other.backup.metadata.uid != backup => {
                Err(BackupError::Damaged { path, why: "it belongs to another backup".to_owned() })
            }
            found => found,
        };
        if matches!(found, Err(BackupError::Damaged { .. })) {
            self.note_damage();
        }
        found
    }

    fn read(&self, backup: BackupId) -> Result<Option<Manifest>, BackupError> {
        self.backend.read_manifest(backup)?.map(|stored| self.decode_manifest(backup, stored)).transpose()
    }

    fn decode_manifest(&self, backup: BackupId, stored: Vec<u8>) -> Result<Manifest, BackupError> {
        let damaged = |why| BackupError::Damaged { path: self.backend.manifest(backup), why };
        let bytes = self.unseal(backup.0.as_bytes(), stored).map_err(|error| damaged(error.to_string()))?;
        Manifest::decode(&bytes).map_err(damaged)
    }

    /// Gives a backup its name, once all pieces that it names are sure to stay.
    pub fn publish(&self, manifest: &Manifest, began: SystemTime) -> Result<(), BackupError> {
        self.backend.secure(&mut manifest.unsecured())?;
        // If the clock was set back, nobody knows how long it took.
        if self.backend.now()?.duration_since(began).is_ok_and(|took| took > MAKING_MAX) {
            return Err(BackupError::TooLong);
        }
        let backup = manifest.backup.metadata.uid;
        let encode = || self.seal(backup.0.as_bytes(), manifest.encode()?);
        let stored = encode().map_err(BackupError::at(&self.backend.manifest(backup)))?;
        self.refuse_orphan(manifest)?;
        self.backend.write_manifest(backup, &stored)?;
        self.refuse_orphan(manifest).or_else(|error| self.remove(backup).and(Err(error)))
    }

    /// Removes a backup. Pieces that only it had stay for a while. It is no error if there is no such backup.
    pub fn remove(&self, backup: BackupId) -> Result<(), BackupError> {
        self.backend.remove(backup)
    }
}
