//! The format of a line in the audit log, and the chain of hashes that shows whether lines were changed or removed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Entry;
use crate::mint;

/// Stands in the first line of a log, where the others have the hash of the line before them.
pub(super) const BEGINNING: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// Separates the text of a line from its hash.
const HASH_FIELD: &str = ",\"hash\":\"";

/// A line. It ends with the SHA-256 of the text before that, which contains the hash of the previous line as `prev`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditLine")]
pub struct Line {
    /// Counts the lines of this controller, from 1.
    pub seq: u64,
    pub controller: u64,
    #[serde(flatten)]
    pub entry: Entry,
    pub prev: String,
}

/// Number and hash of the last line of a log, which the next line continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) seq: u64,
    pub(super) hash: String,
}

/// Writes an entry as the next line. Returns its text, and the head from then on.
pub(super) fn seal(head: &Head, controller: u64, entry: &Entry) -> (String, Head) {
    let seq = head.seq + 1;
    let line = Line { seq, controller, entry: entry.clone(), prev: head.hash.clone() };
    let json = serde_json::to_string(&line).expect("a line has only string keys");
    let body = json.trim_end_matches('}');
    let hash = mint::sha256_hex(body);
    (format!("{body}{HASH_FIELD}{hash}\"}}\n"), Head { seq, hash })
}

/// Reads a line and checks its hash. Returns both, or what is wrong with the line.
pub(super) fn open(text: &str) -> Result<(Line, String), String> {
    let (body, rest) = text.rsplit_once(HASH_FIELD).ok_or("it has no hash")?;
    let hash = rest.strip_suffix("\"}").ok_or("it does not end with its hash")?;
    if mint::sha256_hex(body) != hash {
        return Err("it was changed: its hash does not match".to_owned());
    }
    let line = serde_json::from_str(&format!("{body}}}")).map_err(|e| format!("it cannot be read: {e}"))?;
    Ok((line, hash.to_owned()))
}

/// Refuses a line that does not continue `head`.
pub(super) fn follows(line: &Line, head: &Head) -> Result<(), String> {
    if line.seq != head.seq + 1 {
        return Err(format!("line {} is followed by line {}: lines are missing", head.seq, line.seq));
    }
    if line.prev != head.hash {
        return Err(format!("line {} does not continue line {} before it", line.seq, head.seq));
    }
    Ok(())
}
