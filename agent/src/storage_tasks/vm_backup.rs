//! Carries out tasks on backups: stores the disks of a snapshot in a pool, copies and checks backups, frees space, and searches a pool for
//! VMs that can be recovered. Guests run on meanwhile, and never wait for the pool.

mod change_logs;
mod earlier;
mod firmware;
mod leftovers;
mod making;
mod reader;
mod search;

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::backup::{BackupOrder, BackupReport, CheckOrder, CheckedBackups, CopyOrder, ReclaimOrder};
use dunlin_model::desired::ActOrder;
use dunlin_model::observed::ActReport;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::{BackupId, Name};
use dunlin_storage::backups::{BackupError, Followed, Known, Progress, Reclaimed, Store, in_background};
use dunlin_storage::pools::Pools;
use tokio_util::sync::CancellationToken;

use self::making::Making;
use crate::host::Host;

/// Pause between two tries to reach the pool.
const POOL_INTERVAL: Duration = Duration::from_secs(1);
/// Tries to reach the pool. An agent that has just started has not checked it yet, which takes some seconds; one that is away for a minute
/// is away for longer.
const POOL_TRIES_MAX: u32 = 60;

/// The result of a task.
enum Done {
    /// The leader stores it.
    Report(BackupReport),
    /// It is only told to the user.
    Reclaimed(Reclaimed),
}

/// Begins the tasks that are ordered, cancels those that are not ordered any more, and removes what they have left.
pub(crate) fn follow(host: &Arc<Host>, orders: Vec<ActOrder>) {
    let Followed { begun, ended } = host.backups.follow(orders);
    for (vm, snapshot) in ended {
        let own = Arc::clone(host);
        host.spawn(async move { leftovers::clear(&own, vm, &snapshot).await });
    }
    for (order, cancel) in begun {
        let own = Arc::clone(host);
        host.spawn(async move {
            let done = carry_out(&own, &order, &cancel).await;
            let (task, act) = (order.task, order.act.as_str());
            match &done {
                Ok(Done::Report(BackupReport::Interrupted(why))) => {
                    tracing::info!(%task, why, "a backup was interrupted");
                }
                Ok(_) => tracing::info!(%task, act, "a task is done"),
                Err(error) => tracing::warn!(%task, act, %error, "a task failed"),
            }
            own.backups.tell(task, |report| end(report, done));
        });
    }
}

fn end(report: &mut ActReport, done: Result<Done, BackupError>) {
    (report.phase, report.message) = match &done {
        Ok(Done::Report(BackupReport::Interrupted(why))) => (TaskPhase::Failed, why.clone()),
        Ok(Done::Report(_)) => (TaskPhase::Succeeded, String::new()),
        Ok(Done::Reclaimed(reclaimed)) => (TaskPhase::Succeeded, reclaimed.to_string()),
        Err(error @ BackupError::Cancelled) => (TaskPhase::Cancelled, error.to_string()),
        Err(error) => (TaskPhase::Failed, error.to_string()),
    };
    report.progress_percent = if report.phase == TaskPhase::Succeeded { 100 } else { 0 };
    report.backup = if let Ok(Done::Report(found)) = done { Some(found) } else { None };
}

async fn carry_out(
    host: &Arc<Host>,
    order: &ActOrder,
    cancel: &CancellationToken,
) -> Result<Done, BackupError> {
    let turns = host.backups.turns(order);
    let _turn = cancel.run_until_cancelled(turns.acquire()).await.ok_or(BackupError::Cancelled)?;
    match (&order.backup, &order.snapshot) {
        (Some(BackupOrder::Make(backup)), Some(snapshot)) => {
            let store = target(host, &backup.spec.pool, cancel).await?;
            let making = Making { host, order, backup, snapshot, store, cancel };
            match making.run().await {
                Err(error) if making.is_interruption(&error) => {
                    Ok(Done::Report(BackupReport::Interrupted(error.to_string())))
                }
                made => made.map(BackupReport::Made).map(Done::Report),
            }
        }
        (Some(BackupOrder::Copy(copy_order)), _) => {
            copy(host, order, copy_order, cancel).await.map(Done::Report)
        }
        (Some(BackupOrder::Check(asked)), _) => {
            check(host, order, asked, cancel).await.map(BackupReport::Checked).map(Done::Report)
        }
        (Some(BackupOrder::Recover(asked)), _) => {
            search::search(host, order, asked, cancel).await.map(BackupReport::Recovered).map(Done::Report)
        }
        (Some(BackupOrder::Reclaim(asked)), _) => {
            reclaim(host, order, asked, cancel).await.map(Done::Reclaimed)
        }
        _ => Err(BackupError::Missing("its details are missing".to_owned())),
    }
}

async fn copy(
    host: &Host,
    order: &ActOrder,
    copy: &CopyOrder,
    cancel: &CancellationToken,
) -> Result<BackupReport, BackupError> {
    let stores =
        [store(host, &copy.from, cancel).await?, target(host, &copy.backup.spec.pool, cancel).await?];
    let report_progress = |percent: u64| {
        host.backups.tell(order.task, |report| {
            report.progress_percent = u32::try_from(percent).unwrap_or(100);
            report.message = format!("copying from storage pool {}", copy.from);
        });
    };
    let ([from, to], own) = (stores.clone(), copy.clone());
    let work = move |progress: &Progress| to.copy_backup(&from, &own, progress);
    let copied = in_background(cancel, &report_progress, work).await;
    for store in &stores {
        host.pools.report_damage(store).await;
    }
    Ok(BackupReport::Made(making::figures(&copied?)))
}

/// Checks the backups in a pool. The leader gets a report on some at a time.
async fn check(
    host: &Host,
    order: &ActOrder,
    asked: &CheckOrder,
    cancel: &CancellationToken,
) -> Result<CheckedBackups, BackupError> {
    let store = store(host, &asked.pool, cancel).await?;
    let verify = matches!(order.act, Act::CheckBackups { verify: true });
    let say = |percent: u64| {
        host.backups.tell(order.task, |report| {
            report.progress_percent = u32::try_from(percent).unwrap_or(100);
            report.message = "reading backups".to_owned();
        });
    };
    let (mut after, mut known) = (asked.after, Known::default());
    loop {
        let (own, listing) = (store.clone(), (order.act == Act::ListBackups).then(|| asked.clone()));
        let look = move |progress: &Progress| {
            let checked = match listing {
                Some(listing) => own.list_news(&listing, after)?,
                None => own.check(after, verify, &mut known, progress)?,
            };
            Ok::<_, BackupError>((checked, known))
        };
        let (checked, learned) = in_background(cancel, &say, look).await?;
        known = learned;
        if checked.is_last {
            host.pools.look_again.notify_waiters();
            return Ok(checked);
        }
        // None: all of them were removed meanwhile.
        let Some(last) = checked.backups.last().map(|backup| backup.uid) else { continue };
        host.backups.tell(order.task, |report| report.backup = Some(BackupReport::Checked(checked)));
        let heard = cancel.run_until_cancelled(host.backups.heard(order.task, last.0)).await;
        heard.ok_or(BackupError::Cancelled)?;
        after = Some(last);
    }
}

/// Frees the space in a pool that no backup needs.
async fn reclaim(
    host: &Host,
    order: &ActOrder,
    asked: &ReclaimOrder,
    cancel: &CancellationToken,
) -> Result<Reclaimed, BackupError> {
    let (store, deleted) = (store(host, &asked.pool, cancel).await?, asked.deleted.clone());
    let say = |percent: u64| {
        host.backups.tell(order.task, |report| {
            report.progress_percent = u32::try_from(percent).unwrap_or(100);
            report.message = "removing data that no backup needs".to_owned();
        });
    };
    let work = move |progress: &Progress| {
        // The keeper of the pool may not have got to them yet. No two objects have the same UID, so those of other kinds name no file.
        deleted
            .into_iter()
            .try_for_each(|uid| store.remove(BackupId(uid)))
            .map_err(|e| BackupError::Missing(format!("a deleted backup cannot be removed: {e}")))?;
        store.reclaim(progress)
    };
    let reclaimed = in_background(cancel, &say, work).await;
    host.pools.look_again.notify_waiters();
    reclaimed
}

/// The backups in a pool that this host has.
async fn store(host: &Host, pool: &Name, cancel: &CancellationToken) -> Result<Store, BackupError> {
    when_ready(host, pool, cancel, Pools::store).await
}

/// The same for a new backup.
async fn target(host: &Host, pool: &Name, cancel: &CancellationToken) -> Result<Store, BackupError> {
    let store = when_ready(host, pool, cancel, Pools::writable_store).await?;
    Ok(store.with_pages(*host.level.borrow() >= dunlin_model::Level::SITES))
}

/// Opens a pool, and waits a while for one that this host has not got yet.
async fn when_ready<T>(
    host: &Host,
    pool: &Name,
    cancel: &CancellationToken,
    open: fn(&Pools, &Name) -> Result<T, String>,
) -> Result<T, BackupError> {
    let mut tries = 0;
    loop {
        match open(&host.pools, pool) {
            Ok(opened) => return Ok(opened),
            Err(why) if tries == POOL_TRIES_MAX => return Err(BackupError::Pool { pool: pool.clone(), why }),
            Err(_) => tries += 1,
        }
        let waited = cancel.run_until_cancelled(host.environment.timer.sleep(POOL_INTERVAL)).await;
        waited.ok_or(BackupError::Cancelled)?;
    }
}
