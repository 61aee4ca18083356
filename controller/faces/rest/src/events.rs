//! Watches as server-sent events (HTML Living Standard, 9.2).
//!
//! ```text
//!  event: put | deleted        data: {"type", "revision", "object"}     id: the revision, once it is complete
//!  event: bookmark             data: {"type", "revision"}               id: the revision
//!  event: changed              data: {"type", "revision", "kinds"}      in a summary, instead of put and deleted
//!  event: error, then the end  data: a problem
//! ```
//! Several objects may change at one revision. Only the last of them has an `id`. So a client that comes back with `Last-Event-ID` has seen
//! everything of a revision, or gets everything of it again.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use axum::response::IntoResponse as _;
use axum::response::sse::{Event, Sse};
use dunlin_model::{Fault, Invalid, Kind, Revision};
use futures_util::{Stream, StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::incoming::Incoming;
use super::param::{AFTER_REVISION, FIELD_SELECTOR, KINDS, LABEL_SELECTOR, LAST_EVENT_ID, NAME, SUMMARY};
use super::problem::Refused;
use super::{Rest, Served};
use dunlin_service::calls::watch::{self, WatchEvent, WatchQuery, What};
use dunlin_service::calls::{CALL_DEADLINE, readiness, reads};

/// Least time between two events of a summary. Its client reads again what it shows after each.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn watch(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let resumed = match incoming.header(&LAST_EVENT_ID) {
            None | Some("") => None,
            Some(text) => Some(text.parse().map_err(|_| {
                Invalid::new(LAST_EVENT_ID.name, format!("{text:?} is not an event id"), "the id of an event")
            })?),
        };
        let is_summary = incoming.flag(&SUMMARY)?;
        let after = match resumed.or(incoming.number(&AFTER_REVISION)?) {
            Some(revision) => Revision(revision),
            None if is_summary => {
                readiness::look(&rest.node).await.map(|ready| ready.revision).unwrap_or_default()
            }
            None => Revision(0),
        };
        let kinds = incoming.text(&KINDS);
        let kinds = kinds.split(',').map(str::trim).filter(|kind| !kind.is_empty());
        let kinds: Vec<Kind> = kinds
            .map(|kind| kind.parse().map_err(|e: Invalid| Invalid { field: KINDS.name.to_owned(), ..e }))
            .collect::<Result<_, Invalid>>()?;
        let query = WatchQuery {
            kinds,
            after,
            name: incoming.text(&NAME),
            label_selector: incoming.text(&LABEL_SELECTOR),
            field_selector: incoming.text(&FIELD_SELECTOR),
        };
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let changes = watch::watch(&rest.node, &call, query).await?;
        let events = match is_summary {
            true => summarize(changes).boxed(),
            false => changes.map(|change| change.map_or_else(failure, event)).boxed(),
        };
        // Without this header, nginx holds events back until its buffer is full.
        Ok(([("x-accel-buffering", "no")], Sse::new(events.map(Ok::<_, Infallible>))).into_response())
    })
}

/// Reports only which kinds have changed. The first change after a pause is reported at once.
fn summarize(changes: impl Stream<Item = Result<WatchEvent, Fault>>) -> impl Stream<Item = Event> {
    stream::unfold((Box::pin(changes), Instant::now()), |(mut changes, due)| async move {
        let (mut kinds, mut change) = (BTreeSet::new(), changes.next().await?);
        let revision = loop {
            let WatchEvent { what, revision, complete } = match change {
                Ok(change) => change,
                Err(fault) => return Some((failure(fault), (changes, due))),
            };
            match what {
                What::Put(object) | What::Deleted(object) => drop(kinds.insert(object.kind())),
                What::Bookmark if kinds.is_empty() => {
                    return Some((
                        message("bookmark", &json!({"type": "bookmark", "revision": revision})),
                        (changes, due),
                    ));
                }
                What::Bookmark => {}
            }
            if complete && Instant::now() >= due {
                break revision;
            }
            let Ok(next) = timeout_at(due, changes.next()).await else { break revision };
            change = next?;
        };
        let data = json!({"type": "changed", "revision": revision, "kinds": kinds});
        Some((message("changed", &data), (changes, Instant::now() + SUMMARY_INTERVAL)))
    })
}

fn failure(fault: Fault) -> Event {
    message("error", &serde_json::to_value(Refused::from(fault).problem()).unwrap_or(Value::Null))
}

fn event(WatchEvent { what, revision, complete }: WatchEvent) -> Event {
    let (word, object) = match what {
        What::Put(object) => ("put", Some(object)),
        What::Deleted(object) => ("deleted", Some(object)),
        What::Bookmark => ("bookmark", None),
    };
    let mut data = json!({"type": word, "revision": revision});
    if let Some(object) = object {
        data["object"] = reads::json(&object);
    }
    let event = message(word, &data);
    if complete { event.id(revision.to_string()) } else { event }
}

fn message(word: &str, data: &Value) -> Event {
    // JSON has no line breaks outside of strings, and escapes those within.
    Event::default().event(word).data(data.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(kind: &str, revision: u64) -> WatchEvent {
        let metadata = json!({"name": "a", "uid": uuid::Uuid::nil(), "generation": 1, "revision": revision, "created": "2026-11-23T10:00:00.000Z"});
        let object =
            serde_json::from_value(json!({"kind": kind, "metadata": metadata, "spec": {}, "status": {}}));
        WatchEvent {
            what: What::Put(Box::new(object.unwrap())),
            revision: Revision(revision),
            complete: true,
        }
    }

    #[tokio::test]
    async fn a_summary_has_the_first_change_alone_and_then_the_others_together() {
        let changes = stream::iter([put("User", 1), put("Role", 2), put("User", 3), put("Role", 4)]).map(Ok);
        let events = summarize(changes.chain(stream::pending())).take(2).map(Ok::<_, Infallible>);
        let body =
            axum::body::to_bytes(Sse::new(events).into_response().into_body(), usize::MAX).await.unwrap();
        let lines =
            std::str::from_utf8(&body).unwrap().lines().filter_map(|line| line.strip_prefix("data: "));
        assert_eq!(
            lines.map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<Value>>(),
            [
                json!({"type": "changed", "revision": 1, "kinds": ["User"]}),
                json!({"type": "changed", "revision": 4, "kinds": ["User", "Role"]})
            ]
        );
    }
}
