//! Renews the certificate of a controller, keeps its trusted authorities and the operator's certificate up to date, and replaces and drops
//! authorities.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Timestamp;
use dunlin_state::{Command, Trust, TrustChange};
use tokio::time::Instant;

use dunlin_service::calls::{Node, renew_own, rotate_authority};

/// How often it is checked whether something has to be done. Certificates are valid for days, but a new authority waits for this.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause after a renewal that failed: the certificate is still valid for a week, and there may be no leader.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Pause after a renewal whose certificate is due again at once: the leader's clock and this one differ, and every renewal is written to
/// the log.
const APART_AFTER: Duration = Duration::from_secs(60);
/// How often the files of the operator's certificate are read: whoever has replaced them wants to see it soon.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The authority is replaced when it has less than this left, ms: a year, in which every holder gets a certificate of the next one.
const ROTATE_BEFORE_MS: u64 = 365 * 24 * 3600 * 1000;

/// Runs until the controller stops.
pub(crate) async fn keep(node: Arc<Node>) {
    node.closing.run_until_cancelled(async { tokio::join!(follow(&node), reload_public(&node)) }).await;
}

async fn reload_public(node: &Node) {
    let Some(public) = &node.keys.public else { return };
    let mut has_failed = false;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let reloaded = public.reload();
        if let (Err(error), false) = (&reloaded, has_failed) {
            tracing::warn!(%error, "the public certificate stays as it was");
        }
        has_failed = reloaded.is_err();
    }
}

async fn follow(node: &Node) {
    let mut views = node.replica.watch();
    let mut seen = None;
    let mut renew_from = Instant::now();
    loop {
        let (time, believed) = {
            let view = views.borrow_and_update();
            (view.time(), view.trust().clone())
        };
        node.time.follow(time);
        if seen != Some(believed.epoch()) {
            match node.keys.follow(&believed) {
                Ok(()) => seen = Some(believed.epoch()),
                Err(error) => tracing::error!(%error, "cannot load the cluster's authorities"),
            }
        }
        node.keys.note_issued(&believed);
        // Also here, and not only at the start: a controller that was off for long may apply its log after that.
        if let Err(error) = node.keys.mend(&believed) {
            tracing::error!(%error, "the certificate of this controller has expired and could not be replaced");
        }
        let is_due = node.keys.is_due() || is_refused_by_libvirt(node) || lacks_address(node);
        if is_due && renew_from <= Instant::now() {
            let pause = renew(node).await;
            renew_from = Instant::now() + pause;
        }
        if let Some(term) = node.leading() {
            drop_unused(node, &believed, term).await;
            rotate_in_time(node, &believed).await;
        }
        let news = views.wait_for(|view| Some(view.trust().epoch()) != seen);
        if let Ok(Err(_)) = tokio::time::timeout(LOOK_EVERY, news).await {
            return;
        }
    }
}

/// Whether libvirt's clients would refuse the certificate, and the leader is new enough to issue one that they accept.
fn is_refused_by_libvirt(node: &Node) -> bool {
    node.config.libvirt.listen.is_some()
        && node.replica.read().level() >= dunlin_model::Level::LIBVIRT
        && node.keys.keyring.ring().shown.is_some_and(|shown| shown.has_key_usage())
}

/// Whether the certificate is from before this controller joined or moved, and the leader would now put its address into one.
fn lacks_address(node: &Node) -> bool {
    let config = &node.config;
    node.keys.keyring.ring().shown.is_some_and(|shown| shown.lacks_name(config.api_host()))
        && node
            .controllers()
            .iter()
            .any(|known| known.id == config.id && known.endpoint == config.api_endpoint)
}

/// Renews the certificate. Returns how long to wait before the next renewal, even if one is due again.
async fn renew(node: &Node) -> Duration {
    let began = node.config.clock.now();
    match Box::pin(renew_own(node)).await {
        Ok(()) => {
            tracing::info!("renewed the certificate of this controller");
            // A certificate that is due only because the clock was set meanwhile says nothing about the leader's clock.
            let is_due_again = node.keys.is_due_at(began) && node.keys.is_due();
            if is_due_again || lacks_address(node) { APART_AFTER } else { Duration::ZERO }
        }
        Err(fault) => {
            tracing::debug!(%fault, "the certificate of this controller is not renewed yet");
            RETRY_AFTER
        }
    }
}

/// Drops the old authority, once nobody has a valid certificate of it any more.
async fn drop_unused(node: &Node, believed: &Trust, term: u64) {
    let [old, _] = believed.authorities() else { return };
    if believed.users(&old.id, certain_time(node)).next().is_some() {
        return;
    }
    let change = TrustChange::Drop { authority: old.id.clone(), force: false };
    match node.replica.propose_in_term(term, &Command::Trust(change)).await {
        Ok(Ok(_)) => tracing::info!(authority = old.id, "dropped an authority that is no longer used"),
        Ok(Err(rejected)) => tracing::debug!(%rejected, "an authority stays"),
        Err(error) => tracing::debug!(%error, "an authority stays for now"),
    }
}

/// Replaces the authority before it expires.
async fn rotate_in_time(node: &Node, believed: &Trust) {
    let [only] = believed.authorities() else { return };
    if only.expires.millis_since(certain_time(node)) > ROTATE_BEFORE_MS {
        return;
    }
    match rotate_authority(node).await {
        Ok(()) => tracing::warn!(authority = only.id, "replaced the authority, which expires soon"),
        Err(fault) => tracing::debug!(%fault, "the authority is not replaced yet"),
    }
}

/// The earlier of the clock and the cluster's time: by a clock that is ahead for a moment everything has expired, and a dropped authority
/// cannot be restored.
fn certain_time(node: &Node) -> Timestamp {
    node.config.clock.now().min(node.time.now())
}
