//! Requests to an agent whose responses travel in its session too.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_model::{ErrorCode, Fault};
use dunlin_service::mint;
use tokio::sync::oneshot;

/// The requests that one agent has not responded to yet, by their ids.
#[derive(Debug, Default)]
pub(super) struct Requests<T>(Mutex<BTreeMap<u64, Responder<T>>>);

type Responder<T> = oneshot::Sender<Result<T, Fault>>;

impl<T> Requests<T> {
    /// The id of a new request, and where its response arrives.
    pub(super) fn expect(&self) -> (u64, oneshot::Receiver<Result<T, Fault>>) {
        let (id, (responder, response)) = (mint::nonce(), oneshot::channel());
        let mut waiting = self.lock();
        waiting.retain(|_, responder| !responder.is_closed());
        waiting.insert(id, responder);
        (id, response)
    }

    /// Passes a response on, or the error if that is not empty.
    pub(super) fn respond(&self, id: u64, response: T, error: String) {
        let Some(responder) = self.lock().remove(&id) else { return };
        let result = match error.is_empty() {
            true => Ok(response),
            false => Err(Fault::new(ErrorCode::Unavailable, error)),
        };
        // The leader may have given up.
        let _ = responder.send(result);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Responder<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
