//! What an error is about, as data. Programs read these fields, so that the wording of messages can change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ErrorCode, Invalid, Kind};

/// The data of an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Details {
    /// The object that is missing, taken, in use or over its quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<ObjectName>,
    /// Path of the invalid field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Values that are allowed there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed: Option<String>,
    /// Existing names that are similar to the one in the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<String>,
    /// The cause, where the code has several. Later releases may add values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<ErrorReason>,
    /// The part of the message that is a suggestion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// An object, by the name that the request or the spec has for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectName {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
}

/// The cause of an error, where its code has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorReason {
    /// The caller's certificate was revoked.
    Revoked,
    /// The cluster's feature level is too low.
    FeatureLevel,
    /// The field can change only while the VM is off, or for its next start.
    NeedsRestart,
    /// The VM does not start, because its pending changes cannot take effect.
    PendingChange,
}

impl Details {
    /// Is the error about this object?
    #[must_use]
    pub fn names(&self, kind: Kind, name: &str) -> bool {
        self.object.as_ref().is_some_and(|object| object.kind == kind && object.name == name)
    }

    /// Removes the suggestion from the details and from their message.
    pub fn remove_hint(&mut self, message: &mut String) {
        self.near.clear();
        if let Some(hint) = self.hint.take() {
            *message = message.replace(&format!("; {hint}"), "").replace(&format!(". {hint}"), "");
        }
    }

    /// The details in a message of release 0.5 or before, which send no others. Their wording is fixed.
    #[must_use]
    pub fn of_older_message(code: ErrorCode, message: &str) -> Self {
        let mut details = Self::default();
        match code {
            ErrorCode::InvalidArgument => {
                if let Some((rest, allowed)) = message.rsplit_once("; allowed: ")
                    && let Some((field, _)) = rest.split_once(": ")
                {
                    (details.field, details.allowed) = (Some(field.to_owned()), Some(allowed.to_owned()));
                }
            }
            ErrorCode::Unauthenticated if message.starts_with("a two-factor code is required") => {
                details.field = Some("code".to_owned());
            }
            ErrorCode::Unauthenticated if message.contains("was revoked") => {
                details.reason = Some(ErrorReason::Revoked);
            }
            ErrorCode::NotFound => {
                details.object = older_missing_object(message);
                if let Some((_, names)) = message.split_once("; did you mean ") {
                    details.near = names.trim_end_matches('?').split(", ").map(str::to_owned).collect();
                }
            }
            ErrorCode::QuotaExceeded => {
                let name = message.split_once("project ").and_then(|(_, rest)| rest.split(' ').next());
                details.object = name.map(|name| ObjectName { kind: Kind::Project, name: name.to_owned() });
            }
            ErrorCode::InUse => {
                details.hint =
                    message.split(". ").skip(1).find(|one| one.contains("--force")).map(str::to_owned);
            }
            _ => {}
        }
        details
    }
}

/// Reads `no vm is called "web"`, `has no volume called "data"` and `has no security group www`.
fn older_missing_object(message: &str) -> Option<ObjectName> {
    Kind::ALL.into_iter().find_map(|kind| {
        let (_, rest) = message.split_once(&format!("no {} ", kind.noun()))?;
        let name = rest.trim_start_matches("is ").trim_start_matches("called ").trim_start_matches('"');
        Some(ObjectName { kind, name: name.split(['"', ';', ' ']).next()?.to_owned() })
    })
}

impl From<Invalid> for Details {
    fn from(invalid: Invalid) -> Self {
        let Invalid { field, allowed, near, .. } = invalid.brief();
        Self {
            field: Some(field),
            allowed: Some(allowed),
            near: near.into_iter().collect(),
            ..Self::default()
        }
    }
}

impl Kind {
    /// The kind as a noun in a sentence: `security group`.
    #[must_use]
    pub fn noun(self) -> String {
        let spaced = |(at, letter): (usize, char)| {
            (at > 0 && letter.is_uppercase()).then_some(' ').into_iter().chain([letter.to_ascii_lowercase()])
        };
        self.to_string().char_indices().flat_map(spaced).collect()
    }
}
