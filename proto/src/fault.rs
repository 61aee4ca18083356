//! Converts the model's [`Fault`] to a gRPC status and back.

use dunlin_model::fault::{Details, ObjectName};
use dunlin_model::{ErrorCode, Fault, Object};
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use crate::v1;

/// Metadata key of the public error code.
pub const CODE_KEY: &str = "dunlin-code";
/// Metadata key of the current object, which is sent as a [`v1::Object`].
const CURRENT_KEY: &str = "dunlin-current-bin";
/// Metadata key of the details, which are sent as [`v1::ErrorDetails`].
const DETAILS_KEY: &str = "dunlin-details-bin";
/// Longest text in the details, bytes. They share the headers with the message.
const DETAIL_BYTES_MAX: usize = 1 << 10;
/// Metadata key that tells gRPC clients how long to wait before they try again (gRPC A6, "Pushback").
const PUSHBACK_KEY: &str = "grpc-retry-pushback-ms";
/// That wait, ms. Calls that were in the way have usually ended by then.
const PUSHBACK_MS: &str = "1000";
/// Longest message that is sent, bytes. hyper accepts 16 KiB of headers, and each byte of the message may be encoded as three (`%C3`).
const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// Largest current object that is sent, bytes. Base64 makes it larger by a third. A larger object is left out, and the client has to read
/// it.
const CURRENT_BYTES_MAX: usize = 6 << 10;

/// Converts a fault to a gRPC status and back. This is a trait because `From` cannot be implemented for two foreign types.
pub trait GrpcFault: Sized {
    /// The fault in a status from a server or from the transport.
    #[must_use]
    fn from_status(status: &Status) -> Self;

    /// The status for this fault, as a server sends it.
    #[must_use]
    fn into_status(self) -> Status;
}

impl GrpcFault for Fault {
    fn from_status(status: &Status) -> Self {
        let sent = status.metadata().get(CODE_KEY).and_then(|value| value.to_str().ok());
        let code = sent.and_then(|text| text.parse().ok()).unwrap_or_else(|| code_of(status));
        let current = status.metadata().get_bin(CURRENT_KEY).and_then(|value| {
            let bytes = value.to_bytes().ok()?;
            let object = v1::Object::decode(bytes).ok()?;
            Object::try_from(object).ok().map(Box::new)
        });
        let details = status
            .metadata()
            .get_bin(DETAILS_KEY)
            .and_then(|value| v1::ErrorDetails::decode(value.to_bytes().ok()?).ok());
        received(code, status.message().to_owned(), current, details)
    }

    fn into_status(self) -> Status {
        let Self { code, message, current, details } = self;
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(
            DETAILS_KEY,
            MetadataValue::from_bytes(&v1::ErrorDetails::from(*details).encode_to_vec()),
        );
        metadata.insert(CODE_KEY, MetadataValue::from_static(code.as_str()));
        if matches!(code, ErrorCode::Overloaded | ErrorCode::TooMany) {
            metadata.insert(PUSHBACK_KEY, MetadataValue::from_static(PUSHBACK_MS));
        }
        if let Some(current) = current {
            let bytes = v1::Object::from(*current).encode_to_vec();
            if bytes.len() <= CURRENT_BYTES_MAX {
                metadata.insert_bin(CURRENT_KEY, MetadataValue::from_bytes(&bytes));
            }
        }
        Status::with_metadata(Code::from_i32(code.grpc()), cut(message, MESSAGE_BYTES_MAX), metadata)
    }
}

/// For results of network calls: turns their error into a [`Fault`].
pub trait OrFault<T> {
    /// The same result, with a fault as its error.
    fn or_fault(self) -> Result<T, Fault>;
}

impl<T> OrFault<T> for Result<T, Status> {
    fn or_fault(self) -> Result<T, Fault> {
        self.map_err(|status| Fault::from_status(&status))
    }
}

/// For connections that fail. The message has all causes, because the outer error only says "transport error".
impl<T> OrFault<T> for Result<T, tonic::transport::Error> {
    fn or_fault(self) -> Result<T, Fault> {
        self.map_err(|error| {
            let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
            let mut texts: Vec<_> = chain.map(ToString::to_string).collect();
            texts.dedup();
            Fault::new(ErrorCode::Unavailable, texts.join(": "))
        })
    }
}

/// Did the server answer so because its release does not have this call? A refusal by Dunlin itself would contain an error code.
#[must_use]
pub fn is_unknown_call(status: &Status) -> bool {
    status.code() == Code::Unimplemented && status.metadata().get(CODE_KEY).is_none()
}

/// The error code for a status that Dunlin did not create.
fn code_of(status: &Status) -> ErrorCode {
    match status.code() {
        Code::Unavailable | Code::Cancelled => ErrorCode::Unavailable,
        // tonic uses this code for messages over the size limit.
        Code::OutOfRange => ErrorCode::TooLarge,
        Code::DeadlineExceeded => ErrorCode::Deadline,
        // Only a status that was created on this side has a source: the connection broke, and no server answered.
        Code::Unknown | Code::Internal if std::error::Error::source(status).is_some() => {
            ErrorCode::Unavailable
        }
        _ => ErrorCode::Internal,
    }
}

impl From<Fault> for v1::Failure {
    fn from(Fault { code, message, current, details }: Fault) -> Self {
        let (current, details) = (current.map(|current| (*current).into()), Some((*details).into()));
        Self { code: code.as_str().to_owned(), message: cut(message, MESSAGE_BYTES_MAX), current, details }
    }
}

impl From<v1::Failure> for Fault {
    fn from(v1::Failure { code, message, current, details }: v1::Failure) -> Self {
        let current = current.and_then(|current| Object::try_from(current).ok()).map(Box::new);
        received(code.parse().unwrap_or(ErrorCode::Internal), message, current, details)
    }
}

fn received(
    code: ErrorCode,
    message: String,
    current: Option<Box<Object>>,
    details: Option<v1::ErrorDetails>,
) -> Fault {
    let details = details.map_or_else(|| Details::of_older_message(code, &message), Details::from);
    Fault { code, message, current, details: Box::new(details) }
}

impl From<Details> for v1::ErrorDetails {
    fn from(Details { object, field, allowed, near, reason, hint }: Details) -> Self {
        let (kind, name) = object.map(|object| (object.kind.to_string(), object.name)).unzip();
        let reason = reason.and_then(|reason| Some(serde_json::to_value(reason).ok()?.as_str()?.to_owned()));
        let [kind, name, field, allowed, reason, hint] = [kind, name, field, allowed, reason, hint]
            .map(|text| cut(text.unwrap_or_default(), DETAIL_BYTES_MAX));
        Self { kind, name, field, allowed, near, reason, hint }
    }
}

/// A kind or reason of a later release is left out.
impl From<v1::ErrorDetails> for Details {
    fn from(v1::ErrorDetails { kind, name, field, allowed, near, reason, hint }: v1::ErrorDetails) -> Self {
        let [field, allowed, hint] =
            [field, allowed, hint].map(|text| Some(text).filter(|text| !text.is_empty()));
        let object = kind.parse().ok().map(|kind| ObjectName { kind, name });
        Self { object, field, allowed, near, reason: serde_json::from_value(reason.into()).ok(), hint }
    }
}

/// The text, shortened at a character boundary if it is too long to be sent.
fn cut(mut message: String, bytes_max: usize) -> String {
    let mut end = bytes_max.min(message.len());
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    message.truncate(end);
    message
}

#[cfg(test)]
#[path = "fault_tests.rs"]
mod tests;
