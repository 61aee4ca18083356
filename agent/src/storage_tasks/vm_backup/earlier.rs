//! Finds out what has changed on a disk since an earlier backup in the same pool, by the log that the disk keeps.
//!
//! If there is any doubt, the whole disk is read, and the backup says why.

use std::time::Duration;

use dunlin_drivers::DriverError;
use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::ChangeLog;
use dunlin_model::backup::BackupStatus;
use dunlin_model::desired::BackupPlace;
use dunlin_model::vm::Disk;
use dunlin_model::{BackupId, Name};
use dunlin_storage::backups::{BackupError, EarlierDisk, Progress, backup_of, in_background};
use dunlin_storage::volumes::SnapshotMethod;
use thiserror::Error;

use super::change_logs::ChangeLogs;
use super::making::Making;

/// Pause before a busy VM is asked again.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// Tries to ask it: a snapshot with memory takes a minute or two. To read the whole disk takes longer than all of them.
pub(super) const BUSY_TRIES_MAX: u32 = 300;

/// Why a disk is read completely.
#[derive(Debug, Error)]
pub(super) enum FullRead {
    /// The disk is new to the pool, was reverted, or has moved to another host; or its driver keeps no logs.
    #[error("no changes are recorded since an earlier backup in this storage pool")]
    NoLog,
    /// The disk has no place for a log.
    #[error("only qcow2 disks record their changes")]
    Unable,
    /// QEMU had no time to store the log, or has it on another host.
    #[error(
        "the record of changes since the last backup is lost, because the VM was killed or moved to another host"
    )]
    Broken,
    /// The earlier backup was deleted, or is damaged.
    #[error("the backup since which changes are recorded is no longer in the storage pool")]
    Gone,
    /// The disk belonged to another VM, or the VM to another project: nobody must get to see data of others by this.
    #[error("the backup since which changes are recorded is of another VM")]
    Foreign,
    /// A later backup was complete before this one: its data is too new.
    #[error("a later backup of the VM was complete before this one")]
    Later,
    /// The driver cannot read the log.
    #[error("the record of changes cannot be read: {0}")]
    Driver(#[from] DriverError),
    /// The earlier backup cannot be read.
    #[error("the last backup cannot be used: {0}")]
    Backup(#[from] BackupError),
}

impl Making<'_> {
    /// Finds the newest earlier backup of a disk, with what has changed since.
    pub(super) async fn find_earlier(&self, disk: &Disk) -> Result<EarlierDisk, FullRead> {
        let logs = self.logs_of(disk).await?;
        let mut tries = 0;
        loop {
            match self.look_for_earlier(&logs).await {
                Err(FullRead::Driver(busy))
                    if busy.kind == DriverErrorKind::Busy && tries < BUSY_TRIES_MAX =>
                {
                    tries += 1;
                }
                found => return found,
            }
            self.pause().await?;
        }
    }

    /// Loads what is needed of its map.
    pub(super) async fn load_map(
        &self,
        earlier: Result<EarlierDisk, FullRead>,
        size_bytes: u64,
    ) -> Result<EarlierDisk, FullRead> {
        let (earlier, store) = (earlier?, self.store.clone());
        Ok(in_background(self.cancel, &|_| (), move |_: &Progress| store.earlier_disk(earlier, size_bytes))
            .await?)
    }

    /// Waits before a busy VM is asked again.
    pub(super) async fn pause(&self) -> Result<(), BackupError> {
        let pause = self.host.environment.timer.sleep(BUSY_INTERVAL);
        self.cancel.run_until_cancelled(pause).await.ok_or(BackupError::Cancelled)
    }

    async fn logs_of(&self, disk: &Disk) -> Result<ChangeLogs<'_>, FullRead> {
        let (found, pool) =
            (self.find(disk).await?, self.host.volumes.pool(&self.host.pools, disk.pool.as_ref()));
        if pool.snapshot(&found) == SnapshotMethod::CopyBeforeWrite {
            return Err(FullRead::Unable);
        }
        Ok(ChangeLogs {
            driver: &**self.driver()?,
            pool,
            vm: self.order.vm,
            disk: found,
            snapshot: self.snapshot,
        })
    }

    async fn look_for_earlier(&self, logs: &ChangeLogs<'_>) -> Result<EarlierDisk, FullRead> {
        let mut reason = None;
        for log in logs.list().await?.into_iter().rev() {
            let of = backup_of(&log.name, &self.backup.spec.pool);
            let Some(earlier) = of.filter(|of| *of != self.backup.metadata.uid) else { continue };
            match self.since(earlier, logs, log).await {
                Err(why) => {
                    reason.get_or_insert(why);
                }
                found => return found,
            }
        }
        Err(reason.unwrap_or(FullRead::NoLog))
    }

    async fn since(
        &self,
        earlier: BackupId,
        logs: &ChangeLogs<'_>,
        log: ChangeLog,
    ) -> Result<EarlierDisk, FullRead> {
        if !log.is_whole {
            return Err(FullRead::Broken);
        }
        let store = self.store.clone();
        let found =
            in_background(self.cancel, &|_| (), move |_: &Progress| store.find_outline(earlier)).await?;
        let manifest = found.ok_or(FullRead::Gone)?;
        refuse_other(&manifest.backup.status, &self.backup.status)?;
        let disk = manifest.disks.into_iter().find(|disk| disk.name == log.disk).ok_or(FullRead::Gone)?;
        Ok(EarlierDisk { backup: earlier, disk, changes: logs.read(log, self.host.volumes.sockets()).await? })
    }

    /// After a backup its disks drop the logs of earlier ones in the same pool. If it has failed, they drop its own log. What cannot be
    /// dropped now is dropped after the next backup.
    pub(super) async fn drop_logs(&self, is_made: bool) {
        for disk in &self.snapshot.disks {
            if let Err(error) = self.drop_logs_of(disk, is_made).await {
                tracing::debug!(disk = %disk.name, %error, "a record of changes that no backup needs is still on the disk");
            }
        }
    }

    async fn drop_logs_of(&self, disk: &Disk, is_made: bool) -> Result<(), FullRead> {
        let logs = match self.logs_of(disk).await {
            Err(FullRead::Unable) => return Ok(()),
            logs => logs?,
        };
        if is_made {
            logs.keep_snapshot(&BackupPlace {
                uid: self.backup.metadata.uid,
                pool: self.backup.spec.pool.clone(),
            })
            .await?;
        }
        let spent = spent(logs.list().await?, &self.backup.spec.pool, self.backup.metadata.uid, is_made);
        if !spent.is_empty() {
            logs.remove(spent).await?;
        }
        Ok(())
    }
}

/// Refuses a backup that is of another VM, or is not older than this one.
fn refuse_other(its: &BackupStatus, own: &BackupStatus) -> Result<(), FullRead> {
    if its.vm != own.vm || its.project != own.project {
        return Err(FullRead::Foreign);
    }
    if its.taken.is_none() || its.taken >= own.taken { Err(FullRead::Later) } else { Ok(()) }
}

/// The logs that nobody needs after a backup in this pool. One that began after the backup's own log belongs to a later backup, which has
/// overtaken it.
fn spent(mut logs: Vec<ChangeLog>, pool: &Name, own: BackupId, is_made: bool) -> Vec<ChangeLog> {
    let its_own = logs.iter().find(|log| backup_of(&log.name, pool) == Some(own)).map(|log| log.number);
    logs.retain(|log| match backup_of(&log.name, pool) {
        Some(of) if of == own => !is_made,
        Some(_) => is_made && its_own.is_some_and(|its_own| log.number < its_own),
        None => false,
    });
    logs
}

#[cfg(test)]
mod tests {
    use dunlin_model::{Timestamp, VmId};
    use uuid::Uuid;

    use super::*;

    fn status(vm: u128, project: &str, taken: u64) -> BackupStatus {
        BackupStatus {
            vm: Some(VmId(Uuid::from_u128(vm))),
            project: Some(project.parse().unwrap()),
            taken: Some(Timestamp(taken)),
            ..BackupStatus::default()
        }
    }

    /// Of two backups that are made at once, the second one may be complete first. Its data are of a later time.
    #[test]
    fn only_what_was_taken_before_counts() {
        let check = |its: BackupStatus, expected: &str| {
            let refused = refuse_other(&its, &status(1, "a", 20)).err();
            assert_eq!(refused.map_or_else(String::new, |reason| format!("{reason:?}")), expected, "{its:?}");
        };
        check(status(1, "a", 19), "");
        check(status(1, "a", 20), "Later");
        check(status(1, "a", 21), "Later");
        check(BackupStatus { taken: None, ..status(1, "a", 0) }, "Later");
        check(status(2, "a", 19), "Foreign");
        check(status(1, "b", 19), "Foreign");
    }

    /// A backup ends the logs of those before it in its pool, and no others. One that has failed ends its own.
    #[test]
    fn logs_end_with_the_next_backup() {
        let pool: Name = "nas".parse().unwrap();
        let uid = |number: u64| BackupId(Uuid::from_u128(number.into()));
        let log = |number: u64, pool: &str| ChangeLog {
            number,
            name: format!("{pool}/{}", uid(number)),
            disk: "vda".parse().unwrap(),
            is_whole: true,
        };
        let check = |own: u64, is_made: bool, expected: &[u64]| {
            let logs = vec![log(1, "nas"), log(2, "other"), log(3, "nas"), log(4, "nas")];
            let spent = spent(logs, &pool, uid(own), is_made);
            assert_eq!(spent.iter().map(|log| log.number).collect::<Vec<_>>(), expected, "{own} {is_made}");
        };
        check(4, true, &[1, 3]);
        check(3, true, &[1]);
        check(3, false, &[3]);
        check(5, true, &[]);
        check(5, false, &[]);
    }
}
