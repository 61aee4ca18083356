//! [`Rejected`]: why `apply` refused a command. Every controller refuses the same commands for the same reasons.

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
}

impl Rejected {
    /// The refusal of a name that is in use.
    pub(crate) fn taken(kind: Kind, name: &dunlin_model::Name) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        Self::new(ErrorCode::AlreadyExists, format!("a {noun} called {name} exists"))
    }

    /// The message that an object does not exist, without its hint about other objects.
    #[must_use]
    pub fn without_hint(message: String) -> String {
        // The hint follows the quoted name, as in `no vm is called "wbe"; did you mean web?`. Names have no quotes in them.
        match message.rsplit_once("\"; ").filter(|(missing, _)| missing.contains(" is called \"")) {
            Some((missing, _)) => format!("{missing}\""),
            None => message,
        }
    }

    /// A refusal without an object.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), current: None }
    }

    /// The refusal for a name or uid that no object has. Objects that the caller may not see get the same.
    #[must_use]
    pub fn not_found(kind: Kind, text: &str) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        Self::new(ErrorCode::NotFound, format!("no {noun} is called {text:?}"))
    }

    /// The same for a write that gives only a uid.
    #[must_use]
    pub fn no_uid(kind: Kind, uid: Uuid) -> Self {
        let noun = kind.to_string().to_ascii_lowercase();
        Self::new(ErrorCode::NotFound, format!("no {noun} has the uid {uid}"))
    }

    /// Says which of several new objects is refused.
    pub(crate) fn of_object(self, position: usize) -> Self {
        Self { message: format!("objects[{position}]: {}", self.message), ..self }
    }

    /// Adds a hint about other objects to [`Self::not_found`]. The service removes it for callers who may not see them.
    #[must_use]
    pub fn hint(self, hint: &str) -> Self {
        Self { message: format!("{}; {hint}", self.message), ..self }
    }
}

impl From<Invalid> for Rejected {
    fn from(invalid: Invalid) -> Self {
        Self::new(ErrorCode::InvalidArgument, invalid.to_string())
    }
}
