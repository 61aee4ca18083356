//! The leader's tasks that send events: one for each notifier, so that one that hangs holds up no other.
//!
//! There is no queue but the events in the state, and how far a notifier has come is in its status. So a new leader goes on there, and a
//! destination that is away takes no memory: it misses the events that the cluster has dropped meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::event::Event;
use dunlin_model::invalid::shortened;
use dunlin_model::notifier::Notifier;
use dunlin_model::{Generation, Kind, NotifierId};
use dunlin_service::calls::Node;
use dunlin_service::notify::{self, Batch};
use dunlin_state::Command;
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

/// How often notifiers and their events are looked for. Events of one incident then go into one message.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Most events in one message: some 50 KiB of JSON.
const EVENTS_BATCH: usize = 100;
/// Least time between two mails, so that a storm of events does not flood a mailbox.
const MAIL_PAUSE: Duration = Duration::from_secs(30);
/// The pause after the first failure. It doubles with each further one.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest pause: a destination that is back gets its events within this time.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Longest problem that is stored, characters.
const PROBLEM_CHARS_MAX: usize = 300;

/// Runs until it is dropped, at the end of the term.
pub(crate) async fn run(node: &Arc<Node>, term: u64) {
    // A notifier that is changed begins anew, without its pause.
    let mut running = BTreeMap::<(NotifierId, Generation), AbortOnDropHandle<()>>::new();
    loop {
        let wanted: Vec<_> =
            node.replica.read().notifiers().map(|one| (one.metadata.uid, one.metadata.generation)).collect();
        running.retain(|key, _| wanted.contains(key));
        for key in wanted {
            running.entry(key).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(follow(Arc::clone(node), term, key.0)))
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn follow(node: Arc<Node>, term: u64, uid: NotifierId) {
    let (mut from, mut retry) = (Uuid::nil(), RETRY_MIN);
    loop {
        let view = node.replica.read();
        let (Some(notifier), Some(cluster)) =
            (view.notifier(uid).cloned(), view.objects_of(Kind::Cluster).next().cloned())
        else {
            return;
        };
        let mut events: Vec<Event> = view.undelivered(&notifier, from).take(EVENTS_BATCH).cloned().collect();
        events.truncate(notify::fitting(&notifier, &events));
        let newest = view.objects_of(Kind::Event).next_back().map(|event| event.uid());
        drop(view);
        let pause = if events.is_empty() {
            from = newest.unwrap_or(from);
            POLL_INTERVAL
        } else if deliver(
            &node,
            term,
            Batch { cluster: cluster.name(), notifier: &notifier, events: &events },
        )
        .await
        {
            retry = RETRY_MIN;
            pause_after(&notifier, &events)
        } else {
            let pause = retry;
            retry = (retry * 2).min(RETRY_MAX);
            pause
        };
        tokio::time::sleep(pause).await;
    }
}

fn pause_after(notifier: &Notifier, events: &[Event]) -> Duration {
    match (&notifier.spec.mail, events.len()) {
        // The mail by which a notifier is tried must not delay the first real one.
        (Some(_), _) if events.iter().any(|event| event.spec.about.uid != notifier.metadata.uid.0) => {
            MAIL_PAUSE
        }
        (None, EVENTS_BATCH) => Duration::ZERO,
        _ => POLL_INTERVAL,
    }
}

/// Returns whether the events were delivered, and that is stored.
async fn deliver(node: &Node, term: u64, batch: Batch<'_>) -> bool {
    let (notifier, name) = (batch.notifier.metadata.uid, &batch.notifier.metadata.name);
    let command = match (batch.deliver().await, batch.events.last()) {
        (Ok(()), Some(last)) => Command::Notified { notifier, through: last.metadata.uid },
        (Ok(()), None) => return true,
        (Err(error), _) => {
            let problem = shortened(&error.to_string(), PROBLEM_CHARS_MAX).to_string();
            if problem == batch.notifier.status.problem {
                return false;
            }
            tracing::warn!(notifier = %name, problem, "events were not delivered");
            Command::NotifyFailed { notifier, problem }
        }
    };
    let stored = node.replica.propose_in_term(term, &command).await;
    matches!((command, stored), (Command::Notified { .. }, Ok(Ok(_))))
}
