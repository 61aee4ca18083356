//! Converts a document to text, and checks its length, characters and nesting before the XML parser builds a tree.

use std::borrow::Cow;

use super::{At, XML_ATTRIBUTES_MAX, XML_BYTES_MAX, XML_DEPTH_MAX, XML_NAME_BYTES_MAX, XmlError};

/// A piece of markup that begins with `<`.
enum Markup {
    Open {
        name_end: usize,
        end: usize,
        empty: bool,
    },
    Close {
        end: usize,
    },
    /// A comment, processing instruction, CDATA section or declaration.
    Other {
        end: usize,
    },
}

/// Refuses documents that are too long, too deeply nested, or not text. Other errors are left to the parser, except an element that is
/// never closed, because the parser does not say which one it is.
pub(super) fn check(bytes: &[u8]) -> Result<Cow<'_, str>, XmlError> {
    if bytes.len() > XML_BYTES_MAX {
        return Err(XmlError::TooLong { bytes: bytes.len() });
    }
    let text = match bytes {
        // PowerShell on Windows writes UTF-16 by default.
        [0xff, 0xfe, wide @ ..] => Cow::Owned(from_utf16(wide, u16::from_le_bytes)?),
        [0xfe, 0xff, wide @ ..] => Cow::Owned(from_utf16(wide, u16::from_be_bytes)?),
        _ => {
            let text = std::str::from_utf8(bytes);
            Cow::Borrowed(text.map_err(|e| not_text(bytes.get(..e.valid_up_to())))?)
        }
    };
    if let Some(offset) = text.find('\0') {
        return Err(XmlError::Syntax { at: at(&text, offset), reason: "a NUL byte".to_owned() });
    }
    bound(&text, Namespaces::InAll)?;
    Ok(text)
}

fn from_utf16(wide: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, XmlError> {
    let units = wide.chunks(2).map(|pair| unit([pair[0], pair.get(1).copied().unwrap_or_default()]));
    let mut text = String::new();
    for character in char::decode_utf16(units) {
        text.push(character.map_err(|_| not_text(Some(text.as_bytes())))?);
    }
    Ok(text)
}

/// The error for bytes that are not text. `sound` is the valid part before them.
fn not_text(sound: Option<&[u8]>) -> XmlError {
    let sound = String::from_utf8_lossy(sound.unwrap_or_default());
    XmlError::NotUtf8 { at: at(&sound, sound.len()) }
}

/// Line and column of the byte at `offset`.
pub(super) fn at(text: &str, offset: usize) -> At {
    let before = text.get(..offset).unwrap_or(text);
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let count = |n: usize| u32::try_from(n + 1).unwrap_or(u32::MAX);
    let column = before.get(line_start..).unwrap_or_default().chars().count();
    At { line: count(before.matches('\n').count()), column: count(column) }
}

/// Where the declarations of namespaces are counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Namespaces {
    InAll,
    /// Some servers repeat a declaration in every element that uses it.
    InEachTag,
}

/// Refuses deep nesting, and tags beyond their limits.
pub(super) fn bound(text: &str, counted: Namespaces) -> Result<(), XmlError> {
    let (mut depth, mut namespaces) = (0_usize, 0);
    let mut from = 0;
    while let Some(found) = text.get(from..).and_then(|rest| rest.find('<')) {
        let start = from + found;
        from = match markup(text, start) {
            Some(Markup::Open { end, empty, .. }) => {
                depth += 1;
                if depth > XML_DEPTH_MAX {
                    return Err(XmlError::TooDeep { at: at(text, start) });
                }
                if let Some((what, most)) = excess(&text.as_bytes()[start + 1..end - 1], &mut namespaces) {
                    return Err(XmlError::TooMany { what, most, at: at(text, start) });
                }
                if counted == Namespaces::InEachTag {
                    namespaces = 0;
                }
                depth -= usize::from(empty);
                end
            }
            Some(Markup::Close { end }) => {
                depth = depth.saturating_sub(1);
                end
            }
            Some(Markup::Other { end }) => end,
            None => return Ok(()),
        };
    }
    Ok(())
}

/// What a start tag has too much of, and the limit. Adds its declarations to `namespaces`.
fn excess(tag: &[u8], namespaces: &mut usize) -> Option<(&'static str, usize)> {
    let (mut quote, mut attributes, mut name_bytes) = (None, 0, 0);
    for (index, byte) in tag.iter().enumerate() {
        match (byte, quote) {
            (_, Some(open)) => quote = (byte != open).then_some(open),
            (b'"' | b'\'', None) => (quote, attributes) = (Some(byte), attributes + 1),
            (b'=' | b'/' | b' ' | b'\t' | b'\r' | b'\n', None) => name_bytes = 0,
            (_, None) => {
                *namespaces += usize::from(name_bytes == 0 && tag[index..].starts_with(b"xmlns"));
                name_bytes += 1;
            }
        }
        if name_bytes > XML_NAME_BYTES_MAX {
            return Some(("bytes in a name", XML_NAME_BYTES_MAX));
        }
    }
    if attributes > XML_ATTRIBUTES_MAX {
        return Some(("attributes in one element", XML_ATTRIBUTES_MAX));
    }
    (*namespaces > XML_ATTRIBUTES_MAX).then_some(("namespace declarations", XML_ATTRIBUTES_MAX))
}

/// The text up to the end of its first root element, and the place where another one begins. XML allows only one, but virt-install prints a
/// domain for each step of an installation.
pub(super) fn first(text: &str) -> (&str, Option<At>) {
    let (mut depth, mut from, mut ends) = (0_usize, 0, 0);
    while let Some(found) = text.get(from..).and_then(|rest| rest.find('<')) {
        let start = from + found;
        from = match markup(text, start) {
            Some(Markup::Open { .. }) if ends > 0 => {
                return (text.get(..ends).unwrap_or(text), Some(at(text, start)));
            }
            Some(Markup::Open { end, empty, .. }) => {
                depth += usize::from(!empty);
                ends = if depth == 0 { end } else { 0 };
                end
            }
            Some(Markup::Close { end }) => {
                depth = depth.saturating_sub(1);
                ends = if depth == 0 { end } else { 0 };
                end
            }
            Some(Markup::Other { end }) => end,
            None => break,
        };
    }
    (text, None)
}

/// The innermost element that is not closed at the end of the text, and the place where it begins.
pub(super) fn unclosed(text: &str) -> Option<(&str, At)> {
    let mut open = Vec::new();
    let mut from = 0;
    while let Some(found) = text.get(from..).and_then(|rest| rest.find('<')) {
        let start = from + found;
        from = match markup(text, start)? {
            Markup::Open { name_end, end, empty } => {
                if !empty {
                    open.push((text.get(start + 1..name_end)?, start));
                }
                end
            }
            Markup::Close { end } => {
                open.pop();
                end
            }
            Markup::Other { end } => end,
        };
    }
    open.pop().map(|(name, start)| (name, at(text, start)))
}

/// The markup that begins at `start`. None if it has no end.
fn markup(text: &str, start: usize) -> Option<Markup> {
    let rest = text.get(start..)?;
    for (opening, closing) in [("<!--", "-->"), ("<![CDATA[", "]]>"), ("<?", "?>"), ("<!", ">")] {
        if rest.starts_with(opening) {
            let end = rest.get(opening.len()..)?.find(closing)?;
            return Some(Markup::Other { end: start + opening.len() + end + closing.len() });
        }
    }
    let mut quote = None;
    let mut name_end = None;
    for (index, byte) in rest.bytes().enumerate().skip(1) {
        match (byte, quote) {
            (b'>', None) => {
                let end = start + index + 1;
                if rest.starts_with("</") {
                    return Some(Markup::Close { end });
                }
                let empty = rest.as_bytes().get(index - 1) == Some(&b'/');
                let name_end = name_end.unwrap_or(start + index - usize::from(empty));
                return Some(Markup::Open { name_end, end, empty });
            }
            (b'"' | b'\'', None) => quote = Some(byte),
            (byte, Some(open)) if byte == open => quote = None,
            (b' ' | b'\t' | b'\r' | b'\n', None) => {
                name_end.get_or_insert(start + index);
            }
            _ => {}
        }
    }
    None
}
