//! Copies a backup from one pool to another, piece by piece. The pools may have different keys, and then different digests for one piece.

use std::collections::HashMap;

use dunlin_model::BackupId;
use dunlin_model::backup::{Backup, BackupPhase, CopyOrder, EarlierCopy};

use super::piece::Digest;
use super::thread::try_at_once;
use super::{BackupError, Manifest, Progress, Store};
use crate::limits::rate_limit::RateLimit;

/// Pieces that are copied at the same time: each waits for both pools.
const COPIED_AT_ONCE: usize = 8;
/// Pieces that are renewed between two checks for a cancellation: some tenths of a second.
const RENEWED_BATCH: usize = 2_048;

/// The digest in this pool for each one in the pool of the original.
type Digests = HashMap<Digest, Digest>;

impl Store {
    /// Makes a backup in this pool from one in `source`, and returns it.
    pub fn copy_backup(
        &self,
        source: &Self,
        order: &CopyOrder,
        progress: &Progress,
    ) -> Result<Backup, BackupError> {
        let (uid, began) = (order.backup.metadata.uid, self.prepare()?);
        self.take_lease(uid)?;
        let copy = || {
            // An earlier agent may have made it already.
            if let Some(made) = self.find_outline(uid)? {
                return Ok(made.backup);
            }
            let manifest = self.fill(source, order, progress)?;
            progress.refuse_end()?;
            self.publish(&manifest, began).map(|()| manifest.backup)
        };
        let copied = copy();
        self.end_lease(uid);
        copied
    }

    /// Stores the pieces of the copy, and returns its manifest.
    fn fill(&self, source: &Self, order: &CopyOrder, progress: &Progress) -> Result<Manifest, BackupError> {
        let gone =
            || BackupError::Missing(format!("the original is no longer in storage pool {}", order.from));
        let mut manifest = source.find(order.original)?.ok_or_else(gone)?;
        manifest.backup = Backup::clone(&order.backup);
        // Releases before 0.6 would not read the manifest with `copy_of`.
        (manifest.backup.spec.copy_of, manifest.backup.status.phase) = (None, BackupPhase::Ready);
        let mut wanted: Vec<Digest> = manifest.digests().copied().collect();
        wanted.sort_unstable();
        wanted.dedup();
        let earlier = order.earlier.and_then(|earlier| self.digests_of(source, earlier)).unwrap_or_default();
        let mut digests = self.renew_all(&earlier, &wanted, progress)?;
        wanted.retain(|digest| !digests.contains_key(digest));
        let (mut batch, mut limit) =
            (self.backend.batch(), RateLimit::new(order.backup.spec.bandwidth_mib_s));
        for (index, some) in wanted.chunks(COPIED_AT_ONCE).enumerate() {
            progress.go_on((index * COPIED_AT_ONCE) as u64, wanted.len() as u64)?;
            self.refuse_full()?;
            let copy = |digest: &Digest| {
                let data = source.fetch(digest)?;
                Ok((self.put_in(&data, &*batch)?, data.len() as u64))
            };
            for (((own, added_bytes), read_bytes), digest) in
                try_at_once(COPIED_AT_ONCE, some, copy)?.into_iter().zip(some)
            {
                digests.insert(*digest, own);
                manifest.backup.status.stored_bytes += added_bytes;
                manifest.backup.status.read_bytes += read_bytes;
                limit.pace(read_bytes);
                progress.refuse_end()?;
            }
            if batch.is_full() {
                std::mem::replace(&mut batch, self.backend.batch()).settle()?;
            }
        }
        batch.settle()?;
        manifest.digests_mut().for_each(|digest| *digest = digests[digest]);
        for disk in &mut manifest.disks {
            manifest.backup.status.stored_bytes += self.store_pages(disk)?;
        }
        Ok(manifest)
    }

    /// What an earlier copy shows of the digests. None: it cannot be read, or is not a copy of that backup.
    fn digests_of(&self, source: &Self, earlier: EarlierCopy) -> Option<Digests> {
        let read = |store: &Self, uid: BackupId| {
            let mut manifest = store.find(uid).ok()??;
            manifest.disks.iter_mut().for_each(|disk| disk.renewed_s = 0);
            Some(manifest)
        };
        let (original, copy) = (read(source, earlier.original)?, read(self, earlier.copy)?);
        let instant = |manifest: &Manifest| (manifest.backup.status.vm, manifest.backup.status.taken);
        let mut translated = original.clone();
        translated.digests_mut().zip(copy.digests()).for_each(|(digest, own)| *digest = *own);
        let is_copy = (instant(&original), &translated.disks, &translated.firmware)
            == (instant(&copy), &copy.disks, &copy.firmware);
        is_copy.then(|| original.digests().copied().zip(copy.digests().copied()).collect())
    }

    /// Keeps the wanted pieces that this pool still has from the earlier copy.
    fn renew_all(
        &self,
        earlier: &Digests,
        wanted: &[Digest],
        progress: &Progress,
    ) -> Result<Digests, BackupError> {
        let known: Vec<_> =
            wanted.iter().filter_map(|digest| Some((*digest, *earlier.get(digest)?))).collect();
        let mut kept = Digests::new();
        for some in known.chunks(RENEWED_BATCH) {
            progress.refuse_end()?;
            let renewed =
                try_at_once(COPIED_AT_ONCE, some, |pair| Ok(self.renew(&pair.1)?.then_some(*pair)))?;
            kept.extend(renewed.into_iter().flatten());
        }
        Ok(kept)
    }
}
