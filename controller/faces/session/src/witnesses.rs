//! Requests to an agent about the leases of other hosts, and their responses. Both travel in its session.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::v1;
use dunlin_service::mint;
use tokio::sync::oneshot;

/// The requests that one agent has not responded to yet, by their ids.
#[derive(Debug, Default)]
pub(super) struct Witnesses(Mutex<BTreeMap<u64, Responder>>);

type Responder = oneshot::Sender<Result<u64, Fault>>;

impl Witnesses {
    /// The id of a new request, and where its response arrives.
    pub(super) fn expect(&self) -> (u64, oneshot::Receiver<Result<u64, Fault>>) {
        let (id, (responder, response)) = (mint::nonce(), oneshot::channel());
        let mut waiting = self.lock();
        waiting.retain(|_, responder| !responder.is_closed());
        waiting.insert(id, responder);
        (id, response)
    }

    /// Passes a response on.
    pub(super) fn respond(&self, response: v1::Witnessed) {
        let Some(responder) = self.lock().remove(&response.id) else { return };
        let result = match response.error.is_empty() {
            true => Ok(response.heartbeat),
            false => Err(Fault::new(ErrorCode::Unavailable, response.error)),
        };
        // The leader may have given up.
        let _ = responder.send(result);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Responder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
