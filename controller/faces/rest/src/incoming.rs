//! Reads a request, and refuses query parameters that are not in its row of the table of routes.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::WebSocketUpgrade;
use axum::extract::{FromRequestParts as _, Query, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use dunlin_model::{ControllerId, ErrorCode, Fault, Invalid, Kind, Revision, document};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::condition::Condition;
use super::param::{At, Param};
use super::problem::Refused;
use dunlin_front::{arrived, browser, caller};
use dunlin_service::calls::{Arrived, CALL_DEADLINE, Call, Node};

/// Largest JSON body that is accepted, bytes: an object with every device has some 10 KiB.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// The same for an unknown caller, who may log in or join: enough for an ID token with hundreds of groups.
const ANONYMOUS_BODY_BYTES_MAX: usize = 64 << 10;

/// How much of a body that is too large is still read, and thrown away, bytes: if the connection is closed while a client sends, the client
/// may see a broken pipe instead of the refusal. One that sends more than this has to live with that.
const DISCARDED_BYTES_MAX: usize = 8 << 20;

/// A request.
#[derive(Debug)]
pub(super) struct Incoming {
    /// The kind of object that its route is for.
    kind: Option<Kind>,
    path: BTreeMap<String, String>,
    query: BTreeMap<String, String>,
    head: Parts,
    body: Body,
}

impl Incoming {
    /// Reads a request. Refuses query parameters that its route does not have, unless it `ignores_unknown` ones.
    pub(super) async fn read(
        kind: Option<Kind>,
        params: &[&Param],
        ignores_unknown: bool,
        request: Request,
    ) -> Result<Self, Refused> {
        let (mut parts, body) = request.into_parts();
        let wrong = |what: &str, e: &dyn std::fmt::Display| {
            Invalid::new(what, e.to_string(), "UTF-8, percent-encoded")
        };
        let path = RawPathParams::from_request_parts(&mut parts, &()).await.map_err(|e| wrong("path", &e))?;
        let path = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let pairs =
            Query::<Vec<(String, String)>>::try_from_uri(&parts.uri).map_err(|e| wrong("query", &e))?;
        let mut query = BTreeMap::new();
        for (name, value) in pairs.0 {
            if !ignores_unknown {
                known(params, &name)?;
            }
            if query.insert(name.clone(), value).is_some() {
                return Err(Invalid::new(name, "is given twice", "once").into());
            }
        }
        Ok(Self { kind, path, query, head: parts, body })
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind.expect("a route that serves objects is about a kind")
    }

    /// The `{name}` of the path; empty where there is none.
    pub(super) fn name(&self) -> String {
        self.path.get("name").cloned().unwrap_or_default()
    }

    /// The `{sha256}` of the path.
    pub(super) fn sha256(&self) -> String {
        self.path.get("sha256").cloned().unwrap_or_default()
    }

    /// The `{id}` of the path, which is the number of a controller.
    pub(super) fn controller(&self) -> Result<ControllerId, Invalid> {
        let text = self.path.get("id").map(String::as_str).unwrap_or_default();
        let number = text.parse().ok().filter(|number| *number > 0).map(ControllerId);
        number.ok_or_else(|| Invalid::new("id", format!("{text:?} is not a controller"), "1 and up"))
    }

    /// The `{disk}` of the path.
    pub(super) fn disk(&self) -> String {
        self.path.get("disk").cloned().unwrap_or_default()
    }

    /// A query parameter; empty if it was not given.
    pub(super) fn text(&self, param: &Param) -> String {
        self.query.get(param.name).cloned().unwrap_or_default()
    }

    /// A query parameter that is a flag.
    pub(super) fn flag(&self, param: &Param) -> Result<bool, Invalid> {
        match self.query.get(param.name).map(String::as_str) {
            None | Some("false") => Ok(false),
            Some("true" | "") => Ok(true),
            Some(other) => {
                Err(Invalid::new(param.name, format!("{other:?} is not a boolean"), "true or false"))
            }
        }
    }

    /// A query parameter that is a number.
    pub(super) fn number<N: std::str::FromStr>(&self, param: &Param) -> Result<Option<N>, Invalid> {
        let number = |text: &String| {
            text.parse().map_err(|_| {
                Invalid::new(param.name, format!("{text:?} is not a valid number"), "a whole number")
            })
        };
        self.query.get(param.name).map(number).transpose()
    }

    pub(super) fn header(&self, param: &Param) -> Option<&str> {
        self.head.headers.get(param.name)?.to_str().ok()
    }

    /// Would a browser show the response as a page?
    pub(super) fn is_navigation(&self) -> bool {
        self.head.headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate")
    }

    pub(super) fn cookie(&self, name: &str) -> Option<&str> {
        browser::cookie(&self.head.headers, name)
    }

    /// Host and port by which the client has called this controller.
    pub(super) fn authority(&self) -> Result<&str, Invalid> {
        browser::authority(&self.head.uri, &self.head.headers)
            .ok_or_else(|| Invalid::new("Host", "is missing", "host:port"))
    }

    /// The handshake of a websocket, if the request is one.
    pub(super) async fn websocket(&mut self) -> Option<WebSocketUpgrade> {
        WebSocketUpgrade::from_request_parts(&mut self.head, &()).await.ok()
    }

    /// Whether the request has an `If-Match`.
    pub(super) fn is_conditional(&self) -> bool {
        self.head.headers.contains_key(header::IF_MATCH)
    }

    /// The revisions that `If-Match` names; 0, which stands for any, if there is no such header or it is `*`.
    pub(super) fn if_match(&self) -> Result<Vec<Revision>, Refused> {
        Ok(Condition::read(&self.head.headers, &header::IF_MATCH)?.revisions()?)
    }

    /// Whether the client has this revision of an object already, as `If-None-Match` says. If that cannot be read, the object is sent.
    pub(super) fn knows(&self, revision: Revision) -> bool {
        Condition::read(&self.head.headers, &header::IF_NONE_MATCH).is_ok_and(|known| known.names(revision))
    }

    /// The idempotency key; empty if there is none.
    pub(super) fn key(&self) -> String {
        self.header(&super::param::IDEMPOTENCY_KEY).unwrap_or_default().to_owned()
    }

    /// The media type of the body, without parameters.
    pub(super) fn media_type(&self) -> &str {
        let text = self
            .head
            .headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        text.split(';').next().unwrap_or_default().trim()
    }

    /// Admits the call, which may take as long as `most`.
    pub(super) fn call(&mut self, node: &Node, most: Duration) -> Result<Call, Refused> {
        let arrived = arrived(&self.head.headers, &self.head.extensions);
        let timeout = self.timeout()?.or(arrived.timeout);
        Ok(Call::admit(&node.calls, Arrived { timeout, ..arrived }, most)?)
    }

    fn timeout(&self) -> Result<Option<Duration>, Invalid> {
        let param = &super::param::TIMEOUT;
        let Some(text) = self.query.get(param.name) else { return Ok(None) };
        let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let amount: Option<u64> = text[..split].parse().ok().filter(|amount| *amount <= 86_400_000);
        match (amount, &text[split..]) {
            (Some(amount), "s" | "") => Ok(Some(Duration::from_secs(amount))),
            (Some(amount), "ms") => Ok(Some(Duration::from_millis(amount))),
            _ => Err(Invalid::new(param.name, format!("{text:?} is not a duration"), "such as 5s or 500ms")),
        }
    }

    /// The body, to be read piece by piece.
    pub(super) fn take_body(&mut self) -> Body {
        std::mem::take(&mut self.body)
    }

    /// The whole body, as JSON.
    pub(super) async fn json(&mut self) -> Result<Value, Refused> {
        self.json_of_at_most(BODY_BYTES_MAX).await
    }

    async fn json_of_at_most(&mut self, bytes_max: usize) -> Result<Value, Refused> {
        let is_known = caller(&self.head.extensions).subject.is_ok();
        let most = if is_known { bytes_max } else { ANONYMOUS_BODY_BYTES_MAX };
        let whole = tokio::time::timeout(CALL_DEADLINE, gather(self.take_body(), most)).await;
        let bytes = whole.map_err(|_| {
            Fault::new(ErrorCode::Deadline, "the request body did not arrive in time; nothing was done")
        })??;
        let wrong = |e: serde_json::Error| Invalid::new("body", format!("is not JSON: {e}"), "a JSON object");
        Ok(serde_json::from_slice(&bytes).map_err(wrong)?)
    }

    /// The whole body, as the type that the route takes.
    pub(super) async fn body<T: DeserializeOwned>(&mut self) -> Result<T, Refused> {
        self.body_of_at_most(BODY_BYTES_MAX).await
    }

    /// The same for a route with a limit of its own.
    pub(super) async fn body_of_at_most<T: DeserializeOwned>(
        &mut self,
        bytes_max: usize,
    ) -> Result<T, Refused> {
        self.expect_json()?;
        Ok(document::read(&self.json_of_at_most(bytes_max).await?)?)
    }

    /// Refuses a body that is not declared as JSON. Pages of other websites can have a browser send requests without asking, but only with
    /// other media types.
    pub(super) fn expect_json(&self) -> Result<(), Refused> {
        match self.media_type() {
            "application/json" => Ok(()),
            other => Err(unsupported(other, "application/json")),
        }
    }
}

/// The error for a body with a media type that is not accepted.
pub(super) fn unsupported(media_type: &str, taken: &str) -> Refused {
    let invalid = Invalid::new("Content-Type", format!("{media_type:?} is not accepted here"), taken);
    Refused::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, invalid.into())
}

fn known(params: &[&Param], name: &str) -> Result<(), Invalid> {
    let params = params.iter().filter(|param| param.at == At::Query);
    let params: Vec<String> = params.map(|param| param.name.to_owned()).collect();
    if params.iter().any(|known| known == name) {
        return Ok(());
    }
    Err(document::unknown(name, "this route has no such parameter", name, &params))
}

/// Reads the whole body, which may have `most` bytes.
async fn gather(body: Body, most: usize) -> Result<Vec<u8>, Fault> {
    let (mut chunks, mut bytes, mut size) = (body.into_data_stream(), Vec::new(), 0_usize);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|e| {
            Fault::new(ErrorCode::InvalidArgument, format!("the request body ended early: {e}"))
        })?;
        size = size.saturating_add(chunk.len());
        if size <= most {
            bytes.extend_from_slice(&chunk);
        } else if size > DISCARDED_BYTES_MAX {
            break;
        } else {
            bytes = Vec::new();
        }
    }
    if size > most {
        return Err(Fault::new(ErrorCode::TooLarge, format!("the body is larger than {most} bytes")));
    }
    Ok(bytes)
}
