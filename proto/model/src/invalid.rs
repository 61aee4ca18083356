//! The error for invalid input: which field, what is wrong with its value, and what is allowed.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Longest path of a field that a refusal repeats, bytes: that of a label with the longest key fits.
const FIELD_BYTES_MAX: usize = 320;
/// Longest description of a problem in a refusal, bytes. It contains the value, which may be as long as the request.
const PROBLEM_BYTES_MAX: usize = 1_024;

/// An invalid field. Only the first one that is found is reported, and the whole input is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{field}: {problem}; allowed: {allowed}{}", near.as_ref().map(|near| format!("; did you mean `{near}`?")).unwrap_or_default())]
pub struct Invalid {
    /// Path of the field, as it is written in YAML: `spec.disks[0].bus`.
    pub field: String,
    /// What is wrong. Contains the value.
    pub problem: String,
    /// What is allowed.
    pub allowed: String,
    /// The allowed value that was probably meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<String>,
}

impl Invalid {
    /// An error about `field`.
    pub fn new(field: impl Into<String>, problem: impl Into<String>, allowed: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into(), allowed: allowed.into(), near: None }
    }

    /// The same error without the middle of a long name or value, so that it still says what is wrong and what is allowed.
    #[must_use]
    pub fn brief(self) -> Self {
        let field = shortened(&self.field, FIELD_BYTES_MAX).into_owned();
        Self { field, problem: shortened(&self.problem, PROBLEM_BYTES_MAX).into_owned(), ..self }
    }

    /// The same error with a path that begins one level further out: `prefix.field`.
    #[must_use]
    pub fn under(mut self, prefix: &str) -> Self {
        let dot = if self.field.starts_with('[') || self.field.is_empty() { "" } else { "." };
        self.field = format!("{prefix}{dot}{}", self.field);
        self
    }
}

/// The text, or if it has more than `bytes_max` bytes, as many from its beginning and its end, with a note between them.
#[must_use]
pub fn shortened(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    let boundary = |from: usize| (0..=from).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    let (head, tail) = (boundary(bytes_max / 2), boundary(text.len() - bytes_max / 2));
    Cow::Owned(format!("{}[{} bytes left out]{}", &text[..head], tail - head, &text[tail..]))
}

/// Refuses a number outside of `range`, naming the field and the range.
pub fn in_range(field: &str, value: u64, range: std::ops::RangeInclusive<u64>) -> Result<(), Invalid> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(Invalid::new(
        field,
        format!("{value} is out of range"),
        format!("{} to {}", range.start(), range.end()),
    ))
}
