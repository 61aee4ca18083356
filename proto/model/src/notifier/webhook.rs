//! The webhook of a notifier: its URL, the format of its requests, and their headers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{TEXT_BYTES_MAX, is_url};
use crate::invalid::in_range;
use crate::{Invalid, Level, Secret};

/// Most headers of a webhook. Receivers need one or two, for a login or for routing.
const HEADERS_MAX: u64 = 16;
/// Longest name of a header, bytes.
const HEADER_NAME_BYTES_MAX: usize = 64;
/// Headers that frame a request. Other values would break it.
const FRAMING_HEADERS: [&str; 4] = ["connection", "content-length", "host", "transfer-encoding"];

/// An HTTP endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// `https://...` or `http://...`. A secret, because many such URLs contain one.
    pub url: Secret,
    /// The key with which requests are signed, by the specification Standard Webhooks. Only the format `events` needs one.
    #[serde(default, skip_serializing_if = "Secret::is_empty")]
    pub secret: Secret,
    /// What the receiver expects in a request.
    #[serde(default, skip_serializing_if = "WebhookFormat::is_default")]
    pub format: WebhookFormat,
    /// More headers of each request, such as `Authorization`. Their values are never shown.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Secret>,
}

/// What a webhook is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WebhookFormat {
    /// The events as JSON, for programs.
    #[default]
    Events,
    /// A message for an incoming webhook of Slack or Mattermost.
    Slack,
    /// An Adaptive Card for a workflow of Microsoft Teams.
    Teams,
    /// A notification for a topic of ntfy.
    Ntfy,
}

impl WebhookFormat {
    /// Is it the default? Then the field is left out of JSON.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Its name in documents.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Slack => "slack",
            Self::Teams => "teams",
            Self::Ntfy => "ntfy",
        }
    }
}

impl Webhook {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        let url = self.url.expose();
        in_range("url (bytes)", url.len() as u64, 1..=TEXT_BYTES_MAX)?;
        let secret_bytes = u64::from(self.format.is_default())..=TEXT_BYTES_MAX;
        in_range("secret (bytes)", self.secret.expose().len() as u64, secret_bytes)?;
        in_range("headers", self.headers.len() as u64, 0..=HEADERS_MAX)?;
        self.headers.iter().try_for_each(|(name, value)| validate_header(name, value.expose()))?;
        if url == Secret::REDACTED || is_url(url, &["http://", "https://"]) {
            return Ok(());
        }
        Err(Invalid::new("url", "is not a URL", "https://... or http://..."))
    }

    pub(super) fn level(&self) -> Level {
        if self.format.is_default() && self.headers.is_empty() { Level::NOTIFIERS } else { Level::RECEIVERS }
    }

    /// Puts the stored values in place of hidden headers. Call it once the URL is not hidden any more.
    ///
    /// A value is not kept for another server: whoever may change the notifier could have a token sent to their own.
    pub(super) fn keep_headers(&mut self, stored: Option<&Self>) -> Result<(), Invalid> {
        let is_same_server = stored.is_some_and(|stored| stored.origin() == self.origin());
        for (name, value) in &mut self.headers {
            let refused =
                |problem, allowed| Invalid::new(format!("spec.webhook.headers.{name}"), problem, allowed);
            let kept = stored.and_then(|stored| stored.headers.get(name));
            if value.expose() == Secret::REDACTED {
                *value = kept
                    .cloned()
                    .ok_or_else(|| refused("is hidden, and none is stored", "the value itself"))?;
            }
            if !is_same_server && kept == Some(&*value) {
                return Err(refused("is that of the other server", "another value, or a new notifier"));
            }
        }
        Ok(())
    }

    /// The URL up to its path.
    fn origin(&self) -> Vec<&str> {
        self.url.expose().split('/').take(3).collect()
    }
}

/// The refusal does not repeat a malformed name: somebody may have put a token in it.
fn validate_header(name: &str, value: &str) -> Result<(), Invalid> {
    let is_name = (1..=HEADER_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_name {
        return Err(Invalid::new(
            "headers",
            "has an invalid name",
            "names such as Authorization or X-Api-Key",
        ));
    }
    let field = format!("headers.{name}");
    if FRAMING_HEADERS.iter().any(|framing| framing.eq_ignore_ascii_case(name)) {
        return Err(Invalid::new(field, "is set by Dunlin", "another header"));
    }
    if value.chars().any(char::is_control) {
        return Err(Invalid::new(field, "contains a control character", "one line of text"));
    }
    in_range(&format!("{field} (bytes)"), value.len() as u64, 1..=TEXT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::notifier::NotifierSpec;

    fn spec(url: &str, headers: &Value) -> NotifierSpec {
        serde_json::from_value(json!({"webhook": {"url": url, "format": "ntfy", "headers": headers}}))
            .unwrap()
    }

    #[test]
    fn headers_that_would_break_a_request_are_refused() {
        spec("https://h/topic", &json!({"Authorization": "Bearer token"})).validate().unwrap();
        for (headers, field) in [
            (json!({"Bearer token": "x"}), "spec.webhook.headers"),
            (json!({"Content-Length": "1"}), "spec.webhook.headers.Content-Length"),
            (json!({"X-Key": "a\r\nHost: b"}), "spec.webhook.headers.X-Key"),
        ] {
            assert_eq!(spec("https://h/topic", &headers).validate().unwrap_err().field, field);
        }
    }

    #[test]
    fn a_header_is_hidden_and_kept_only_for_its_server() {
        let (token, hidden) = (json!({"Authorization": "token"}), json!({"Authorization": Secret::REDACTED}));
        let stored = spec("https://one/a", &token);
        let mut shown = stored.clone();
        shown.redact();
        assert_eq!(json!(shown)["webhook"]["headers"], hidden);
        shown.keep_secrets(Some(&stored)).unwrap();
        assert_eq!(shown, stored);
        spec("https://one/b", &hidden).keep_secrets(Some(&stored)).unwrap();
        for headers in [&hidden, &token] {
            let refused = spec("https://two/a", headers).keep_secrets(Some(&stored)).unwrap_err();
            assert_eq!(refused.field, "spec.webhook.headers.Authorization");
        }
    }
}
