//! Locks each backup and all pieces that it names, so that nobody with the pool's credentials can destroy them.
//!
//! Pieces are locked before their manifest. So a manifest that is locked until some time proves the same of its pieces, and a backup that
//! builds on it sends no request for them. All backups of one generation get the same time, so each piece is locked once in a generation.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use super::{Bucket, REQUESTS_AT_ONCE, lock, wait};
use crate::backups::BackupError;
use crate::backups::backend::{Backend as _, Pieces as _};
use crate::backups::piece::Digest;
use crate::backups::thread::try_at_once;

/// Locks end at midnight, UTC.
const DAY_S: u64 = 24 * 3600;
/// Length of a generation, days. A longer one saves requests, and keeps data for longer than was asked.
const GENERATION_DAYS: u64 = 10;

/// The locks of the backup that a task makes.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// None: the pool locks nothing, or the task makes no backup.
    pub(super) until: Option<SystemTime>,
    /// It has read a manifest whose lock ends earlier.
    pub(super) has_older_base: bool,
    /// Pieces that an earlier backup has locked for long enough.
    inherited: HashSet<Digest>,
}

impl Retention {
    /// Notes a piece that is taken over from an earlier manifest.
    pub(super) fn inherit(&mut self, digest: &Digest) {
        if self.until.is_some() && !self.has_older_base {
            self.inherited.insert(*digest);
        }
    }
}

/// When the lock of something that is written at `now` ends.
fn lock_end(now: SystemTime, lock_days: u32) -> SystemTime {
    let today = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() / DAY_S;
    let next_generation = (today / GENERATION_DAYS + 1) * GENERATION_DAYS;
    SystemTime::UNIX_EPOCH + Duration::from_secs((next_generation + u64::from(lock_days)) * DAY_S)
}

impl Bucket {
    /// Until when to lock what is written now, by the clock of the server.
    pub(super) fn lock_end(&self) -> Result<Option<SystemTime>, BackupError> {
        self.client.lock_days().map(|days| Ok(lock_end(self.now()?, days))).transpose()
    }

    pub(super) fn begin_retention(&self) -> Result<(), BackupError> {
        let until = self.lock_end()?;
        *lock(&self.retention) = Retention { until, ..Retention::default() };
        Ok(())
    }

    /// Notes a manifest on which the backup may build.
    pub(super) fn note_base(&self, key: &str) -> Result<(), BackupError> {
        let Some(until) = lock(&self.retention).until else { return Ok(()) };
        let is_locked = wait(self.client.is_locked(key, until))?;
        lock(&self.retention).has_older_base |= !is_locked;
        Ok(())
    }

    /// Locks those of the pieces that the backup has neither uploaded nor inherited.
    pub(super) fn lock_pieces(&self, digests: &[&Digest]) -> Result<(), BackupError> {
        let Some(until) = lock(&self.retention).until else { return Ok(()) };
        let is_open = |digest: &&Digest| {
            let is_inherited = lock(&self.retention).inherited.contains(*digest);
            !is_inherited && !lock(&self.inventory).uploaded.contains(*digest)
        };
        let mut open: Vec<&Digest> = digests.iter().copied().filter(is_open).collect();
        open.sort_unstable();
        open.dedup();
        let locked = try_at_once(REQUESTS_AT_ONCE, &open, |digest| {
            let mut objects = self.objects_of(digest)?;
            objects.retain(|object| !lock(&self.lease).is_doomed(object));
            if objects.is_empty() {
                // The next backup does not trust the manifest that names it.
                self.set_damage_flag(true)?;
                return Err(BackupError::SetAside { path: self.piece(digest) });
            }
            objects.iter().try_for_each(|object| wait(self.client.lock(&object.key(), until)))
        });
        locked.map(drop)
    }

    /// Writes an object, and checks its lock: some servers ignore the request for one.
    pub(super) fn write_locked(
        &self,
        key: &str,
        bytes: Vec<u8>,
        until: Option<SystemTime>,
    ) -> Result<(), BackupError> {
        wait(self.client.put_locked(key, bytes, until))?;
        let Some(until) = until else { return Ok(()) };
        if wait(self.client.is_locked(key, until))? {
            return Ok(());
        }
        wait(self.client.delete(key))?;
        Err(BackupError::NotLocked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_lasts_at_least_its_days_and_at_most_a_generation_more() {
        let day = |days: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(days * DAY_S);
        let second = Duration::from_secs(1);
        assert_eq!(
            [day(20), day(30) - second, day(30)].map(|now| lock_end(now, 7)),
            [day(37), day(37), day(47)]
        );
    }
}
