//! Public SSH keys, read from `.pub` files, `authorized_keys` files and the exports of PuTTY (RFC 4716).
//!
//! No error repeats any of the text, which may be a private key.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, de};
use thiserror::Error;

use crate::Invalid;

/// The types of keys, and how many strings their binary form has, the type included: RFC 4253, 5656 and 8709, and OpenSSH's PROTOCOL.u2f.
const TYPES: [(&str, usize); 8] = [
    ("ssh-ed25519", 2),
    ("ssh-rsa", 3),
    ("ssh-dss", 5),
    ("ecdsa-sha2-nistp256", 3),
    ("ecdsa-sha2-nistp384", 3),
    ("ecdsa-sha2-nistp521", 3),
    ("sk-ssh-ed25519@openssh.com", 3),
    ("sk-ecdsa-sha2-nistp256@openssh.com", 4),
];
/// The options in "AUTHORIZED_KEYS FILE FORMAT" of sshd(8), without the prefix `no-`. sshd ignores a key with any other.
const OPTIONS: [&str; 17] = [
    "agent-forwarding",
    "cert-authority",
    "command",
    "environment",
    "expiry-time",
    "from",
    "permitlisten",
    "permitopen",
    "port-forwarding",
    "principals",
    "pty",
    "restrict",
    "touch-required",
    "tunnel",
    "user-rc",
    "verify-required",
    "x11-forwarding",
];
const RFC_4716_BEGIN: &str = "---- BEGIN SSH2 PUBLIC KEY ----";
const RFC_4716_END: &str = "---- END SSH2 PUBLIC KEY ----";
const ALLOWED: &str = "public keys as in a file that ends in .pub, such as `ssh-ed25519 AAAA... comment`";

/// A public key as one line of `authorized_keys`: options if it has any, type, key, and a comment if it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SshKey(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
enum Problem {
    #[error("is not a public SSH key")]
    NoKey,
    #[error("has a key that is damaged, cut off or broken into several lines")]
    Damaged,
    #[error("has something before the key that is not an option of authorized_keys")]
    Options,
    #[error("has a second key; begin a new line for it")]
    SecondKey,
    #[error("has a control character")]
    Control,
    #[error("is a certificate; give the key itself, or that of its authority with the option cert-authority")]
    Certificate,
    #[error("begins a key in PEM format; `ssh-keygen -i -m PKCS8 -f FILE` converts it")]
    Pem,
}

impl SshKey {
    /// Reads all keys in a text, at least one. Blank lines and comments are skipped. `field` names the text in errors.
    pub fn read_all(field: &str, text: &str) -> Result<Vec<Self>, Invalid> {
        let refuse = |problem: String| Invalid::new(field, problem, ALLOWED);
        if text.contains("PRIVATE KEY--") || text.contains("PRIVATE KEY --") {
            return Err(refuse("is a private key; `ssh-keygen -y -f FILE` prints its public key".to_owned()));
        }
        if text.contains("PuTTY-User-Key-File-") {
            return Err(refuse(
                "is a private key; \"Save public key\" in PuTTYgen exports its public key".to_owned(),
            ));
        }
        let mut lines = text.lines().map(str::trim).zip(1..);
        let mut keys = Vec::new();
        while let Some((line, number)) = lines.next() {
            let key = match line {
                _ if line.is_empty() || line.starts_with('#') => continue,
                RFC_4716_BEGIN => from_rfc_4716(lines.by_ref().map(|(line, _)| line)),
                _ => from_line(line),
            };
            keys.push(key.map_err(|problem| refuse(format!("line {number} {problem}")))?);
        }
        if keys.is_empty() { Err(refuse("has no key".to_owned())) } else { Ok(keys) }
    }

    /// The line for `authorized_keys`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Does it begin with options, such as `from="10.0.0.0/8"`?
    #[must_use]
    pub fn has_options(&self) -> bool {
        !is_type(first_field(&self.0).0)
    }
}

fn is_type(field: &str) -> bool {
    TYPES.iter().any(|(name, _)| *name == field)
}

/// Finds separators outside of double quotes, in which `\"` is a quote.
fn unquoted(is_separator: impl Fn(char) -> bool) -> impl FnMut(char) -> bool {
    let (mut is_quoted, mut previous) = (false, ' ');
    move |character| {
        is_quoted ^= character == '"' && previous != '\\';
        previous = character;
        !is_quoted && is_separator(character)
    }
}

/// The first field of a line, and the rest.
fn first_field(line: &str) -> (&str, &str) {
    line.split_once(unquoted(char::is_whitespace)).unwrap_or((line, ""))
}

fn is_option(option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or((option, "\"\""));
    let name = name.to_ascii_lowercase();
    let is_quoted = value.len() >= 2 && value.starts_with('"') && value.ends_with('"');
    // cloud-init would begin a new line at some kinds of white space.
    let is_one_line = value.chars().all(|character| character == ' ' || !character.is_whitespace());
    OPTIONS.contains(&name.strip_prefix("no-").unwrap_or(&name)) && is_quoted && is_one_line
}

fn from_line(line: &str) -> Result<SshKey, Problem> {
    let (first, rest) = first_field(line);
    let (options, rest) = if is_type(first) { ("", line) } else { (first, rest) };
    let mut fields = rest.split_whitespace();
    let Some(key_type) = fields.next().filter(|field| is_type(field)) else {
        return Err(match line {
            _ if line.contains("-cert-v01@openssh.com") => Problem::Certificate,
            _ if line.starts_with("-----BEGIN") && line.contains("PUBLIC KEY") => Problem::Pem,
            _ => Problem::NoKey,
        });
    };
    if !options.is_empty() && !options.split(unquoted(|character| character == ',')).all(is_option) {
        return Err(Problem::Options);
    }
    let encoded = fields.next().unwrap_or_default();
    if type_of(encoded) != Some(key_type) {
        return Err(Problem::Damaged);
    }
    let comment: Vec<&str> = fields.collect();
    // That is what `cat` makes of files without a final line feed.
    if comment.iter().any(|field| type_of(field).is_some()) {
        return Err(Problem::SecondKey);
    }
    let key = [&[options, key_type, encoded], comment.as_slice()].concat().join(" ");
    if key.contains(char::is_control) {
        Err(Problem::Control)
    } else {
        Ok(SshKey(key.trim_start().to_owned()))
    }
}

/// Reads the lines after [`RFC_4716_BEGIN`], up to and including the end marker.
fn from_rfc_4716<'a>(mut lines: impl Iterator<Item = &'a str>) -> Result<SshKey, Problem> {
    let (mut comment, mut encoded) = (String::new(), String::new());
    loop {
        let line = lines.next().ok_or(Problem::Damaged)?;
        if line == RFC_4716_END {
            let key_type = type_of(&encoded).ok_or(Problem::Damaged)?;
            return from_line(&format!("{key_type} {encoded} {}", comment.trim().trim_matches('"')));
        }
        let Some((tag, value)) = line.split_once(':') else {
            encoded.push_str(line);
            continue;
        };
        let mut value = value.to_owned();
        // A backslash continues a header in the next line.
        while value.ends_with('\\') {
            value.pop();
            value.push_str(lines.next().ok_or(Problem::Damaged)?);
        }
        if tag.eq_ignore_ascii_case("comment") {
            comment = value;
        }
    }
}

/// The type of a key in base64. None unless the key is complete.
fn type_of(encoded: &str) -> Option<&'static str> {
    let bytes = STANDARD.decode(encoded).ok()?;
    let (mut rest, mut strings) = (bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk()?;
        let (string, after) = after.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        strings.push(string);
        rest = after;
    }
    let known = TYPES.iter().find(|(name, count)| strings.len() == *count && strings[0] == name.as_bytes());
    known.map(|(name, _)| *name)
}

impl FromStr for SshKey {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match <[Self; 1]>::try_from(Self::read_all("key", text)?) {
            Ok([key]) => Ok(key),
            Err(keys) => Err(Invalid::new("key", format!("has {} keys", keys.len()), "one key in each item")),
        }
    }
}

impl TryFrom<String> for SshKey {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        text.parse()
    }
}

impl fmt::Display for SshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Reads a list of keys, or a text with keys. serde's own error for a text in place of a list would repeat it.
pub(super) fn deserialize_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SshKey>, D::Error> {
    struct Keys;

    impl<'de> de::Visitor<'de> for Keys {
        type Value = Vec<SshKey>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            SshKey::read_all("keys", text).map_err(E::custom)
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(items))
        }
    }

    deserializer.deserialize_any(Keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ED25519: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg";
    const ECDSA: &str = "AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBGNhKNPj1Dqjz5xvBtbHQMtYa3Bbq+5Yylz6crN1ASbH21dFhbcmoMZcoO8PBp46jRIhEiJGStqSQkCWOvNvDvI=";

    fn read(text: &str) -> Result<Vec<String>, String> {
        let keys = SshKey::read_all("keys", text).map_err(|refusal| refusal.to_string())?;
        Ok(keys.iter().map(SshKey::to_string).collect())
    }

    #[test]
    fn an_authorized_keys_file_gives_one_line_for_each_key() {
        let options = r#"no-pty,command="echo \"a, b\" ssh-rsa",From="10.0.0.0/8""#;
        let file =
            format!("# staff\r\n\r\n  {ED25519}\tmy  laptop \r\n{options} ecdsa-sha2-nistp256\u{a0}{ECDSA}");
        let lines = [format!("{ED25519} my laptop"), format!("{options} ecdsa-sha2-nistp256 {ECDSA}")];
        assert_eq!(read(&file).unwrap(), lines);
        assert_eq!(lines.map(|line| line.parse::<SshKey>().unwrap().has_options()), [false, true]);
        assert!(file.parse::<SshKey>().unwrap_err().problem.contains("2 keys"));
    }

    #[test]
    fn an_export_of_putty_is_converted() {
        let (head, tail) = ECDSA.split_at(64);
        let file = format!(
            "{RFC_4716_BEGIN}\nSubject: me\nComment: \"key of \\\n12:30\"\n{head}\n{tail}\n{RFC_4716_END}\n{ED25519}\n"
        );
        assert_eq!(read(&file).unwrap(), [&format!("ecdsa-sha2-nistp256 {ECDSA} key of 12:30"), ED25519]);
    }

    #[test]
    fn a_refusal_names_the_cause_and_repeats_nothing() {
        let check = |text: &str, cause: &str| {
            let refusal = read(text).unwrap_err();
            assert!(refusal.contains(cause) && !refusal.contains("s3cret"), "{refusal}");
        };
        check("-----BEGIN OPENSSH PRIVATE KEY-----\ns3cret\n", "is a private key");
        check(&format!("{ED25519}\n-----BEGIN RSA PRIVATE KEY-----\ns3cret\n"), "is a private key");
        check("---- BEGIN SSH2 ENCRYPTED PRIVATE KEY ----\ns3cret\n", "is a private key");
        check("PuTTY-User-Key-File-3: ssh-ed25519\nPrivate-Lines: 1\ns3cret\n", "PuTTYgen");
        check("\ns3cret\n", "line 2 is not a public SSH key");
        check("# s3cret\n", "has no key");
        check("-----BEGIN PUBLIC KEY-----\n", "ssh-keygen -i");
        check("ssh-ed25519-cert-v01@openssh.com AAAA", "is a certificate");
        check(&ED25519[..ED25519.len() - 4], "cut off");
        check(&format!("ssh-rsa {ECDSA}"), "damaged");
        check(&format!("{RFC_4716_BEGIN}\n{ECDSA}\n"), "cut off");
        check(&format!("s3cret.example.org {ED25519}"), "not an option");
        check(&format!("from=10.0.0.1 {ED25519}"), "not an option");
        check(&format!("command=\"a\u{2028}b\" {ED25519}"), "not an option");
        check(&format!("{ED25519} laptop{ED25519}"), "second key");
        check(&format!("{ED25519} \u{1b}[2J"), "control character");
    }
}
