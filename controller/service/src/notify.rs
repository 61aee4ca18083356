//! Delivers a batch of events to a webhook or a mail server, once. Knows nothing of which events are due, or of retries.

mod chat;
mod mail;
mod webhook;

use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::event::{Event, EventLevel};
use dunlin_model::notifier::Notifier;

/// How long one delivery may take. Standard Webhooks recommends 15 to 30 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why events were not delivered. The text is stored and shown, so it has no secret, and nothing that the other side has sent but a code.
#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    #[error("there was no response within {} s", DELIVERY_TIMEOUT.as_secs())]
    Timeout,
    #[error("the webhook responded with status {0}")]
    Status(u16),
    #[error("the webhook responded with status 400; for a chat service, set --webhook-format")]
    EventsRefused,
    #[error("the mail server's certificate is not trusted; give it or its issuing CA as --smtp-ca")]
    Untrusted,
    #[error("the mail server responded with code {0}")]
    Code(String),
    #[error("{0}")]
    Connection(String),
}

/// Events for one notifier.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    pub cluster: &'a Name,
    pub notifier: &'a Notifier,
    /// At least one, the oldest first.
    pub events: &'a [Event],
}

/// How many of the first events fit into one delivery of that notifier.
#[must_use]
pub fn fitting(notifier: &Notifier, events: &[Event]) -> usize {
    let is_chat = notifier.spec.webhook.as_ref().is_some_and(|webhook| !webhook.format.is_default());
    if is_chat { chat::fitting(events) } else { events.len() }
}

fn title(event: &Event) -> String {
    format!("{}: {} {}", event.spec.reason, event.spec.about.kind, event.spec.about.name)
}

impl Batch<'_> {
    fn first_warning(&self) -> Option<&Event> {
        self.events.iter().find(|event| event.spec.level == EventLevel::Warning)
    }

    /// Names the first warning, if there is one.
    fn subject(&self) -> String {
        let main = self.first_warning().or(self.events.first());
        let more = if self.events.len() > 1 {
            format!(", and {} more", self.events.len() - 1)
        } else {
            String::new()
        };
        format!("[{}] {}{more}", self.cluster, main.map(title).unwrap_or_default())
    }

    /// The same for every attempt with these events, so that receivers can drop duplicates.
    fn id(&self) -> String {
        let [first, last] = [self.events.first(), self.events.last()]
            .map(|event| event.map_or("", |event| event.metadata.name.as_str()));
        format!("{}_{first}_{last}", self.notifier.metadata.uid.0.simple())
    }

    pub async fn deliver(&self) -> Result<(), NotifyError> {
        let sent = async {
            if let Some(to) = &self.notifier.spec.webhook {
                webhook::post(to, self).await?;
            }
            if let Some(to) = &self.notifier.spec.mail {
                Box::pin(mail::send(to, self)).await?;
            }
            Ok(())
        };
        tokio::time::timeout(DELIVERY_TIMEOUT, sent).await.unwrap_or(Err(NotifyError::Timeout))
    }
}
