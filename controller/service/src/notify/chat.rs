//! Events as a message for people, in the formats of Slack, Teams and ntfy. The text of an event is never taken for markup.

use dunlin_model::event::{Event, EventLevel};
use dunlin_model::invalid::shortened;
use serde_json::{Value, json};

use super::{Batch, title};

/// Most text in one message, bytes. ntfy turns more than 4,096 into an attachment, Slack advises at most 4,000 characters, and the card
/// for Teams stays below its 28 KB.
const TEXT_BYTES_MAX: usize = 3_500;
/// Longest message of one event, bytes, so that it fits.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// How many of the first events fit into one message.
pub(super) fn fitting(events: &[Event]) -> usize {
    let totals = events.iter().scan(0, |bytes, event| {
        *bytes += line(event).len() + 1;
        Some(*bytes)
    });
    totals.take_while(|bytes| *bytes <= TEXT_BYTES_MAX).count()
}

/// One line for each event.
pub(super) fn text(batch: &Batch<'_>) -> String {
    batch.events.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn line(event: &Event) -> String {
    let message = event.spec.message.replace(char::is_control, " ");
    format!("{}  {}: {}", event.metadata.created, title(event), shortened(&message, MESSAGE_BYTES_MAX))
}

/// The body for an incoming webhook of Slack or Mattermost.
pub(super) fn slack(batch: &Batch<'_>) -> Value {
    let text = format!("{}\n{}", batch.subject(), escaped_for_slack(&text(batch)));
    json!({"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
}

/// Slack has links and mentions in angle brackets. Mattermost ignores `mrkdwn`, so a space of no width breaks up its `@channel` and its
/// `[text](link)`.
fn escaped_for_slack(text: &str) -> String {
    [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("@", "@\u{200b}"), ("](", "]\u{200b}(")]
        .iter()
        .fold(text.to_owned(), |text, (markup, escaped)| text.replace(markup, escaped))
}

/// The body for a workflow of Teams: an Adaptive Card. Unlike a `TextBlock`, a `TextRun` has no Markdown.
pub(super) fn teams(batch: &Batch<'_>) -> Value {
    let heading = json!({"type": "TextRun", "text": batch.subject(), "weight": "Bolder"});
    let runs = batch.events.iter().map(|event| {
        let color = if event.spec.level == EventLevel::Warning { "Attention" } else { "Default" };
        json!({"type": "TextRun", "text": line(event), "color": color})
    });
    let body: Vec<Value> = [heading]
        .into_iter()
        .chain(runs)
        .map(|run| json!({"type": "RichTextBlock", "inlines": [run]}))
        .collect();
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "msteams": {"width": "Full"},
        "body": body,
    });
    json!({
        "type": "message",
        "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card}],
    })
}

/// The headers for a topic of ntfy, whose body is the plain [`text`].
pub(super) fn ntfy_headers(batch: &Batch<'_>) -> Vec<(&'static str, String)> {
    let mut headers = vec![("x-title", batch.subject())];
    if batch.first_warning().is_some() {
        headers.extend([("x-priority", "high".to_owned()), ("x-tags", "warning".to_owned())]);
    }
    headers
}

#[cfg(test)]
mod tests {
    use dunlin_model::event::{About, EventSpec};
    use dunlin_model::notifier::Notifier;
    use dunlin_model::{EventId, Kind, Labels, Metadata, Name, NotifierId};
    use uuid::Uuid;

    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn warning(message: &str) -> Event {
        let about = About::new(Kind::Vm, name("db"), Uuid::nil());
        let (reason, message) = ("VmFailed".to_owned(), message.to_owned());
        Event {
            metadata: Metadata::new(name("e"), EventId(Uuid::nil()), Labels::new()),
            spec: EventSpec { level: EventLevel::Warning, reason, message, about },
            status: Default::default(),
        }
    }

    fn rendered<T>(events: &[Event], render: fn(&Batch<'_>) -> T) -> T {
        let notifier = Notifier {
            metadata: Metadata::new(name("chat"), NotifierId(Uuid::nil()), Labels::new()),
            spec: serde_json::from_value(json!({})).unwrap(),
            status: Default::default(),
        };
        render(&Batch { cluster: &name("lab"), notifier: &notifier, events })
    }

    #[test]
    fn the_text_of_an_event_is_no_markup() {
        let events = [warning("<!channel> & @all\n[click](https://example.org)")];
        let body = rendered(&events, slack);
        let expected = "&lt;!channel&gt; &amp; @\u{200b}all [click]\u{200b}(https://example.org)";
        assert!(body["text"].as_str().unwrap().ends_with(expected), "{body}");
        let body = rendered(&events, teams);
        let run = &body["attachments"][0]["content"]["body"][1]["inlines"][0];
        assert_eq!(run["type"], "TextRun");
        assert!(run["text"].as_str().unwrap().ends_with("<!channel> & @all [click](https://example.org)"));
        assert!(rendered(&events, ntfy_headers).contains(&("x-priority", "high".to_owned())));
    }

    #[test]
    fn messages_stay_within_the_limits_of_their_receivers() {
        for message in [String::new(), "ä".repeat(10_000)] {
            let events = vec![warning(&message); 100];
            let events = &events[..fitting(&events)];
            assert!(!events.is_empty() && rendered(events, text).len() <= 4_096);
            assert!(rendered(events, teams).to_string().len() <= 28_000);
        }
    }
}
