//! [`Rejected`]: why `apply` refused a command. Every controller refuses the same commands for the same reasons.

use dunlin_model::fault::{Details, ErrorReason, ObjectName};
use dunlin_model::{ErrorCode, Invalid, Kind, Object};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

/// A refusal of a command.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Rejected {
    /// Public error code.
    pub code: ErrorCode,
    /// What was refused and why.
    pub message: String,
    /// The current object, if the command was based on an older revision of it.
    pub current: Option<Box<Object>>,
    /// What the refusal is about.
    #[serde(default)]
    pub details: Box<Details>,
}

impl Rejected {
    /// The refusal of a name that is in use.
    pub(crate) fn taken(kind: Kind, name: &dunlin_model::Name) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        let article = if noun.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
        Self::new(ErrorCode::AlreadyExists, format!("{article} {noun} called {name} exists"))
            .about(kind, name.as_str())
    }

    /// A refusal without details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), current: None, details: Box::default() }
    }

    /// The same, about this object.
    #[must_use]
    pub fn about(mut self, kind: Kind, name: &str) -> Self {
        self.details.object = Some(ObjectName { kind, name: name.to_owned() });
        self
    }

    /// The same, about this field. The message stays.
    pub(crate) fn at(mut self, field: impl Into<String>) -> Self {
        self.details.field = Some(field.into());
        self
    }

    /// The same, with its cause.
    pub(crate) fn because(mut self, reason: ErrorReason) -> Self {
        self.details.reason = Some(reason);
        self
    }

    /// The same after a few words that say what was tried.
    pub(crate) fn after(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// The refusal for a name or uid that no object has. Objects that the caller may not see get the same.
    #[must_use]
    pub fn not_found(kind: Kind, text: &str) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        Self::new(ErrorCode::NotFound, format!("no {noun} is called {text:?}")).about(kind, text)
    }

    /// The same for a write that gives only a uid.
    #[must_use]
    pub fn no_uid(kind: Kind, uid: Uuid) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        Self::new(ErrorCode::NotFound, format!("no {noun} has the uid {uid}"))
    }

    /// Says which of several new objects is refused.
    pub(crate) fn of_object(mut self, position: usize) -> Self {
        let object = format!("objects[{position}]");
        self.details.field = self.details.field.take().map(|field| format!("{object}.{field}"));
        self.after(&object)
    }

    /// Adds a hint about other objects to [`Self::not_found`]. The service removes it for callers who may not see them.
    #[must_use]
    pub fn hint(mut self, hint: &str) -> Self {
        self.details.hint = Some(hint.to_owned());
        Self { message: format!("{}; {hint}", self.message), ..self }
    }

    /// The same without that hint.
    #[must_use]
    pub fn without_hint(mut self) -> Self {
        self.details.remove_hint(&mut self.message);
        self
    }
}

impl From<Invalid> for Rejected {
    fn from(invalid: Invalid) -> Self {
        let message = invalid.to_string();
        Self { details: Box::new(invalid.into()), ..Self::new(ErrorCode::InvalidArgument, message) }
    }
}
