//! Posts events as JSON, signed as the specification Standard Webhooks says.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_model::Object;
use dunlin_model::causes::chain;
use dunlin_model::notifier::Webhook;
use ring::hmac;
use serde_json::json;

use super::{Batch, NotifyError};
use crate::clock;

/// Marks a secret whose key is the rest, as base64. The key of any other secret is its text.
const ENCODED_SECRET: &str = "whsec_";

pub(super) async fn post(webhook: &Webhook, batch: &Batch<'_>) -> Result<(), NotifyError> {
    let failed = |error: reqwest::Error| NotifyError::Connection(chain(&error.without_url()));
    let events: Vec<Object> = batch.events.iter().cloned().map(Object::Event).collect();
    let body = json!({"cluster": batch.cluster, "notifier": batch.notifier.metadata.name, "events": events})
        .to_string();
    let (id, timestamp_s) = (batch.id(), clock::now().0 / 1_000);
    // A redirect would take the events to an address that nobody has configured.
    let client =
        reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build().map_err(failed)?;
    let request = client
        .post(webhook.url.expose())
        .header("content-type", "application/json")
        .header("webhook-signature", signature(webhook.secret.expose(), &id, timestamp_s, &body))
        .header("webhook-timestamp", timestamp_s)
        .header("webhook-id", id);
    let status = request.body(body).send().await.map_err(failed)?.status();
    if status.is_success() { Ok(()) } else { Err(NotifyError::Status(status.as_u16())) }
}

fn signature(secret: &str, id: &str, timestamp_s: u64, body: &str) -> String {
    let decoded = secret.strip_prefix(ENCODED_SECRET).and_then(|encoded| STANDARD.decode(encoded).ok());
    let key = hmac::Key::new(hmac::HMAC_SHA256, decoded.as_deref().unwrap_or(secret.as_bytes()));
    format!("v1,{}", STANDARD.encode(hmac::sign(&key, format!("{id}.{timestamp_s}.{body}").as_bytes())))
}
