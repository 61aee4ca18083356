//! The error of a refused or failed request: a public error code, a message for people, and details for programs.
//!
//! API, command line and agent all use this type. Each protocol translates it into its own form of errors.

mod details;

pub use details::{Details, ErrorReason, ObjectName};

use crate::invalid::shortened;
use crate::{ErrorCode, Invalid, Object};

/// Longest message, bytes. Only one that repeats a long input has more.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// How the message of [`Fault::code_required`] begins. Clients of release 0.5 recognise it by this text.
const CODE_REQUIRED: &str = "a two-factor code is required";

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    /// The public error code.
    pub code: ErrorCode,
    /// A message for people.
    pub message: String,
    /// With [`ErrorCode::StaleRevision`]: the current object, without its secrets.
    pub current: Option<Box<Object>>,
    /// What the error is about.
    pub details: Box<Details>,
}

impl Fault {
    /// An error with that code.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let message = shortened(&message.into(), MESSAGE_BYTES_MAX).into_owned();
        Self { code, message, current: None, details: Box::default() }
    }

    /// The password is right, but a code is missing. Older clients know no other error code, so newer ones find the field `code` in the details.
    #[must_use]
    pub fn code_required() -> Self {
        let advice = "if your client cannot send one, as virsh and Dunlin 0.4 cannot, use an API token";
        let mut fault = Self::new(ErrorCode::Unauthenticated, format!("{CODE_REQUIRED}; {advice}"));
        fault.details.field = Some("code".to_owned());
        fault
    }

    /// The same, with its cause.
    #[must_use]
    pub fn because(mut self, reason: ErrorReason) -> Self {
        self.details.reason = Some(reason);
        self
    }

    /// The same without its suggestion, which may be about other objects.
    #[must_use]
    pub fn without_hint(mut self) -> Self {
        self.details.remove_hint(&mut self.message);
        self
    }

    /// Is the error about this field of the request?
    #[must_use]
    pub fn is_about(&self, field: &str) -> bool {
        self.details.field.as_deref() == Some(field)
    }

    /// The same, with the current object. Its secrets are removed, because the error is sent to clients.
    #[must_use]
    pub fn with_current(mut self, mut current: Object) -> Self {
        current.redact();
        self.current = Some(Box::new(current));
        self
    }
}

impl From<Invalid> for Fault {
    fn from(invalid: Invalid) -> Self {
        let message = invalid.clone().brief().to_string();
        Self { details: Box::new(invalid.into()), ..Self::new(ErrorCode::InvalidArgument, message) }
    }
}
