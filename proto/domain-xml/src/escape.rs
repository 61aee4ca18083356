//! Escapes text for XML.

use std::fmt::Write as _;

use super::XmlError;

/// Escapes a text for use in content and attributes. White space that a reader would change is written as character references.
pub(super) fn escaped(field: &'static str, text: &str) -> Result<String, XmlError> {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\'' => out.push_str("&apos;"),
            '"' => out.push_str("&quot;"),
            '\t' | '\n' | '\r' => {
                write!(out, "&#{};", u32::from(character)).expect("a String takes any text");
            }
            // XML 1.0, production 2.
            '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => {
                return Err(XmlError::Unwritable { field, character });
            }
            // So that a terminal shows them, instead of obeying them.
            _ if dunlin_model::document::is_unprintable(character) => {
                write!(out, "&#{};", u32::from(character)).expect("a String takes any text");
            }
            _ => out.push(character),
        }
    }
    Ok(out)
}

/// Escapes a note. A character that XML cannot have is replaced, so that one note does not make the whole document unreadable.
#[must_use]
pub fn escaped_note(text: &str) -> String {
    let escape = |character: char| match character {
        '\n' | '\t' | '\'' | '"' => character.to_string(),
        _ => escaped("", character.encode_utf8(&mut [0; 4]))
            .unwrap_or_else(|_| char::REPLACEMENT_CHARACTER.to_string()),
    };
    text.chars().map(escape).collect()
}
