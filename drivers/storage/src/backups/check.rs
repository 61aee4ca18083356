//! Lists the backups in a storage pool, whoever made them, and finds those that are damaged.

use std::collections::{HashMap, HashSet};

use dunlin_model::backup::{CheckedBackup, CheckedBackups};
use dunlin_model::{BackupId, Timestamp};

use super::manifest::Page;
use super::piece::{Digest, short};
use super::thread::at_once;
use super::{BackupError, Manifest, Progress, Store, StoredDisk};

/// Backups in one report. The cluster stores it in one write, which has to stay far below 4 MiB, and the configuration of a VM may have 100
/// KiB.
pub(super) const CHECKED_MAX: usize = 16;
/// Most backups in the last report that were made during the check and have a damaged piece. They are reported without their records, so
/// that all of them fit; each host makes two at a time.
const LATE_MAX: usize = 4096;

/// What a check has found so far.
#[derive(Debug, Default)]
pub struct Known {
    /// Pieces that are intact, or for a check that reads no data, that are there. Many backups share them.
    sound: HashSet<u64>,
    /// Pieces that are damaged or missing.
    damaged: HashSet<u64>,
    /// How many pieces cannot be restored, for each page that was checked.
    pages: HashMap<u64, usize>,
    /// Backups that were checked.
    seen: HashSet<BackupId>,
    /// The check has begun on this host.
    has_begun: bool,
    /// When a host had last met damage as the check began. None also for one that continues after a restart of the agent.
    damage_met: Option<Timestamp>,
}

impl Store {
    /// Checks the next backups after `after`, in the order of their UIDs; with `verify`, it reads all their data, and without, it
    /// looks whether their pieces are there.
    pub fn check(
        &self,
        after: Option<BackupId>,
        verify: bool,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<CheckedBackups, BackupError> {
        if !std::mem::replace(&mut known.has_begun, true) {
            self.begin_check(after, verify, known, progress)?;
        }
        let all = self.backend.backups()?;
        let first = all.partition_point(|uid| after.is_some_and(|after| *uid <= after));
        let mut backups = Vec::new();
        for (number, uid) in all.iter().enumerate().skip(first).take(CHECKED_MAX) {
            progress.go_on(number as u64, all.len() as u64)?;
            known.seen.insert(*uid);
            backups.extend(self.check_one(*uid, known, progress)?);
        }
        let is_last = all.len() <= first + CHECKED_MAX;
        if is_last {
            backups.extend(self.late(known, progress)?);
        }
        // The check may have taken hours. A backup that was deleted meanwhile must not be reported: the cluster would take it for one that
        // it does not know.
        backups.retain(|backup| !self.backend.is_deleted(backup.uid));
        // What was not found is missing only if the pool was mounted until now.
        self.backend.refuse_unmarked()?;
        if is_last && verify {
            self.forget_damage(known.damage_met);
        }
        Ok(CheckedBackups { after, backups, is_last, damage_met: known.damage_met, gone: Vec::new() })
    }

    fn begin_check(
        &self,
        after: Option<BackupId>,
        verify: bool,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<(), BackupError> {
        // A new file in the folder makes a host forget what it has cached of it. A pool that takes none is checked all the same.
        let _ = self.backend.now();
        // With another key every backup would seem to be damaged.
        self.refuse_wrong_key()?;
        known.damage_met = self.damage_met().filter(|_| after.is_none());
        if !verify {
            known.sound = self.backend.list_pieces(progress)?;
        }
        Ok(())
    }

    /// Backups that were made during the check and have a piece that it found damaged: they may have found that piece there before.
    fn late(&self, known: &mut Known, progress: &Progress) -> Result<Vec<CheckedBackup>, BackupError> {
        let mut late = Vec::new();
        if known.damaged.is_empty() {
            return Ok(late);
        }
        for uid in self.backend.backups()? {
            progress.refuse_end()?;
            if known.seen.contains(&uid) {
                continue;
            }
            // Other damage is found by the next check.
            let Ok(Some(manifest)) = self.read(uid) else { continue };
            if late.len() < LATE_MAX
                && (manifest.disks.iter().any(|disk| !disk.pages.is_empty())
                    || manifest.digests().any(|digest| known.damaged.contains(&short(digest))))
            {
                let damage = self.damage(&manifest, known, progress)?;
                late.extend((!damage.is_empty()).then_some(CheckedBackup { uid, backup: None, damage }));
            }
        }
        Ok(late)
    }

    /// Checks one backup. None: it was removed meanwhile.
    fn check_one(
        &self,
        uid: BackupId,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<Option<CheckedBackup>, BackupError> {
        let manifest = match self.read(uid) {
            Ok(Some(manifest)) if manifest.backup.metadata.uid == uid => manifest,
            Ok(Some(_)) => {
                let damage = "its file belongs to another backup".to_owned();
                return Ok(Some(CheckedBackup { uid, backup: None, damage }));
            }
            Ok(None) => return Ok(None),
            Err(BackupError::Damaged { why, .. }) => {
                let damage = format!("its file cannot be used: {why}");
                return Ok(Some(CheckedBackup { uid, backup: None, damage }));
            }
            Err(error) => return Err(error),
        };
        let damage = self.damage(&manifest, known, progress)?;
        Ok(Some(CheckedBackup { uid, backup: Some(manifest.backup.into()), damage }))
    }

    /// What is missing or damaged in a backup, in words. Empty: nothing.
    fn damage(
        &self,
        manifest: &Manifest,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<String, BackupError> {
        let mut damage = Vec::new();
        for disk in &manifest.disks {
            let damaged =
                self.damaged(disk, known, progress)? + self.damaged_in_pages(disk, known, progress)?;
            if damaged > 0 {
                let all = disk.pieces.len() + disk.pages.values().map(Page::pieces).sum::<usize>();
                damage.push(format!("disk {}: {damaged} of {all} MiB are missing or damaged", disk.name));
            }
        }
        if let Some(firmware) = &manifest.firmware
            && self.damaged(firmware, known, progress)? > 0
        {
            damage.push("the UEFI variables and TPM state are missing or damaged".to_owned());
        }
        if !damage.is_empty() {
            self.backend.mark_incomplete(manifest.backup.metadata.uid)?;
        }
        Ok(damage.join("; "))
    }

    /// How many of the pieces that the pages of a disk name cannot be restored. A damaged page loses all of them.
    fn damaged_in_pages(
        &self,
        disk: &StoredDisk,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<usize, BackupError> {
        let unread: Vec<_> =
            disk.pages.values().filter(|page| !known.pages.contains_key(&short(&page.digest))).collect();
        let threads = self.backend.reads_at_once();
        for some in unread.chunks(threads) {
            for (content, page) in
                at_once(threads, some, |page| self.fetch(&page.digest)).into_iter().zip(some)
            {
                let damaged = match content.and_then(|content| self.decode_page(disk, page, &content)) {
                    Ok(part) => self.damaged(&part, known, progress)?,
                    Err(BackupError::Gone { .. } | BackupError::Damaged { .. }) => page.pieces(),
                    Err(error) => return Err(error),
                };
                known.pages.insert(short(&page.digest), damaged);
            }
        }
        Ok(disk.pages.values().filter_map(|page| known.pages.get(&short(&page.digest))).sum())
    }

    /// How many pieces of a disk cannot be restored.
    fn damaged(
        &self,
        disk: &StoredDisk,
        known: &mut Known,
        progress: &Progress,
    ) -> Result<usize, BackupError> {
        let unread = disk.entry_digests().filter(|digest| !known.sound.contains(&short(digest)));
        let mut unread: Vec<&Digest> = unread.collect();
        // A disk may have the same data in many places.
        unread.sort_unstable();
        unread.dedup();
        let threads = self.backend.reads_at_once();
        for some in unread.chunks(threads) {
            progress.refuse_end()?;
            let read = at_once(threads, some, |digest| self.get(digest).map(drop));
            for (found, digest) in read.into_iter().zip(some) {
                let is_sound = match found {
                    Ok(()) => true,
                    // Another host may have stored it anew by now.
                    Err(BackupError::Gone { .. }) => false,
                    Err(BackupError::Damaged { path, .. }) => !self.set_aside(digest, &path)?,
                    Err(error) => return Err(error),
                };
                let pieces = if is_sound { &mut known.sound } else { &mut known.damaged };
                pieces.insert(short(digest));
            }
        }
        let is_sound = |digest: &Digest| known.sound.contains(&short(digest));
        let is_whole = |(number, digest): &&(u32, Digest)| {
            is_sound(digest) && disk.partial.get(number).is_none_or(|partial| is_sound(&partial.digest))
        };
        Ok(disk.pieces.len() - disk.pieces.iter().filter(is_whole).count())
    }
}
