//! The one exchange of a host at rest: a ping is answered with the pong, the renewal of the lease and new samples, in one write.

use std::time::Duration;

use dunlin_model::ha::Timing;
use dunlin_proto::v1;
use dunlin_proto::v1::from_agent::Message as Up;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::host::{Host, Measured};

/// The leader pings every 2 s, and grants a renewal within 0.2 s. The rest is margin.
const PING_WAIT_MS: u64 = 2_500;

/// Runs until the session has ended. `pings` has the nonce of the last ping.
pub(super) async fn uplink(
    host: &Host,
    mut pings: watch::Receiver<u64>,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let (mut orders, mut measured) = (host.leases.order.subscribe(), host.measured.subscribe());
    let (mut requested, mut renew_at, mut nonce) = (None, Instant::now(), None);
    loop {
        let renewal = host.leases.renewal();
        let due = renewal
            .filter(|(it, _)| nonce.is_some() || requested != Some(it.epoch) || Instant::now() >= renew_at);
        if let Some((renewal, timing)) = due {
            (requested, renew_at) = (Some(renewal.epoch), Instant::now() + renewal_pause(timing));
        }
        let pong = nonce.map(|nonce| Up::Pong(v1::Pong { nonce, now_ms: host.now_ms() }));
        let samples = if nonce.is_some() { new_samples(&mut measured) } else { None };
        for message in
            [pong, due.map(|(renewal, _)| Up::RenewLease(renewal.into())), samples].into_iter().flatten()
        {
            if outgoing.send(v1::FromAgent { message: Some(message) }).await.is_err() {
                return;
            }
        }
        nonce = tokio::select! {
            Ok(()) = pings.changed() => Some(*pings.borrow_and_update()),
            _ = orders.changed() => None,
            () = sleep_until(renew_at), if renewal.is_some() => None,
        };
    }
}

/// How long a renewal waits for the next ping. The lease daemon of every release expects a grant within half of the time after which a
/// host counts as silent, so a short lease cannot wait.
fn renewal_pause(timing: Timing) -> Duration {
    let can_wait = timing.silence_ms() / 2 >= PING_WAIT_MS;
    Duration::from_millis(if can_wait { PING_WAIT_MS } else { timing.renew_every_ms() })
}

fn new_samples(measured: &mut watch::Receiver<Measured>) -> Option<Up> {
    measured.has_changed().ok().filter(|is_new| *is_new)?;
    let Measured { at_ms, samples, traffic, machine } = measured.borrow_and_update().clone();
    if samples.is_empty() && machine.is_none() {
        return None;
    }
    let samples = samples.into_iter().map(Into::into).collect();
    let traffic = traffic.into_iter().map(Into::into).collect();
    Some(Up::Samples(v1::Samples { samples, at_ms, traffic, host: machine.map(Into::into) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_lease_waits_for_pings() {
        assert_eq!(
            [6, 14, 15, 60].map(|lease_s| renewal_pause(Timing::of(lease_s)).as_millis()),
            [400, 933, 2_500, 2_500]
        );
    }
}
