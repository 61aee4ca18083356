//! Removes or escapes control characters in texts from others, so that they cannot control the user's terminal.

use std::fmt::Write as _;

use dunlin_model::document::is_unprintable;

/// Longest control sequence that is accepted as a colour, bytes.
const COLOUR_BYTES_MAX: usize = 32;

const ESCAPE: u8 = 0x1b;

/// The text with its unprintable characters escaped, as in `\u001b`. Line ends and tabs are kept. JSON means the same afterwards, since it
/// has such characters only in texts, and knows this escape.
pub fn sanitized(said: &str) -> String {
    let mut text = String::with_capacity(said.len());
    for character in said.replace("\r\n", "\n").chars() {
        if !matches!(character, '\n' | '\t' | ' '..='~') && is_unprintable(character) {
            let _ = write!(text, "\\u{:04x}", u32::from(character));
        } else {
            text.push(character);
        }
    }
    text
}

/// The same with line ends and tabs escaped too, for a text that must not look like further rows or cells.
pub fn one_line(said: &str) -> String {
    sanitized(said).trim_end_matches('\n').replace('\n', "\\n").replace('\t', "\\t")
}

/// Filters the output of a guest's console: of its control sequences only colours are kept. The output may be split anywhere.
#[derive(Debug, Default)]
pub struct ConsoleFilter {
    at: At,
}

/// The state at the end of the last piece of output (ECMA-48, 5.3 to 5.6).
#[derive(Debug, Default)]
enum At {
    #[default]
    Text,
    /// In a character of UTF-8 that may be unprintable, with its bytes so far.
    Character(Vec<u8>),
    Escape,
    /// In a control sequence, with its parameters so far.
    Sequence(Vec<u8>),
    /// In a string for the terminal itself, such as its title.
    Words,
}

impl ConsoleFilter {
    /// Filters the next piece of output.
    pub fn pass(&mut self, said: &[u8]) -> Vec<u8> {
        let mut left = Vec::with_capacity(said.len());
        for byte in said {
            self.at = step(std::mem::take(&mut self.at), *byte, &mut left);
        }
        left
    }
}

fn step(at: At, byte: u8, left: &mut Vec<u8>) -> At {
    match (at, byte) {
        (At::Character(mut bytes), 0x80..=0xbf) => {
            bytes.push(byte);
            match std::str::from_utf8(&bytes) {
                Err(error) if error.error_len().is_none() => return At::Character(bytes),
                Ok(text) if !text.contains(is_unprintable) => left.extend(bytes),
                _ => {}
            }
            At::Text
        }
        // The incomplete character is replaced: later bytes must not complete it.
        (At::Character(_), _) => {
            left.extend("\u{fffd}".bytes());
            step(At::Text, byte, left)
        }
        // A line end also ends unfinished sequences, so that the rest of the log is shown.
        (_, b'\n') => {
            left.push(byte);
            At::Text
        }
        (_, ESCAPE) => At::Escape,
        (At::Text, 0xc2..=0xef) => At::Character(vec![byte]),
        (At::Text, b'\r' | b'\t' | 0x08 | 0x20..=0x7e | 0x80..) => {
            left.push(byte);
            At::Text
        }
        (At::Text, _) => At::Text,
        (At::Escape, b'[') => At::Sequence(Vec::new()),
        (At::Escape, b']' | b'P' | b'X' | b'^' | b'_') => At::Words,
        (At::Escape, 0x20..=0x2f) => At::Escape,
        (At::Escape, _) => At::Text,
        (At::Sequence(mut parameters), 0x20..=0x3f) => {
            parameters.push(byte);
            parameters.truncate(COLOUR_BYTES_MAX);
            At::Sequence(parameters)
        }
        (At::Sequence(parameters), b'm')
            if parameters.len() < COLOUR_BYTES_MAX
                && parameters.iter().all(|byte| matches!(byte, b'0'..=b'9' | b';' | b':')) =>
        {
            left.extend([ESCAPE, b'[']);
            left.extend(parameters);
            left.push(b'm');
            At::Text
        }
        (At::Sequence(_), _) | (At::Words, 0x07 | 0x18 | 0x1a) => At::Text,
        (At::Words, _) => At::Words,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Control characters in texts from others are escaped, and the rest is kept.
    #[test]
    fn nobody_else_commands_the_terminal() {
        assert_eq!(sanitized("a\r\nb\t\u{1b}[2J\u{e4}"), "a\nb\t\\u001b[2J\u{e4}");
        assert_eq!(sanitized("\u{fffd}\u{7}"), "\u{fffd}\\u0007");
        assert_eq!(one_line("a\u{202e}b\u{2066}\r\u{9b}\n\tc\n"), r"a\u202eb\u2066\u000d\u009b\n\tc");
        let label = serde_json::json!({"a\u{202e}": "\\\u{9b}\u{7f}\r\n\u{1f468}\u{200d}\u{1f4bb}"});
        let printed = sanitized(&label.to_string());
        assert!(!printed.contains(is_unprintable) && printed.contains('\u{200d}'), "{printed}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), label);
        let table = crate::output::table::columns(&["NAME"], [vec!["\u{1b}]0;root\u{7}".to_owned()]]);
        assert!(!table.contains('\u{1b}') && table.contains("root"), "{table:?}");
    }

    /// Colours in a log are kept, wherever the output is split. Sequences that move the cursor, query the terminal or set its title are
    /// removed.
    #[test]
    fn of_a_log_colours_pass() {
        for (said, left) in [
            ("a\r\n\tb\u{e4}\u{a0}", "a\r\n\tb\u{e4}\u{a0}"),
            ("\u{1b}[1;31mred\u{1b}[m", "\u{1b}[1;31mred\u{1b}[m"),
            ("\u{1b}[2J\u{1b}[H\u{1b}[?25lx\u{1b}[>4;1my", "xy"),
            ("\u{1b}]0;title\u{7}a\u{1b}]52;c;cm0=\u{1b}\\b", "ab"),
            ("\u{1b}(B\u{1b}c\u{1b}[6n\u{5}\u{7f}ok", "ok"),
            ("\u{9b}2Jx", "2Jx"),
            ("a\u{202e}b\u{20ac}\u{1f40e}", "ab\u{20ac}\u{1f40e}"),
            ("\u{1b}]0;never ends\nnext", "\nnext"),
        ] {
            for cut in 0..=said.len() {
                let mut filter = ConsoleFilter::default();
                let (head, tail) = said.as_bytes().split_at(cut);
                let passed = [filter.pass(head), filter.pass(tail)].concat();
                assert_eq!(String::from_utf8_lossy(&passed), left, "{said:?} cut at {cut}");
            }
        }
    }
}
