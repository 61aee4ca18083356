//! Garbage collection in a bucket, which can neither rename nor touch an object. It takes no lock, and may stop or stall at any step.
//!
//! - A backup writes its lease, and then reads the lists of doomed objects. It builds on none of those, but uploads the data again under
//!   a new name. It deletes its lease after it has written its manifest.
//! - A collector first writes such lists. An object leaves its list only by being deleted.
//! - Once no lease is older than a list, every backup that has missed the list is over. The collector then reads the manifests again, and
//!   deletes what they still do not name. Until then the list waits for a later collector.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use dunlin_model::BackupId;

use super::inventory::{Inventory, PieceObject};
use super::{Bucket, DAMAGE, REQUESTS_AT_ONCE, SET_ASIDE, STATE, lock, random_tag, wait};
use crate::backups::backend::{Backend as _, Collector, Needed, Presence};
use crate::backups::collection::{COLLECT_INTERVAL, is_past};
use crate::backups::piece::{Digest, short};
use crate::backups::thread::try_at_once;
use crate::backups::{BackupError, MAKING_MAX, Progress, Reclaimed};
use crate::s3::Object;

const LEASES: &str = "state/lease/";
const DOOMED: &str = "state/doomed/";
const COLLECTED: &str = "state/collected";

/// Objects in one list: about 1 MiB of text.
const LIST_OBJECTS_MAX: usize = 10_000;
/// Largest list that is read, with room to spare.
const LIST_BYTES_MAX: u64 = 4 << 20;
/// A lease is newer than a list only by this margin: an object may have the time at which its upload began, and servers have many clocks.
const ORDER_MARGIN: Duration = Duration::from_secs(900);
/// By so much the time in a response lags behind that of objects: it is rounded down, and may be cached.
const DATE_LAG: Duration = Duration::from_secs(2);

/// The lease of this task's backup, and the state of the pool just after it was taken.
#[derive(Debug, Default)]
pub(super) struct Lease {
    key: Option<String>,
    doomed: DoomedSet,
    pub(super) has_damage: bool,
}

/// Short digests and tags.
type DoomedSet = BTreeSet<(u64, u64)>;

/// A line in a list.
struct Doomed {
    object: PieceObject,
    size_bytes: u64,
}

fn id(object: &PieceObject) -> (u64, u64) {
    (short(&object.digest), object.tag)
}

impl Lease {
    pub(super) fn presence(&self, objects: &[PieceObject]) -> Presence {
        match objects {
            [] => Presence::Missing,
            _ if objects.iter().all(|object| self.is_doomed(object)) => Presence::Doomed,
            _ => Presence::Kept,
        }
    }

    pub(super) fn is_doomed(&self, object: &PieceObject) -> bool {
        self.doomed.contains(&id(object))
    }

    /// Does a manifest that names this piece prove that it stays?
    pub(super) fn trusts(&self, digest: &Digest) -> bool {
        let short = short(digest);
        !self.has_damage && self.doomed.range((short, 0)..=(short, u64::MAX)).next().is_none()
    }
}

impl Collector for Bucket {
    fn take_lease(&self, backup: BackupId) -> Result<(), BackupError> {
        // Those of earlier attempts. One that still runs cannot publish then.
        self.delete_leases(backup)?;
        let key = format!("{LEASES}{backup}-{:016x}", random_tag());
        self.touch(&key)?;
        let state = wait(self.client.list(STATE))?;
        let has_damage = state.iter().any(|object| object.key.starts_with(DAMAGE));
        *lock(&self.lease) = Lease { key: Some(key), doomed: self.doomed_in(&state)?, has_damage };
        *lock(&self.inventory) = Inventory::default();
        self.begin_retention()
    }

    fn end_lease(&self, _: BackupId) {
        let Some(key) = lock(&self.lease).key.take() else { return };
        if let Err(error) = wait(self.client.delete(&key)) {
            tracing::warn!(%error, "could not delete the lease of a backup");
        }
    }

    fn collect(&self, needed: Needed<'_>, progress: &Progress) -> Result<u64, BackupError> {
        let now = self.now()?;
        if self.modified(COLLECTED)?.is_some_and(|last| !is_past(now, last, COLLECT_INTERVAL)) {
            return Ok(0);
        }
        self.touch(COLLECTED)?;
        if self.modified(SET_ASIDE)?.is_some_and(|last| is_past(now, last, 2 * MAKING_MAX)) {
            wait(self.client.delete(SET_ASIDE))?;
        }
        // Younger pieces may be those of a failed backup, which its retry will use.
        self.doom(now - 2 * MAKING_MAX, needed, progress)?;
        Ok(self.delete_doomed(needed, progress)?.freed_bytes)
    }

    fn reclaim(&self, needed: Needed<'_>, progress: &Progress) -> Result<Reclaimed, BackupError> {
        let now = self.now()? + DATE_LAG;
        let spared_bytes = self.doom(self.oldest_lease()?.unwrap_or(now), needed, progress)?;
        let mut reclaimed = self.delete_doomed(needed, progress)?;
        reclaimed.leased_bytes += spared_bytes;
        Ok(reclaimed)
    }
}

impl Bucket {
    pub(super) fn delete_leases(&self, backup: BackupId) -> Result<(), BackupError> {
        let leases = wait(self.client.list(&format!("{LEASES}{backup}")))?;
        leases.iter().try_for_each(|lease| wait(self.client.delete(&lease.key)))
    }

    pub(super) fn refuse_lost_lease(&self) -> Result<(), BackupError> {
        let key = lock(&self.lease).key.clone().ok_or(BackupError::LeaseLost)?;
        self.modified(&key)?.map(drop).ok_or(BackupError::LeaseLost)
    }

    /// When the oldest lease was taken. Deletes those whose backups can no longer be published.
    fn oldest_lease(&self) -> Result<Option<SystemTime>, BackupError> {
        let (now, leases) = (self.now()?, wait(self.client.list(LEASES))?);
        let (expired, live): (Vec<_>, Vec<_>) =
            leases.iter().partition(|lease| is_past(now, lease.modified, 2 * MAKING_MAX));
        expired.iter().try_for_each(|lease| wait(self.client.delete(&lease.key)))?;
        Ok(live.iter().map(|lease| lease.modified).min())
    }

    /// Dooms the unneeded pieces that were stored `before` that time. Returns the size of the younger ones.
    fn doom(&self, before: SystemTime, needed: Needed<'_>, progress: &Progress) -> Result<u64, BackupError> {
        let (needed, doomed) = (needed()?, self.doomed_in(&wait(self.client.list(DOOMED))?)?);
        let publish = |list: &[Doomed]| self.write_list(&format!("{DOOMED}{:016x}", random_tag()), list);
        let (mut list, mut spared_bytes) = (Vec::new(), 0);
        self.for_each_piece(progress, |object, Object { size_bytes, modified, .. }| {
            if needed.binary_search(&short(&object.digest)).is_ok() || doomed.contains(&id(&object)) {
                return Ok(());
            }
            if modified < before {
                list.push(Doomed { object, size_bytes });
            } else {
                spared_bytes += size_bytes;
            }
            if list.len() == LIST_OBJECTS_MAX { publish(&std::mem::take(&mut list)) } else { Ok(()) }
        })?;
        if !list.is_empty() {
            publish(&list)?;
        }
        Ok(spared_bytes)
    }

    fn delete_doomed(&self, needed: Needed<'_>, progress: &Progress) -> Result<Reclaimed, BackupError> {
        // The order matters: lists, leases, manifests.
        let (lists, mut reclaimed) = (wait(self.client.list(DOOMED))?, Reclaimed::default());
        if lists.is_empty() {
            return Ok(reclaimed);
        }
        let oldest_lease = self.oldest_lease()?;
        let needed = needed()?;
        let is_needed = |doomed: &Doomed| needed.binary_search(&short(&doomed.object.digest)).is_ok();
        for (number, list) in lists.iter().enumerate() {
            progress.go_on(number as u64, lists.len() as u64)?;
            let (kept, garbage): (Vec<_>, Vec<_>) =
                self.read_list(&list.key)?.into_iter().partition(is_needed);
            let garbage_bytes: u64 = garbage.iter().map(|doomed| doomed.size_bytes).sum();
            if oldest_lease.is_some_and(|taken| taken < list.modified + ORDER_MARGIN) {
                reclaimed.leased_bytes += garbage_bytes;
                continue;
            }
            try_at_once(REQUESTS_AT_ONCE, &garbage, |doomed| wait(self.client.delete(&doomed.object.key())))?;
            reclaimed.freed_bytes += garbage_bytes;
            if kept.is_empty() {
                wait(self.client.delete(&list.key))?;
            } else if !garbage.is_empty() {
                self.write_list(&list.key, &kept)?;
            }
        }
        Ok(reclaimed)
    }

    /// The content of the lists among these objects.
    fn doomed_in(&self, objects: &[Object]) -> Result<DoomedSet, BackupError> {
        let mut all = DoomedSet::new();
        for list in objects.iter().filter(|object| object.key.starts_with(DOOMED)) {
            all.extend(self.read_list(&list.key)?.iter().map(|doomed| id(&doomed.object)));
        }
        Ok(all)
    }

    /// Collectors and backups skip the same damaged lines. If the list is gone, so are its objects.
    fn read_list(&self, key: &str) -> Result<Vec<Doomed>, BackupError> {
        let text = wait(self.client.get(key, LIST_BYTES_MAX))?.unwrap_or_default();
        let parse = |line: &str| {
            let (key, size) = line.split_once(' ')?;
            Some(Doomed { object: PieceObject::parse(key)?, size_bytes: size.parse::<u32>().ok()?.into() })
        };
        Ok(String::from_utf8_lossy(&text).lines().filter_map(parse).collect())
    }

    fn write_list(&self, key: &str, list: &[Doomed]) -> Result<(), BackupError> {
        let lines: Vec<_> =
            list.iter().map(|doomed| format!("{} {}\n", doomed.object.key(), doomed.size_bytes)).collect();
        wait(self.client.put(key, lines.concat().into()))
    }
}
