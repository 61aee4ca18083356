//! Finds the depth of YAML and the number of its values in one pass. Knows only as much of the syntax as tells brackets from texts.

use super::{DEPTH_MAX, VALUES_MAX};

/// The limit that a text is beyond.
#[derive(Debug)]
pub(super) enum Excess {
    Depth { line: usize },
    Values,
}

/// A position in a text.
struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the current line begins.
    line_start: usize,
    /// Number of open brackets.
    brackets: usize,
    /// Number of lists and keys that begin with `- ` or `? ` in this line.
    dashes: usize,
    /// Column of the last key or dash. Lines that are indented further continue its value.
    parent: Option<usize>,
    /// Column of the last text in this line, which may turn out to be a key.
    key: Option<usize>,
}

/// The number of values and keys that are written out.
pub(super) fn count_values(text: &str) -> Result<usize, Excess> {
    let mut scanner = Scanner {
        text: text.as_bytes(),
        at: 0,
        line_start: 0,
        brackets: 0,
        dashes: 0,
        parent: None,
        key: None,
    };
    let mut values = 0;
    while scanner.at < text.len() {
        values += usize::from(scanner.token());
        if scanner.brackets + scanner.dashes > DEPTH_MAX {
            let before = scanner.text.iter().take(scanner.at);
            return Err(Excess::Depth { line: before.filter(|byte| **byte == b'\n').count() + 1 });
        }
        if values > VALUES_MAX {
            return Err(Excess::Values);
        }
    }
    Ok(values)
}

impl Scanner<'_> {
    /// Passes one token. Returns whether it is a value or begins one.
    fn token(&mut self) -> bool {
        let (byte, column) = (self.text[self.at], self.at - self.line_start);
        let in_block = self.brackets == 0;
        if column == 0 && self.text[self.at..].starts_with(b"---") && self.is_blank(self.at + 3) {
            (self.at, self.parent) = (self.at + 3, None);
            return true;
        }
        self.at += 1;
        match byte {
            b'\n' => (self.line_start, self.dashes, self.key) = (self.at, 0, None),
            b' ' | b'\t' | b'\r' | b',' => {}
            b'#' => self.skip_until(|byte| byte == b'\n'),
            b']' | b'}' => self.brackets = self.brackets.saturating_sub(1),
            b'&' | b'!' => {
                self.key.get_or_insert(column);
                self.skip_until(|byte| byte.is_ascii_whitespace() || !in_block && b",[]{}".contains(&byte));
            }
            b':' if !in_block => {}
            b':' if self.is_blank(self.at) => self.parent = self.key.take().or(Some(column)),
            b'-' | b'?' if self.is_blank(self.at) => {
                (self.dashes, self.parent) = (self.dashes + usize::from(in_block), Some(column));
                return true;
            }
            _ => {
                self.key.get_or_insert(column);
                self.value(byte);
                return true;
            }
        }
        false
    }

    /// Passes the rest of a value that begins with `first`, or only its opening bracket.
    fn value(&mut self, first: u8) {
        match first {
            b'[' | b'{' => self.brackets += 1,
            b'"' | b'\'' => {
                while let Some(byte) = self.text.get(self.at).copied() {
                    self.at += if byte == b'\\' && first == b'"' { 2 } else { 1 };
                    if byte == first {
                        break;
                    }
                }
            }
            b'|' | b'>' if self.brackets == 0 => self.skip_continuation(),
            _ => self.plain(),
        }
    }

    /// Passes a text without quotes.
    fn plain(&mut self) {
        while let Some(byte) = self.text.get(self.at) {
            match byte {
                b':' if self.is_blank(self.at + 1) => return,
                b'#' if self.is_blank(self.at - 1) => return,
                b',' | b'[' | b']' | b'{' | b'}' if self.brackets > 0 => return,
                b'\n' if self.brackets == 0 => return self.skip_continuation(),
                _ => self.at += 1,
            }
        }
    }

    /// Passes the rest of this line, and the following ones that are empty or belong to the same value.
    fn skip_continuation(&mut self) {
        loop {
            self.skip_until(|byte| byte == b'\n');
            let Some(next) = self.text.get(self.at + 1..) else { return };
            let indent = next.iter().take_while(|byte| **byte == b' ').count();
            let is_empty = matches!(next.get(indent), Some(b'\n' | b'\r'));
            if !is_empty && indent <= self.parent.unwrap_or(0) {
                return;
            }
            self.at += 1;
        }
    }

    fn skip_until(&mut self, is_end: impl Fn(u8) -> bool) {
        self.at += self.text[self.at..].iter().take_while(|byte| !is_end(**byte)).count();
    }

    fn is_blank(&self, at: usize) -> bool {
        self.text.get(at).is_none_or(u8::is_ascii_whitespace)
    }
}
