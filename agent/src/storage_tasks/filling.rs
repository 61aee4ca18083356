//! Keeps the drivers filling disks from their backups, and notes how far they are.

use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::error::{DriverError, DriverErrorKind};
use dunlin_model::vm::fill::FillProgress;
use dunlin_storage::limits::under_way::UnderWay;

use crate::host::Host;
use crate::vm_table::fills::Unfilled;

/// Interval between two steps for a disk. A copy that has failed starts again with the next.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(host: Arc<Host>) {
    let under_way = UnderWay::default();
    loop {
        for disk in host.vms.unfilled() {
            let Some(turn) = under_way.begin((disk.vm, disk.disk.clone())) else { continue };
            let own = Arc::clone(&host);
            host.spawn(async move {
                step(&own, &disk).await;
                drop(turn);
            });
        }
        host.environment.timer.sleep(STEP_INTERVAL).await;
    }
}

async fn step(host: &Host, of: &Unfilled) {
    let Some(driver) = host.drivers.get(&of.driver) else { return };
    let origin = host.volumes.origin(&host.pools, of.vm, &of.fill).ok();
    match driver.fill_disk(of.vm, of.disk.clone(), origin, of.fill.bandwidth_mib_s).await {
        Ok(progress) => host.vms.note_fill(of, progress),
        Err(DriverError { kind: DriverErrorKind::Refused, message: problem, .. }) => {
            host.vms.note_fill(of, FillProgress { percent: 0, problem });
        }
        Err(error) => tracing::debug!(vm = %of.vm, disk = %of.disk, %error, "a disk is not being filled"),
    }
}
