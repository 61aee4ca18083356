//! YAML output. Values are converted to JSON first, so that both formats have the same structure; written directly, enums would become YAML
//! tags.
//!
//! The library quotes only what YAML 1.2 would read as another type. Parsers of YAML 1.1, such as those of Python and Ansible, know more
//! types: a VM called `on`, or a label `1_000`. Such texts are quoted here, and so are those with unprintable characters.

use dunlin_model::Timestamp;
use dunlin_model::document::{LABEL_FIELDS, is_unprintable};
use serde::Serialize;
use serde_json::Value;

use super::terminal::sanitized;

/// Stands before and after the number of a quoted text, until the YAML is written. A text that contains it is itself quoted, since it is
/// unprintable.
const MARK: char = '\u{fdd0}';
/// Longest stand-in for a quoted text, digits. The library writes a key of more than 128 bytes in the form that long keys need.
const STAND_IN_DIGITS_MAX: usize = 130;
/// Booleans, null, and the merge and value keys of YAML 1.1, in any case.
const WORDS: [&str; 11] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "<<", "="];
/// Fields of Dunlin whose values are never quoted, as in earlier releases.
const OWN_FIELDS: [&str; 2] = ["mode", "migration_tls"];
/// Fields outside of labels in which users could write a time.
const FREE_FIELDS: [&str; 3] = ["description", "cmdline", "source"];

pub(super) fn text(value: &impl Serialize) -> String {
    let mut value = serde_json::to_value(value).expect("objects have string keys");
    let mut quoted = Vec::new();
    mark(&mut value, false, &mut quoted);
    let marked = serde_norway::to_string(&value).expect("a JSON value is YAML");
    let mut text = String::with_capacity(marked.len());
    for (index, part) in marked.split(MARK).enumerate() {
        let number = part.parse::<usize>().ok().filter(|_| index % 2 == 1);
        text.push_str(number.map_or(part, |number| &quoted[number]));
    }
    text
}

/// Replaces the texts that need quotes by stand-ins, and adds them to `quoted`. `is_labels`: the fields of this value are a user's.
fn mark(value: &mut Value, is_labels: bool, quoted: &mut Vec<String>) {
    match value {
        Value::String(text) => stand_in(text, quoted),
        Value::Array(items) => items.iter_mut().for_each(|item| mark(item, false, quoted)),
        Value::Object(fields) => {
            for (mut name, mut inner) in std::mem::take(fields) {
                if is_labels || !is_own(&name, &inner) {
                    mark(&mut inner, LABEL_FIELDS.contains(&name.as_str()), quoted);
                }
                stand_in(&mut name, quoted);
                fields.insert(name, inner);
            }
        }
        _ => {}
    }
}

/// Is it a word or a time that Dunlin itself has written? Those stay without quotes.
fn is_own(name: &str, value: &Value) -> bool {
    let Some(text) = value.as_str() else { return false };
    let is_time = || {
        let time = serde_json::from_value::<Timestamp>(value.clone());
        time.is_ok_and(|time| time.to_string() == text)
    };
    OWN_FIELDS.contains(&name) && text == "off" || is_date(text) && !FREE_FIELDS.contains(&name) && is_time()
}

fn stand_in(text: &mut String, quoted: &mut Vec<String>) {
    let written = if needs_escapes(text) {
        // YAML has the escapes of JSON.
        sanitized(&Value::from(text.as_str()).to_string())
    } else if is_ambiguous(text) && !text.contains('\n') {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        return;
    };
    let digits = written.len().min(STAND_IN_DIGITS_MAX);
    *text = format!("{MARK}{:0digits$}{MARK}", quoted.len());
    quoted.push(written);
}

/// Has it unprintable characters, or white space at its end, which would be lost at the end of the output?
fn needs_escapes(text: &str) -> bool {
    let ends_blank = text == "\n" || text.strip_suffix('\n').unwrap_or(text).ends_with(char::is_whitespace);
    ends_blank || text.contains(|character| character != '\n' && is_unprintable(character))
}

/// Would a parser of YAML 1.1 read it as anything but a text? Ruby's reads `:name` as a symbol.
fn is_ambiguous(text: &str) -> bool {
    WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
        || is_number(text)
        || is_date(text)
        || text.starts_with(':')
}

/// Numbers may have groups of digits (`1_000`, `1,000`), another base (`0b1`, `0x_f`), and places in base 60 (`1:30.5`).
fn is_number(text: &str) -> bool {
    let text = text.strip_prefix(['-', '+']).unwrap_or(text);
    if let Some(digits) = ["0b", "0o", "0x"].iter().find_map(|base| text.strip_prefix(base)) {
        return digits.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'_');
    }
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'_' | b','));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, ""));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut places = whole.split(':');
    text.starts_with(|first: char| first.is_ascii_digit() || first == '.')
        && places.next().is_some_and(digits)
        && places.all(|place| place.len() <= 2 && place.parse::<u8>().is_ok_and(|place| place < 60))
        && digits(fraction)
        && digits(exponent.strip_prefix(['-', '+']).unwrap_or(exponent))
}

/// Is it a date, alone or before a time?
fn is_date(text: &str) -> bool {
    let digits = |part: &str, most: usize| {
        (1..=most).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let mut parts = text.split(['T', 't', ' ']).next().unwrap_or_default().split('-');
    [4, 2, 2].into_iter().all(|most| parts.next().is_some_and(|part| digits(part, most)))
        && parts.next().is_none()
        && text.find('-') == Some(4)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names and labels that some parsers would read as numbers or booleans are quoted. Values of Dunlin's own fields are not, and texts
    /// with several lines stay blocks.
    #[test]
    fn texts_stay_texts() {
        let value = serde_json::json!({
            "name": "on", "mode": "off", "labels": {"n": "No", "build": "1_000", "at": "2026-01-02"},
            "mac": "52:54:00:12:34:56", "other": "52:54:00:ab:cd:ef", "vnc": "127.0.0.1:5900",
            "names": ["1234", "0123", "y", "web-1"],
            "script": "#!/bin/sh\non\n",
        });
        assert_eq!(
            text(&value),
            "name: 'on'\nmode: off\nlabels:\n  'n': 'No'\n  build: '1_000'\n  at: '2026-01-02'\n\
             mac: '52:54:00:12:34:56'\nother: 52:54:00:ab:cd:ef\nvnc: 127.0.0.1:5900\nnames:\n- '1234'\n- '0123'\n- 'y'\n- web-1\n\
             script: |\n  #!/bin/sh\n  on\n"
        );
    }

    /// The types of YAML 1.1 (yaml.org/type), also under the names of Dunlin's own fields.
    #[test]
    fn labels_of_other_types_are_quoted() {
        let others = [
            "=",
            "<<",
            "off",
            "-1_0",
            "0x_f",
            "0b1_0",
            "0_7",
            "1_0.5",
            "+1:30",
            "1:30.5",
            "1.5_e+3",
            "2026-1-2 3:04:05",
        ];
        for label in others.into_iter().chain(["2026-01-02T03:04:05.000Z"]) {
            let written = text(&serde_json::json!({"labels": {"mode": label, label: "x"}}));
            assert_eq!(written, format!("labels:\n  mode: '{label}'\n  '{label}': x\n"));
        }
        let own = serde_json::json!({"created": "2026-01-02T03:04:05.000Z", "version": "0.4.0"});
        assert_eq!(text(&own), "created: 2026-01-02T03:04:05.000Z\nversion: 0.4.0\n");
    }

    /// Any text is read back from what is printed, as a key and as a value, and none is printed with unprintable characters.
    #[test]
    fn any_text_is_read_back() {
        let long = "\u{202e}".repeat(200);
        let parts = [
            "\u{fdd0}", "0", "\u{202e}", "\u{85}", "\u{1b}", "\n", "\r", " ", "\u{a0}", "'", "\"", "\\", ":",
            "on", "#", &long,
        ];
        let mut dice = dunlin_model::dice::Dice::new(1);
        for _ in 0..2_000 {
            let label: String = (0..dice.below(5)).map(|_| parts[dice.below(parts.len())]).collect();
            let value = serde_json::json!({"labels": {&label: &label}});
            let written = text(&value);
            assert_eq!(sanitized(&written), written);
            let read = serde_norway::from_str::<Value>(&format!("{}\n", written.trim_end()));
            assert_eq!(read.ok(), Some(value), "{written}");
        }
    }
}
