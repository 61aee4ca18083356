//! The log engine of a controller, and where it stores what.
//!
//! | what | where | why |
//! | --- | --- | --- |
//! | records, how far they go | [`Wal`] | written with every group; only ever added to |
//! | identity, vote | sled | small, seldom written, each durable before anything else is written |
//!
//! A store that release 0.2 may have to open again has everything in sled, until its format says otherwise.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::StoreError;
use super::engine::{LogEngine, MetaKey, Numbered};
use super::sled_engine::SledEngine;
use super::wal::Wal;

/// Bytes copied at a time when a log moves out of sled.
const COPY_BYTES: usize = 4 << 20;

pub(super) struct Disk {
    sled: SledEngine,
    wal: OnceLock<Wal>,
    wal_dir: PathBuf,
}

impl Disk {
    /// Opens the store in `data_dir`, at first in the layout that every release reads.
    pub(super) fn open(data_dir: &Path) -> Result<Self, StoreError> {
        let sled = SledEngine::open(&data_dir.join("log"))?;
        Ok(Self { sled, wal: OnceLock::new(), wal_dir: data_dir.join("wal") })
    }

    fn copy_to(&self, wal: &Wal) -> Result<(), StoreError> {
        let mut next = 0;
        loop {
            let records = self.sled.read(next..u64::MAX, COPY_BYTES)?;
            let Some((last, _)) = records.last() else { break };
            next = last + 1;
            wal.append(&records)?;
        }
        for key in [MetaKey::Purged, MetaKey::Marks] {
            if let Some(value) = self.sled.get(key)? {
                // Everything written before the marks must be durable before them.
                wal.sync()?;
                wal.put(key, &value)?;
            }
        }
        wal.sync()?;
        tracing::info!(end = next, "moved the log to its new files");
        Ok(())
    }

    fn records(&self) -> &dyn LogEngine {
        self.wal.get().map_or(&self.sled, |wal| wal)
    }

    fn values(&self, key: MetaKey) -> &dyn LogEngine {
        match key {
            MetaKey::Identity | MetaKey::Vote => &self.sled,
            MetaKey::Purged | MetaKey::Marks => self.records(),
        }
    }
}

impl LogEngine for Disk {
    fn append(&self, records: &[Numbered]) -> Result<(), StoreError> {
        self.records().append(records)
    }

    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Numbered>, StoreError> {
        self.records().read(range, max_bytes)
    }

    fn bounds(&self) -> Result<Option<(u64, u64)>, StoreError> {
        self.records().bounds()
    }

    fn truncate_from(&self, first: u64) -> Result<(), StoreError> {
        self.records().truncate_from(first)
    }

    fn purge_to(&self, last: u64, limit: u64) -> Result<bool, StoreError> {
        self.records().purge_to(last, limit)
    }

    /// A value in sled is durable on return, and so is everything that was written before it: a crash keeps the order of
    /// writes across both stores.
    fn put(&self, key: MetaKey, value: &[u8]) -> Result<(), StoreError> {
        match (self.wal.get(), key) {
            (Some(wal), MetaKey::Identity | MetaKey::Vote) => {
                wal.sync()?;
                self.sled.put(key, value)?;
                self.sled.sync()
            }
            _ => self.values(key).put(key, value),
        }
    }

    fn get(&self, key: MetaKey) -> Result<Option<Vec<u8>>, StoreError> {
        self.values(key).get(key)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.records().sync()
    }

    /// Moves the records out of sled. If that is interrupted, the next start does it again.
    fn use_newest_layout(&self) -> Result<(), StoreError> {
        if self.wal.get().is_some() {
            return Ok(());
        }
        let mut wal = Wal::open(&self.wal_dir)?;
        // The marks are copied last: without them the copy was never finished. Unless sled has no records any more, and they are behind
        // damage: then these files are all that is left of the log.
        let is_damaged = wal.is_torn() && self.sled.bounds()?.is_none();
        if !is_damaged && wal.get(MetaKey::Marks)?.is_none() && self.sled.get(MetaKey::Marks)?.is_some() {
            drop(wal);
            let remove = std::fs::remove_dir_all(&self.wal_dir);
            remove.map_err(|source| StoreError::Io { act: "remove", path: self.wal_dir.clone(), source })?;
            wal = Wal::open(&self.wal_dir)?;
            self.copy_to(&wal)?;
        }
        self.sled.clear()?;
        // Only one thread writes, so nobody has set it meanwhile.
        drop(self.wal.set(wal));
        Ok(())
    }
}
