//! The work on backups that this host was ordered to do, and the progress of each task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_model::backup::{BackupOrder, CopyOrder};
use dunlin_model::desired::{ActOrder, SnapshotOrder};
use dunlin_model::observed::ActReport;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{Name, SnapshotId, TaskId, VmId};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::limits::queues::Queues;

/// Backups made at the same time in one pool. Each keeps two disks busy, that of the VM and that of the pool; more would slow guests down.
const BACKUPS_MAX: usize = 2;
/// Verifications of a pool at the same time. They have a queue of their own: a check may take a day, and the snapshot of a backup that waits
/// grows.
const CHECKS_MAX: usize = 1;
/// Searches for VMs, quick checks and clean-ups in a pool at the same time. They have a queue of their own: a user waits for them, and they take minutes at most.
const SEARCHES_MAX: usize = 1;

/// One task.
#[derive(Clone, Debug)]
pub struct Job {
    pub report: ActReport,
    /// The VM and the snapshot of which it makes a backup, if it does.
    source: Option<(VmId, SnapshotOrder)>,
    /// For a check or a search: the last backup or folder of which the leader has the report.
    checked: Option<Uuid>,
    cancel: CancellationToken,
}

/// What follows from new orders.
#[derive(Debug, Default)]
pub struct Followed {
    /// The tasks to begin, each with the token that cancels it.
    pub begun: Vec<(ActOrder, CancellationToken)>,
    /// Snapshots of which no backup is made any more.
    pub ended: Vec<(VmId, SnapshotOrder)>,
}

/// All tasks on backups, and the queues in which they wait.
#[derive(Debug, Default)]
pub struct Jobs {
    table: watch::Sender<BTreeMap<TaskId, Job>>,
    backups: Queues<Option<Name>>,
    checks: Queues<Name>,
    searches: Queues<Name>,
}

impl Jobs {
    /// Takes in all orders that there are now. A task without an order is cancelled, and forgotten once it has ended.
    pub fn follow(&self, orders: Vec<ActOrder>) -> Followed {
        let Followed { mut begun, mut ended } = Followed::default();
        self.table.send_if_modified(|table| {
            let mut is_news = false;
            table.retain(|task, job| {
                let order = orders.iter().find(|order| order.task == *task);
                if order.is_none_or(|order| order.cancel) {
                    job.cancel.cancel();
                }
                let checked = order.and_then(checked);
                is_news |= job.checked != checked;
                job.checked = checked;
                let stays = order.is_some() || !job.report.phase.is_terminal();
                if !stays {
                    ended.extend(job.source.take());
                }
                stays
            });
            for order in orders.into_iter().filter(|order| !table.contains_key(&order.task)) {
                let cancel = CancellationToken::new();
                if order.cancel {
                    cancel.cancel();
                }
                begun.push((order, cancel));
            }
            for (order, cancel) in &begun {
                let source = order.snapshot.clone().map(|snapshot| (order.vm, snapshot));
                let (report, cancel) = (waiting(order.task), cancel.clone());
                table.insert(order.task, Job { report, source, checked: checked(order), cancel });
            }
            is_news || !begun.is_empty()
        });
        Followed { begun, ended }
    }

    /// The queue in which a task waits for its turn.
    pub fn turns(&self, order: &ActOrder) -> Arc<Semaphore> {
        match &order.backup {
            Some(BackupOrder::Check(asked)) if order.act == (Act::CheckBackups { verify: true }) => {
                self.checks.of(asked.pool.clone(), CHECKS_MAX)
            }
            Some(BackupOrder::Check(asked)) => self.searches.of(asked.pool.clone(), SEARCHES_MAX),
            Some(BackupOrder::Reclaim(asked)) => self.searches.of(asked.pool.clone(), SEARCHES_MAX),
            Some(BackupOrder::Recover(asked)) => self.searches.of(asked.pool.clone(), SEARCHES_MAX),
            Some(BackupOrder::Make(backup) | BackupOrder::Copy(CopyOrder { backup, .. })) => {
                self.backups.of(Some(backup.spec.pool.clone()), BACKUPS_MAX)
            }
            None => self.backups.of(None, BACKUPS_MAX),
        }
    }

    /// Changes the report of a task.
    pub fn tell(&self, task: TaskId, change: impl FnOnce(&mut ActReport)) {
        self.table.send_if_modified(|table| {
            let Some(job) = table.get_mut(&task) else { return false };
            change(&mut job.report);
            true
        });
    }

    /// Is a disk of that snapshot being read, or about to be? Then the snapshot must not be removed.
    pub fn are_reading(&self, snapshot: SnapshotId) -> bool {
        self.needed().contains(&snapshot)
    }

    /// All such snapshots.
    pub fn needed(&self) -> BTreeSet<SnapshotId> {
        let table = self.table.borrow();
        let under_way = table.values().filter(|job| !job.report.phase.is_terminal());
        under_way.filter_map(|job| Some(job.source.as_ref()?.1.uid)).collect()
    }

    /// Waits until the leader has the reports up to that backup or folder.
    pub async fn heard(&self, task: TaskId, last: Uuid) {
        let mut table = self.table.subscribe();
        let is_heard =
            |table: &BTreeMap<TaskId, Job>| table.get(&task).is_none_or(|job| job.checked >= Some(last));
        // An error means that the table is gone, and nobody waits.
        let _ = table.wait_for(is_heard).await;
    }

    /// All tasks, and their changes.
    pub fn watch(&self) -> watch::Receiver<BTreeMap<TaskId, Job>> {
        self.table.subscribe()
    }
}

fn checked(order: &ActOrder) -> Option<Uuid> {
    match order.backup.as_ref()? {
        BackupOrder::Make(_) | BackupOrder::Copy(_) | BackupOrder::Reclaim(_) => None,
        BackupOrder::Check(asked) => asked.after.map(|backup| backup.0),
        BackupOrder::Recover(asked) => asked.after,
    }
}

fn waiting(task: TaskId) -> ActReport {
    let message = "waits for its turn on its host".to_owned();
    let phase = TaskPhase::Running;
    ActReport {
        task,
        phase,
        progress_percent: 0,
        message,
        size: None,
        backup: None,
        boot_entries: Default::default(),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::Incarnation;
    use dunlin_model::backup::CheckOrder;
    use dunlin_model::capabilities::DriverName;

    use super::*;

    fn order(backup: Option<BackupOrder>) -> ActOrder {
        ActOrder {
            task: TaskId(Uuid::from_u128(1)),
            vm: VmId(Uuid::from_u128(2)),
            incarnation: Incarnation(1),
            act: Act::CheckBackups { verify: true },
            cancel: false,
            snapshot: None,
            backup,
            disk_move: None,
            pool: None,
        }
    }

    /// A check that takes all day holds up no backup, and no other pool.
    #[test]
    fn a_check_takes_no_turn_of_a_backup() {
        let check = |pool: &str| {
            order(Some(BackupOrder::Check(CheckOrder {
                pool: pool.parse().unwrap(),
                after: None,
                known: Default::default(),
            })))
        };
        let jobs = Jobs::default();
        let _turn = jobs.turns(&check("nas")).try_acquire_owned().unwrap();
        assert!(jobs.turns(&check("nas")).try_acquire().is_err());
        assert!(jobs.turns(&check("fast")).try_acquire().is_ok());
        assert_eq!(jobs.turns(&order(None)).available_permits(), BACKUPS_MAX);
    }

    /// A snapshot is released once, and not before its backup has ended and is not ordered any more.
    #[test]
    fn a_snapshot_is_over_once() {
        let uid = SnapshotId(Uuid::from_u128(3));
        let snapshot = SnapshotOrder {
            uid,
            driver: DriverName::Qemu,
            memory: false,
            quiesce: false,
            quiesce_optional: false,
            copy_before_write: false,
            disks: Vec::new(),
            backup: None,
            memory_pool: None,
            boot_files: Vec::new(),
        };
        let order = ActOrder { snapshot: Some(snapshot), ..order(None) };
        let (jobs, task) = (Jobs::default(), order.task);
        let ended = |orders: &[&ActOrder]| {
            let Followed { ended, .. } = jobs.follow(orders.iter().copied().cloned().collect());
            ended.into_iter().map(|(_, snapshot)| snapshot.uid).collect::<Vec<_>>()
        };
        assert!(ended(&[&order]).is_empty());
        assert!(ended(&[]).is_empty(), "it is still at it");
        jobs.tell(task, |report| report.phase = TaskPhase::Failed);
        assert!(ended(&[&order]).is_empty(), "it may have to begin anew");
        assert_eq!((ended(&[]), ended(&[])), (vec![uid], vec![]));
    }
}
