//! What follows when a host meets missing or damaged data outside a verification: in a restore, or in a backup that builds on it.
//!
//! The damaged piece is set aside, so that the next backup with the same data stores it anew. Then the damage flag gets the present
//! time. Every host reports that time, and the leader has the pool checked for all backups that lack a piece.
//!
//! Where one piece has rotted, others may have. So a backup reads every piece that it builds on, unless that was stored or read by a
//! backup since the damage was met. A verification reads them all, and clears the flag.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use dunlin_model::Timestamp;

use super::piece::Digest;
use super::{BackupError, Store};

/// What one backup or restore knows of damage in its pool.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// It has met some itself.
    is_met: AtomicBool,
    /// When any host had last met some as it began.
    reported: Mutex<Option<SystemTime>>,
}

impl Store {
    /// When a host last met damage in the pool. None: not since the last verification began.
    pub(crate) fn damage_met(&self) -> Option<Timestamp> {
        timestamp(self.backend.damage_flag()?)
    }

    /// Reads when damage was last met, before a backup builds on any piece.
    pub(super) fn recall_damage(&self) {
        if let Ok(mut reported) = self.damage.reported.lock() {
            *reported = self.backend.damage_flag();
        }
    }

    pub(super) fn suspects_damage(&self) -> bool {
        self.has_met_damage() || !self.damage.reported.lock().is_ok_and(|reported| reported.is_none())
    }

    /// Notes that a file which a backup needs is missing or damaged.
    pub(crate) fn note_damage(&self) {
        self.damage.is_met.store(true, Ordering::Relaxed);
    }

    /// Was damage noted?
    pub(crate) fn has_met_damage(&self) -> bool {
        self.damage.is_met.load(Ordering::Relaxed)
    }

    /// Tells all hosts that damage was met. It is called when the work has ended, because a backup may repair what it meets.
    pub fn report_damage(&self) -> Result<(), BackupError> {
        // This refuses a share that is not mounted, where everything is missing.
        self.prepare()?;
        self.backend.set_damage_flag(true)
    }

    /// Ends the distrust after a verification that began when damage was last `met`, unless more was met since.
    pub(super) fn forget_damage(&self, met: Option<Timestamp>) {
        if met.is_some() && self.damage_met() == met {
            // If it stays, backups only read more than they have to.
            let _ = self.backend.set_damage_flag(false);
        }
    }

    /// The content of a piece that a backup names. If it is missing or damaged, that is noted.
    pub(super) fn fetch(&self, digest: &Digest) -> Result<Vec<u8>, BackupError> {
        let found = self.get(digest);
        match &found {
            Err(BackupError::Gone { .. }) => self.note_damage(),
            Err(BackupError::Damaged { path, .. }) => {
                self.note_damage();
                if let Err(error) = self.set_aside(digest, path) {
                    tracing::error!(%error, "could not set a damaged piece of a backup aside");
                }
            }
            _ => {}
        }
        found
    }

    /// Reads a piece on which a backup is about to build, if it is under suspicion, and sets it aside if it is damaged. False: it is
    /// known to be unusable.
    pub(super) fn vet(&self, digest: &Digest) -> Result<bool, BackupError> {
        let reported = self.damage.reported.lock().ok().and_then(|reported| *reported);
        let is_older = |met| self.backend.kept_at(digest).is_none_or(|renewed| renewed <= met);
        if !self.has_met_damage() && !reported.is_some_and(is_older) {
            return Ok(true);
        }
        match self.get(digest) {
            Err(BackupError::Damaged { path, .. }) => {
                self.note_damage();
                self.set_aside(digest, &path).map(|is_damaged| !is_damaged)
            }
            Ok(_) => Ok(true),
            Err(BackupError::Gone { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// A time of the storage, as hosts report it.
pub(crate) fn timestamp(time: SystemTime) -> Option<Timestamp> {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Timestamp(u64::try_from(since_1970.as_millis()).ok()?).min(Timestamp::MAX))
}
