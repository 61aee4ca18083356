//! Errors as problem details (RFC 9457), with the public error codes.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dunlin_model::fault::Details;
use dunlin_model::{ErrorCode, Fault, Invalid, Object};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use dunlin_service::calls::reads::json;

/// When clients should try again, s: an election is over by then, and so are the calls that were in the way.
const RETRY_AFTER_S: &str = "1";

/// An error and its HTTP status, which may say more than the one that belongs to the error code.
#[derive(Debug)]
pub(super) struct Refused {
    status: StatusCode,
    fault: Box<Fault>,
}

/// Why a request was refused (RFC 9457).
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Problem {
    /// `urn:dunlin:error:` and the code.
    #[serde(rename = "type")]
    kind: String,
    /// Meaning of the code.
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// What is wrong with this request.
    detail: String,
    /// The error code.
    code: ErrorCode,
    /// Whether the same request may succeed later.
    retryable: bool,
    #[serde(flatten)]
    details: Details,
    /// With `stale_revision`: the object as it is now.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<Value>,
}

impl Refused {
    pub(super) fn new(status: StatusCode, fault: Fault) -> Self {
        Self { status, fault: Box::new(fault) }
    }

    /// The same error, for a request that may have had an `If-Match`: a stale revision then means that this condition failed (RFC 9110,
    /// 13.1.1).
    pub(super) fn under_condition(self, conditional: bool) -> Self {
        let failed = conditional && self.fault.code == ErrorCode::StaleRevision;
        let status = if failed { StatusCode::PRECONDITION_FAILED } else { self.status };
        Self { status, ..self }
    }

    pub(super) fn message(&self) -> &str {
        &self.fault.message
    }

    /// The error as it is sent.
    pub(super) fn problem(&self) -> Problem {
        let Fault { code, message, current, details } = &*self.fault;
        Problem {
            kind: format!("urn:dunlin:error:{code}"),
            title: code.meaning(),
            status: self.status.as_u16(),
            detail: message.clone(),
            code: *code,
            retryable: code.retryable(),
            details: Details::clone(details),
            current: current.as_deref().map(|object: &Object| json(object)),
        }
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Self {
        let status = StatusCode::from_u16(fault.code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, fault)
    }
}

impl From<Invalid> for Refused {
    fn from(invalid: Invalid) -> Self {
        Fault::from(invalid).into()
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let text = serde_json::to_vec(&self.problem()).expect("a problem has string keys");
        let kind = HeaderValue::from_static("application/problem+json");
        let mut response = (self.status, [(header::CONTENT_TYPE, kind)], text).into_response();
        // The metrics read the code here, since no header has it, as one does in gRPC.
        response.extensions_mut().insert(self.fault.code);
        if matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_S));
        }
        response
    }
}
