//! The metadata that every object has: name, UID, labels and counters.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;

use crate::{Generation, Invalid, Revision};

/// Keys and values on an object, chosen by users. Selectors find objects by them.
pub type Labels = BTreeMap<String, String>;

/// Longest name, in bytes: it must fit a DNS label and a file name.
pub const NAME_MAX: usize = 63;
/// Most labels of one object, so that objects stay small.
pub const LABELS_MAX: usize = 64;
/// Longest label key or value, in bytes.
pub const LABEL_MAX: usize = 253;

/// An object's name: unique within its kind, 1 to 63 of `A-Z a-z 0-9 . _ -`, beginning with a letter or digit.
///
/// A copy never allocates: names are keys of the largest maps in the state, whose nodes are copied all the time. They sort by text; see
/// also [`Name::cmp_in_lists`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(SmolStr);

impl Name {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name `text-tail`, with `text` shortened if necessary. Refuses a text with which no name can begin.
    pub fn with_tail(text: &str, tail: &str) -> Result<Self, Invalid> {
        let head: String = text.chars().take(NAME_MAX.saturating_sub(tail.len() + 1)).collect();
        format!("{head}-{tail}").parse()
    }

    /// Order for lists: by text, but numbers in names are compared as numbers, so that `web-2` comes before `web-10`.
    #[must_use]
    pub fn cmp_in_lists(&self, other: &Self) -> Ordering {
        let (a, b) = (self.0.as_bytes(), other.0.as_bytes());
        let same = a.iter().zip(b).take_while(|(a, b)| a == b).count();
        // If two names differ within a number, the whole number has to be compared.
        let begins = a[..same].iter().rposition(|c| !c.is_ascii_digit()).map_or(0, |at| at + 1);
        // Names that differ only in leading zeros: the shorter one first.
        cmp_with_numbers(&a[begins..], &b[begins..])
            .then_with(|| a.len().cmp(&b.len()))
            .then_with(|| self.cmp(other))
    }
}

fn cmp_with_numbers(mut a: &[u8], mut b: &[u8]) -> Ordering {
    loop {
        let (x, y) = match (a.first(), b.first()) {
            (Some(x), Some(y)) => (*x, *y),
            (x, y) => return x.cmp(&y),
        };
        let order = if x.is_ascii_digit() && y.is_ascii_digit() {
            let (x, y) = (number(&mut a), number(&mut b));
            x.len().cmp(&y.len()).then_with(|| x.cmp(y))
        } else {
            (a, b) = (&a[1..], &b[1..]);
            x.cmp(&y)
        };
        if order.is_ne() {
            return order;
        }
    }
}

/// Takes the digits at the beginning of a text, and returns them without leading zeros.
fn number<'a>(text: &mut &'a [u8]) -> &'a [u8] {
    let (digits, rest) = text.split_at(text.iter().take_while(|c| c.is_ascii_digit()).count());
    *text = rest;
    &digits[digits.iter().take_while(|c| **c == b'0').count()..]
}

impl FromStr for Name {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let allowed = "1 to 63 of A-Z a-z 0-9 . _ - beginning with a letter or digit";
        let body = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
        let head = text.bytes().next().is_some_and(|c| c.is_ascii_alphanumeric());
        if head && text.len() <= NAME_MAX && text.bytes().all(body) {
            return Ok(Self(text.into()));
        }
        Err(Invalid::new("name", format!("{text:?} is not a name"), allowed))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Text::deserialize(deserializer)?.0.parse().map_err(serde::de::Error::custom)
    }
}

/// A string that is borrowed from the document if possible, to avoid an allocation.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Milliseconds since 1970-01-01T00:00:00Z, by the clock of the controller that proposed the write. In JSON and YAML it has the form of RFC
/// 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The last time whose RFC 3339 text can be read back: 9999-12-30T22:00:00Z, one day before the end of the calendar because of time
    /// zones.
    pub const MAX: Self = Self(253_402_207_200_000);

    /// Milliseconds from `earlier` until this time; 0 if `earlier` is later, which happens when clocks differ.
    #[must_use]
    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = i64::try_from(self.0).unwrap_or(i64::MAX);
        match jiff::Timestamp::from_millisecond(millis) {
            Ok(at) => write!(f, "{at:.3}"),
            Err(_) => write!(f, "{millis} ms"),
        }
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let at: jiff::Timestamp = text.parse().map_err(serde::de::Error::custom)?;
        u64::try_from(at.as_millisecond()).map(Self).map_err(serde::de::Error::custom)
    }
}

/// A secret text. `Debug` hides it, and it is redacted before an object leaves the API. It is serialised only in the log and for the host
/// that needs it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// What clients see in place of a secret. If they write it back, the stored secret is kept.
    pub const REDACTED: &'static str = "********";

    /// A secret with this text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Has it no text?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The text. Call this only where the secret is used.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

/// Metadata of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata<Id> {
    /// Unique within the kind.
    pub name: Name,
    /// Set when the object is created, and never used again.
    pub uid: Id,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    /// Labels, by which selectors find the object.
    pub labels: Labels,
    /// Counts the changes of the spec.
    pub generation: Generation,
    /// The cluster's revision at this object's last write.
    pub revision: Revision,
    /// When the object was created.
    pub created: Timestamp,
}

impl<Id> Metadata<Id> {
    /// Metadata of an object that is about to be created: the cluster sets its time and counters.
    #[must_use]
    pub fn new(name: Name, uid: Id, labels: Labels) -> Self {
        let (generation, revision, created) = (Generation(0), Revision(0), Timestamp(0));
        Self { name, uid, labels, generation, revision, created }
    }
}

/// An object without its kind: metadata, spec and status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource<Id, Spec, Status> {
    /// Name, UID, labels and counters.
    pub metadata: Metadata<Id>,
    /// What users asked for.
    pub spec: Spec,
    /// What the cluster reports. Users cannot write it.
    pub status: Status,
}

/// Refuses too many or too long labels, and empty keys.
pub fn validate_labels(labels: &Labels) -> Result<(), Invalid> {
    crate::invalid::in_range("metadata.labels", labels.len() as u64, 0..=LABELS_MAX as u64)?;
    for (key, value) in labels {
        if key.is_empty() || key.len() > LABEL_MAX || value.len() > LABEL_MAX {
            let field = format!("metadata.labels[{key:?}]");
            return Err(Invalid::new(
                field,
                "the key is empty, or key or value too long",
                "keys of 1 to 253 bytes, values up to 253",
            ));
        }
    }
    Ok(())
}
