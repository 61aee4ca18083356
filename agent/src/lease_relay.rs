//! Passes orders and renewals on to the lease daemon, and its reports back.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::ha::lease::LeaseReport;
use tokio::time::Instant;

use crate::host::Host;
use crate::lease::link::exchange;
use crate::lease::order::{GuestProcess, Order, Request};
use crate::metrics;

/// How often the daemon is asked when nothing happens. With highly available VMs every grant is passed on before that.
const POLL_EVERY: Duration = Duration::from_secs(5);
/// Pause after a request has failed.
const RETRY_EVERY: Duration = Duration::from_millis(500);
/// A daemon that has not answered for so long is reported as missing. Its restart takes less.
const MISSING_AFTER: Duration = Duration::from_secs(3);

/// Runs until the agent ends.
pub(crate) async fn run(host: Arc<Host>) {
    let leases = &host.leases;
    let (mut orders, mut grants) = (leases.order.subscribe(), leases.grant.subscribe());
    let mut failing_since: Option<Instant> = None;
    loop {
        let order = orders.borrow_and_update().clone();
        let request = Request {
            processes: processes(&host, order.as_ref()),
            order,
            grant: *grants.borrow_and_update(),
        };
        let response = exchange(&host.config.data_dir, &request).await;
        failing_since = response.is_err().then(|| failing_since.unwrap_or_else(Instant::now));
        let is_missing = failing_since.is_some_and(|since| since.elapsed() >= MISSING_AFTER);
        if let Some(report) = response.ok().or_else(|| is_missing.then(LeaseReport::default)) {
            metrics::GUARDED.set(report.guests.len() as u64);
            leases.report.send_if_modified(|known| known.replace(report.clone()) != Some(report));
        }
        let pause = if failing_since.is_some() && !is_missing { RETRY_EVERY } else { POLL_EVERY };
        tokio::select! {
            _ = orders.changed() => {}
            _ = grants.changed() => {}
            () = leases.started.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn processes(host: &Host, order: Option<&Order>) -> Vec<GuestProcess> {
    let process = |vm| {
        let guest = host.vms.look(vm)?.guest.filter(|guest| !guest.has_ended())?;
        Some(GuestProcess { vm, incarnation: guest.incarnation, pid: guest.pid? })
    };
    order.into_iter().flat_map(Order::leased).filter_map(process).collect()
}
