//! The attempts to make a backup. Each has a snapshot and an order to a host of its own, so that a late report about one attempt is not
//! taken for the result of the next. Their uids are derived from that of the backup.

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::snapshot::Snapshot;
use dunlin_model::task::{Act, Task};
use dunlin_model::{BackupId, Level, SnapshotId, TaskId};
use uuid::Uuid;

use crate::State;

/// The attempt that stores its snapshot in the disks, where nothing interrupts it. That pauses a large VM for seconds, so the attempts
/// before it allow for a stop, a start and two migrations.
pub(super) const LAST: u32 = 5;
/// Position of the attempt's number in uids, bits: within the last eight digits, which are part of names.
const NUMBER_SHIFT: u32 = 24;
/// Distinguishes the uid of the snapshot.
const SNAPSHOT: u128 = 1;
/// Distinguishes the uid of the task that takes the snapshot.
const SNAPSHOT_TASK: u128 = 2;

/// Derives one uid from another. The same call on the result gives the first uid again.
fn related(uid: Uuid, attempt: u32, part: u128) -> Uuid {
    Uuid::from_u128(uid.as_u128() ^ (u128::from(attempt) << NUMBER_SHIFT) ^ part)
}

/// Uid of the present attempt. That of the first one is the backup's own.
pub(super) fn uid(backup: &Backup) -> Uuid {
    related(backup.metadata.uid.0, backup.status.attempt, 0)
}

/// Uid of the snapshot from which a backup is made.
#[must_use]
pub fn snapshot_of(backup: &Backup) -> SnapshotId {
    SnapshotId(related(backup.metadata.uid.0, backup.status.attempt, SNAPSHOT))
}

/// Uid of the task that takes that snapshot.
pub(super) fn snapshot_task(backup: &Backup) -> TaskId {
    TaskId(related(backup.metadata.uid.0, backup.status.attempt, SNAPSHOT_TASK))
}

impl State {
    /// The backup with this uid, if it is being made.
    pub(super) fn unfinished_backup(&self, uid: Uuid) -> Option<&Backup> {
        self.backup(BackupId(uid)).filter(|backup| backup.status.phase == BackupPhase::Creating)
    }

    /// The backup whose snapshot this task takes.
    pub(super) fn backup_awaiting(&self, task: TaskId) -> Option<&Backup> {
        (0..=LAST)
            .filter_map(|attempt| self.unfinished_backup(related(task.0, attempt, SNAPSHOT_TASK)))
            .find(|backup| snapshot_task(backup) == task)
    }

    /// The backup that this task is making.
    #[must_use]
    pub fn backup_made_by(&self, task: &Task) -> Option<&Backup> {
        matches!(task.spec.act, Act::Backup { .. }).then(|| self.unfinished_backup(task.metadata.uid.0))?
    }

    /// The backup that is being made from this snapshot.
    #[must_use]
    pub fn backup_made_from(&self, snapshot: &Snapshot) -> Option<&Backup> {
        let backup = self.backup_named(snapshot.status.backup.as_ref()?)?;
        (backup.status.phase == BackupPhase::Creating && snapshot_of(backup) == snapshot.metadata.uid)
            .then_some(backup)
    }

    /// The id under which a host is told of a task, and reports on it.
    #[must_use]
    pub fn id_on_host(&self, task: &Task) -> TaskId {
        self.backup_made_by(task).map_or(task.metadata.uid, |backup| TaskId(uid(backup)))
    }

    /// Can another attempt follow the present one?
    #[must_use]
    pub fn can_repeat(&self, backup: &Backup) -> bool {
        self.level() >= Level::COPY_BEFORE_WRITE && backup.status.attempt < LAST
    }

    /// Has the present attempt of a backup yet to begin?
    #[must_use]
    pub fn is_waiting(&self, backup: &Backup) -> bool {
        self.level() >= Level::COPY_BEFORE_WRITE
            && self.snapshot(snapshot_of(backup)).is_none()
            && self.order_of(TaskId(backup.metadata.uid.0)).is_none()
    }
}
