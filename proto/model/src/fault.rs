//! The error of a refused or failed request: a public error code, a message and, for a stale revision, the current object.
//!
//! API, command line and agent all use this type. Each protocol translates it into its own form of errors.

use crate::invalid::shortened;
use crate::{ErrorCode, Invalid, Object};

/// Longest message, bytes. Only one that repeats a long input has more.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// How the message of [`Fault::code_required`] begins.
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
}

impl Fault {
    /// An error with that code.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: shortened(&message.into(), MESSAGE_BYTES_MAX).into_owned(), current: None }
    }

    /// The password is right, but a code is missing. Older clients know no other error code, so newer ones find the field `code` in the details.
    #[must_use]
    pub fn code_required() -> Self {
        let advice = "if your client cannot send one, as virsh and Dunlin 0.4 cannot, use an API token";
        Self::new(ErrorCode::Unauthenticated, format!("{CODE_REQUIRED}; {advice}"))
    }

    /// Is the error about this field of the request?
    #[must_use]
    pub fn is_about(&self, field: &str) -> bool {
        self.details().field.as_deref() == Some(field)
    }

    /// The same, with the current object. Its secrets are removed, because the error is sent to clients.
    #[must_use]
    pub fn with_current(mut self, mut current: Object) -> Self {
        current.redact();
        self.current = Some(Box::new(current));
        self
    }

    /// The fields and names in the message, for programs. They can be parsed from the text because messages of [`Invalid`], and those about
    /// a name that does not exist, have a fixed form.
    #[must_use]
    pub fn details(&self) -> Details {
        let mut details = Details::default();
        match self.code {
            ErrorCode::InvalidArgument => {
                if let Some((rest, allowed)) = self.message.rsplit_once("; allowed: ")
                    && let Some((field, _)) = rest.split_once(": ")
                {
                    details.field = Some(field.to_owned());
                    details.allowed = Some(allowed.to_owned());
                }
            }
            ErrorCode::Unauthenticated if self.message.starts_with(CODE_REQUIRED) => {
                details.field = Some("code".to_owned());
            }
            ErrorCode::NotFound => {
                if let Some((_, names)) = self.message.split_once("; did you mean ") {
                    details.near = names.trim_end_matches('?').split(", ").map(str::to_owned).collect();
                }
            }
            _ => {}
        }
        details
    }
}

impl From<Invalid> for Fault {
    fn from(invalid: Invalid) -> Self {
        Self::new(ErrorCode::InvalidArgument, invalid.brief().to_string())
    }
}

/// Parts of an error message, for programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// Path of the field that is wrong.
    pub field: Option<String>,
    /// Values that are allowed.
    pub allowed: Option<String>,
    /// Existing names that are similar to the requested one.
    pub near: Vec<String>,
}
