//! The map of a large disk is stored in pages, which are pieces themselves. A backup reads and writes only the pages in which the disk has
//! changed, and inherits the rest from an earlier one without a request.
//!
//! Inherited pieces get no new time. They stay because the earlier manifest names them until the new one does: `publish` checks that.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use dunlin_model::BackupId;

use super::blocks::Place;
use super::collection::is_past;
use super::manifest::{Page, StoredDisk};
use super::piece::Digest;
use super::thread::try_at_once;
use super::{BackupError, EarlierDisk, Manifest, Store};

/// Pieces of a disk that one page covers: 9 KiB for 256 MiB. Larger pages would make scattered writes cost more.
pub(super) const PAGE_PIECES: u32 = 256;
/// A disk with fewer pieces has its map in the manifest, which older releases can read.
const PAGED_PIECES_MIN: usize = 512;
/// After so long a backup looks for every piece again, and reads from the disk what the pool has lost.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// Pages that are stored at the same time: each waits for the storage.
const STORED_AT_ONCE: usize = 8;
/// Pages that are made durable together. Each is an open file until then.
const BATCH_PAGES: usize = 64;

impl Store {
    /// The same store, for a cluster in which every host reads pages.
    #[must_use]
    pub fn with_pages(self, has_pages: bool) -> Self {
        Self { has_pages, ..self }
    }

    /// The manifest of a complete backup, with the whole maps of its disks. None: there is no such backup.
    pub fn find(&self, backup: BackupId) -> Result<Option<Manifest>, BackupError> {
        let Some(mut manifest) = self.find_outline(backup)? else { return Ok(None) };
        manifest.disks.iter_mut().try_for_each(|disk| self.load_map(disk))?;
        Ok(Some(manifest))
    }

    pub(crate) fn load_map(&self, disk: &mut StoredDisk) -> Result<(), BackupError> {
        self.load_pages(disk, |_| true)
    }

    /// Replaces the wanted pages of a disk by their entries.
    pub(super) fn load_pages(
        &self,
        disk: &mut StoredDisk,
        is_wanted: impl Fn(u32) -> bool,
    ) -> Result<(), BackupError> {
        let wanted: Vec<_> = disk
            .pages
            .iter()
            .map(|(number, page)| (*number, *page))
            .filter(|(number, _)| is_wanted(*number))
            .collect();
        let read = |(_, page): &(u32, Page)| self.decode_page(disk, page, &self.fetch(&page.digest)?);
        for (part, (number, _)) in
            try_at_once(self.backend.reads_at_once(), &wanted, read)?.into_iter().zip(&wanted)
        {
            disk.pages.remove(number);
            disk.pieces.extend(part.pieces);
            disk.partial.extend(part.partial);
        }
        disk.pieces.sort_unstable_by_key(|(number, _)| *number);
        Ok(())
    }

    /// The part of a disk that a page has.
    pub(super) fn decode_page(
        &self,
        disk: &StoredDisk,
        page: &Page,
        content: &[u8],
    ) -> Result<StoredDisk, BackupError> {
        disk.decode_part(content)
            .map_err(|why| BackupError::Damaged { path: self.backend.piece(&page.digest), why })
    }

    /// May the new backup rely on the pieces of an earlier one without looking for them?
    pub(super) fn may_inherit(&self, before: &EarlierDisk, size_bytes: u64) -> Result<bool, BackupError> {
        let earlier = &before.disk;
        Ok(self.has_pages
            && !earlier.pages.is_empty()
            && earlier.size_bytes == size_bytes
            && !self.suspects_damage()
            && !is_past(
                self.backend.now()?,
                SystemTime::UNIX_EPOCH + Duration::from_secs(earlier.renewed_s),
                RENEWAL_INTERVAL,
            )
            && self.backend.vouches_for(before.backup))
    }

    /// Moves the entries of a large disk into pages. Returns how many bytes that added to the pool.
    pub(super) fn store_pages(&self, disk: &mut StoredDisk) -> Result<u64, BackupError> {
        if !self.has_pages || disk.inherited.is_none() && disk.pieces.len() < PAGED_PIECES_MIN {
            return Ok(0);
        }
        if disk.inherited.is_none() {
            disk.renewed_s =
                self.backend.now()?.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        }
        let groups: Vec<_> =
            disk.pieces.chunk_by(|one, next| one.0 / PAGE_PIECES == next.0 / PAGE_PIECES).collect();
        let mut pages = Vec::new();
        for some in groups.chunks(BATCH_PAGES) {
            let batch = self.backend.batch();
            pages.extend(try_at_once(STORED_AT_ONCE, some, |pieces| {
                let (digest, added_bytes) = self.put_in(&disk.encode_part(pieces), &*batch)?;
                let data_bytes: usize =
                    pieces.iter().map(|(number, _)| Place::of(*number, disk.size_bytes).length).sum();
                let page =
                    Page { digest, data_bytes: u32::try_from(data_bytes).expect("a page covers 256 MiB") };
                Ok((pieces[0].0 / PAGE_PIECES, page, added_bytes))
            })?);
            batch.settle()?;
        }
        let is_new = |digest: &&Digest| {
            disk.inherited.as_ref().is_none_or(|inherited| !inherited.pieces.contains(*digest))
        };
        let entries =
            disk.entry_digests().filter(is_new).chain(pages.iter().map(|(_, page, _)| &page.digest));
        disk.unsecured = Some(entries.copied().collect());
        disk.pages.extend(pages.iter().map(|(number, page, _)| (*number, *page)));
        (disk.pieces, disk.partial) = Default::default();
        Ok(pages.iter().map(|(.., added_bytes)| added_bytes).sum())
    }

    /// Refuses a manifest that inherits from a backup which is gone, since its pieces may have been removed.
    pub(super) fn refuse_orphan(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let earlier: BTreeSet<_> =
            manifest.disks.iter().filter_map(|disk| Some(disk.inherited.as_ref()?.from)).collect();
        for backup in earlier {
            if self.backend.read_manifest(backup)?.is_none() {
                return Err(BackupError::Missing(
                    "the backup that it builds on was deleted meanwhile".to_owned(),
                ));
            }
        }
        Ok(())
    }
}
