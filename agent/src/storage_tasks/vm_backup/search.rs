//! Searches a storage pool for what can be recovered from it. The leader gets a report on some finds at a time.

use std::sync::Arc;

use dunlin_model::Name;
use dunlin_model::backup::BackupReport;
use dunlin_model::desired::ActOrder;
use dunlin_model::recovery::{PoolFinds, RecoverOrder};
use dunlin_storage::backups::{BackupError, Progress, in_background};
use dunlin_storage::pool_search::{Place, Search};
use tokio_util::sync::CancellationToken;

use super::directory;
use crate::host::Host;

pub(super) async fn search(
    host: &Host,
    order: &ActOrder,
    asked: &RecoverOrder,
    cancel: &CancellationToken,
) -> Result<PoolFinds, BackupError> {
    let directory = directory(host, &asked.pool, cancel).await?;
    let own = Place::new(asked.pool.clone(), &directory, &host.config.name);
    let search = Arc::new(Search { own, others: others(host, &asked.pool) });
    let say = |percent: u64| {
        host.backups.tell(order.task, |report| {
            report.progress_percent = u32::try_from(percent).unwrap_or(100);
            report.message = "looking through the pool".to_owned();
        });
    };
    let mut after = asked.after;
    loop {
        let own = Arc::clone(&search);
        let finds = in_background(cancel, &say, move |progress: &Progress| own.next(after, progress)).await?;
        let Some(last) = finds.up_to.filter(|_| !finds.is_last) else { return Ok(finds) };
        host.backups.tell(order.task, |report| report.backup = Some(BackupReport::Recovered(finds)));
        let heard = cancel.run_until_cancelled(host.backups.heard(order.task, last)).await;
        heard.ok_or(BackupError::Cancelled)?;
        after = Some(last);
    }
}

/// The other pools that this host has: a VM may have disks there too.
fn others(host: &Host, but: &Name) -> Vec<Place> {
    let orders = Arc::clone(&host.pools.orders.borrow().by_name);
    let names = orders.keys().filter(|name| *name != but);
    let place =
        |name: &Name| Some(Place::new(name.clone(), &host.pools.directory(name).ok()?, &host.config.name));
    names.filter_map(place).collect()
}
