//! Parses a document of any kind within the limits, and says where it is not well-formed.

use roxmltree::{Document, ParsingOptions};

use super::element::Element;
use super::places::Places;
use super::{At, XML_DEVICES_MAX, XML_NODES_MAX, XmlError, scan};

/// Longest beginning of a text without XML that an error message repeats, characters.
const SHOWN_CHARS_MAX: usize = 40;

/// Calls `look` with the root element of a document, and with the place where another root element begins, if there is one.
pub(super) fn with_root<T>(
    bytes: &[u8],
    look: impl FnOnce(Element<'_>, Option<At>) -> Result<T, XmlError>,
) -> Result<T, XmlError> {
    let text = scan::check(bytes)?;
    let (text, other) = scan::first(text.as_ref());
    let document = parse(text)?;
    let (root, places) = (document.root_element(), Places::of(text));
    let devices = root.children().filter(|child| child.has_tag_name("devices"));
    let mut devices = devices.flat_map(|devices| devices.children().filter(roxmltree::Node::is_element));
    if let Some(device) = devices.nth(XML_DEVICES_MAX) {
        let at = places.at(device.range().start);
        return Err(XmlError::TooMany { what: "devices", most: XML_DEVICES_MAX, at });
    }
    look(Element::root(root, &places), other)
}

/// Parses a document of another format within the same limits, and calls `read` with its root element.
pub fn with_tree<T>(bytes: &[u8], read: impl FnOnce(roxmltree::Node<'_, '_>) -> T) -> Result<T, XmlError> {
    let text = scan::check(bytes)?;
    Ok(read(parse(scan::first(text.as_ref()).0)?.root_element()))
}

/// The same for the response of a server, whose length the caller has limited.
pub fn with_response_tree<T>(
    text: &str,
    read: impl FnOnce(roxmltree::Node<'_, '_>) -> T,
) -> Result<T, XmlError> {
    scan::bound(text, scan::Namespaces::InEachTag)?;
    Ok(read(Document::parse(text).map_err(|e| syntax(text, &e))?.root_element()))
}

fn parse(text: &str) -> Result<Document<'_>, XmlError> {
    let parsing =
        ParsingOptions { allow_dtd: false, nodes_limit: XML_NODES_MAX, ..ParsingOptions::default() };
    Document::parse_with_options(text, parsing).map_err(|e| syntax(text, &e))
}

/// Converts an error of the XML parser. Adds a place if it has none, and a reason that helps to correct the document.
fn syntax(text: &str, error: &roxmltree::Error) -> XmlError {
    let place = |at: At, reason: String| XmlError::Syntax { at, reason };
    let at = At { line: error.pos().row, column: error.pos().col };
    let begins = text.trim_start_matches('\u{feff}').trim_start();
    match error {
        roxmltree::Error::DtdDetected => {
            let found = scan::at(text, text.find("<!DOCTYPE").unwrap_or(0));
            place(found, "document type definitions and custom entities are not supported".to_owned())
        }
        roxmltree::Error::NodesLimitReached => place(at, format!("more than {XML_NODES_MAX} nodes")),
        roxmltree::Error::NoRootNode => place(at, "the document has no element".to_owned()),
        roxmltree::Error::UnclosedRootNode | roxmltree::Error::UnexpectedEndOfStream => {
            match scan::unclosed(text) {
                Some((name, opened)) => place(opened, format!("<{name}> is never closed")),
                None => place(scan::at(text, text.len()), "the document is incomplete".to_owned()),
            }
        }
        _ if !begins.starts_with('<') => {
            let line = begins.lines().next().unwrap_or_default();
            let shown: String = line.chars().take(SHOWN_CHARS_MAX).collect();
            place(at, format!("it begins with {shown:?}, and not with an element"))
        }
        _ if begins.starts_with("<xml ") => {
            place(at, format!("{}; the XML declaration is written <?xml version=\"1.0\"?>", reason(error)))
        }
        _ => place(at, reason(error)),
    }
}

/// The message of the parser, without the place at its end.
fn reason(error: &roxmltree::Error) -> String {
    let words = error.to_string();
    let place = format!(" at {}", error.pos());
    words.strip_suffix(&place).map_or(words.clone(), str::to_owned)
}
