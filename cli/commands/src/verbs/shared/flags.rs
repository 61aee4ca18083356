//! Parses and applies the values of flags.

use dunlin_model::{Invalid, Name};

pub(crate) fn set<T>(field: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *field = value;
    }
}

/// Reads a value of an enum as it is written in YAML, in any letter case.
pub(crate) fn word<T: serde::de::DeserializeOwned>(
    flag: &str,
    text: Option<&str>,
    allowed: &str,
) -> Result<Option<T>, Invalid> {
    let Some(text) = text else { return Ok(None) };
    let value = serde_json::from_value(serde_json::Value::String(text.trim().to_ascii_lowercase()));
    value.map(Some).map_err(|_| Invalid::new(flag, format!("{text:?} is not a valid value"), allowed))
}

/// Reads a name. An error names the flag.
pub(crate) fn named(flag: &str, text: &str) -> Result<Name, Invalid> {
    text.parse().map_err(|e: Invalid| Invalid { field: flag.to_owned(), ..e })
}
