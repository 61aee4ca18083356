//! Reads objects that people and programs write in JSON and YAML.
//!
//! A field that is unknown or has the wrong type is refused with its path, and with the field that was probably meant. Fields that the
//! cluster itself adds, such as the status, are accepted and ignored. Values are not checked here: the caller has to validate the object.

mod forms;
#[cfg(test)]
mod tests;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use uuid::Uuid;

pub use self::forms::{LABEL_FIELDS, whole_number};
use crate::id::*;
use crate::rights::Verb;
use crate::{Invalid, Kind, Labels, Metadata, Name, Object, Resource, Timestamp};

/// A name is suggested if it differs from the written one by at most one edit for each so many characters.
const NEAR_SHARE: usize = 2;
/// Longest text for which a name is suggested, bytes: twice the longest name of a field.
const NEAR_BYTES_MAX: usize = 64;

/// An object as it is shown to users, with or without the fields that the cluster adds.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Written<Spec> {
    #[serde(rename = "kind")]
    _kind: Option<IgnoredAny>,
    /// Name, labels and other metadata.
    #[serde(default)]
    pub metadata: Card,
    /// The spec.
    pub spec: Spec,
    #[serde(rename = "status")]
    _status: Option<IgnoredAny>,
}

/// The part of `metadata` that users can write.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Card {
    /// Its name.
    #[serde(default)]
    pub name: Option<Name>,
    /// UID of the object, if it has one already.
    #[serde(default)]
    pub uid: Option<Uuid>,
    /// Labels of the object.
    #[serde(default)]
    pub labels: Labels,
    #[serde(rename = "generation")]
    _generation: Option<IgnoredAny>,
    /// The revision at which the object was read.
    #[serde(default)]
    pub revision: Option<Revision>,
    #[serde(rename = "created")]
    _created: Option<IgnoredAny>,
}

/// A document with some fields of an object, to be merged with the stored one. Every field can be left out.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Part {
    #[serde(rename = "kind")]
    _kind: Option<IgnoredAny>,
    #[serde(rename = "metadata")]
    _metadata: Option<PartOfCard>,
    #[serde(rename = "spec")]
    _spec: Option<IgnoredAny>,
    #[serde(rename = "status")]
    _status: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartOfCard {
    #[serde(rename = "name")]
    _name: Option<IgnoredAny>,
    #[serde(rename = "uid")]
    _uid: Option<IgnoredAny>,
    #[serde(rename = "labels")]
    _labels: Option<IgnoredAny>,
    #[serde(rename = "generation")]
    _generation: Option<IgnoredAny>,
    #[serde(rename = "revision")]
    _revision: Option<IgnoredAny>,
    #[serde(rename = "created")]
    _created: Option<IgnoredAny>,
}

/// Refuses a partial document of another kind, or with a top-level or metadata field that no object has: otherwise a misspelt field would
/// count as left out. The spec is checked later, when it is complete.
pub fn part(kind: Kind, document: &Value) -> Result<(), Invalid> {
    refuse_other_kind(kind, document)?;
    read::<Part>(document).map(drop)
}

fn refuse_other_kind(kind: Kind, document: &Value) -> Result<(), Invalid> {
    match document.get("kind").map(|_| self::kind(document)).transpose()? {
        Some(said) if said != kind => Err(Invalid::new("kind", format!("is {said}"), kind.to_string())),
        _ => Ok(()),
    }
}

/// The kind that a document names, in upper or lower case.
pub fn kind(document: &Value) -> Result<Kind, Invalid> {
    let all = || Kind::ALL.map(|kind| kind.to_string()).join(", ");
    match document.get("kind") {
        Some(Value::String(text)) => {
            let known = Kind::ALL.into_iter().find(|kind| kind.to_string().eq_ignore_ascii_case(text));
            known.ok_or_else(|| {
                let known = Kind::ALL.map(|kind| kind.to_string());
                unknown("kind", format!("{text:?} is not known"), text, &known)
            })
        }
        Some(other) => Err(Invalid::new("kind", format!("{other} is not a kind"), all())),
        None => Err(Invalid::new("kind", "is missing", all())),
    }
}

macro_rules! readers {
    ($(
        $(#[$doc:meta])* $way:ident $kind:ident $id:ident $object:path [$($name:ident)*] $facts:expr;
    )*) => {
        /// Reads an object of a kind that users can write; see [`kinds`](crate::kinds).
        pub fn object(kind: Kind, document: &Value) -> Result<Object, Invalid> {
            refuse_other_kind(kind, document)?;
            match kind { $(Kind::$kind => readers!(@$way $kind $id document),)* }
        }
    };
    (@record $kind:ident $id:ident $document:ident) => {
        Err(Invalid::new(
            "kind",
            concat!("objects of kind ", stringify!($kind), " are written only by the cluster"),
            Kind::list(|kind| kind.takes(Verb::Update)),
        ))
    };
    (@$way:ident $kind:ident $id:ident $document:ident) => { whole($document, $id).map(Object::$kind) };
}

crate::kinds!(readers);

fn whole<Id, Spec: DeserializeOwned, Status: Default>(
    document: &Value,
    id: fn(Uuid) -> Id,
) -> Result<Resource<Id, Spec, Status>, Invalid> {
    let Written { metadata: card, spec, .. } = read::<Written<Spec>>(document)?;
    let name = card.name.ok_or_else(|| Invalid::new("metadata.name", "is missing", "a name"))?;
    let metadata = Metadata {
        name,
        uid: id(card.uid.unwrap_or(Uuid::nil())),
        labels: card.labels,
        generation: Generation(0),
        revision: card.revision.unwrap_or_default(),
        created: Timestamp(0),
    };
    Ok(Resource { metadata, spec, status: Status::default() })
}

/// Reads any value. A refusal names the field by its path.
pub fn read<T: DeserializeOwned>(document: &Value) -> Result<T, Invalid> {
    // Few documents have other forms of values, so only one that is refused is copied.
    read_exactly(document).or_else(|refusal| {
        let mut copy = document.clone();
        if forms::normalise(&mut copy) { read_exactly(&copy) } else { Err(refusal) }
    })
}

fn read_exactly<T: DeserializeOwned>(document: &Value) -> Result<T, Invalid> {
    serde_path_to_error::deserialize(document).map_err(|error| {
        let path = error.path().to_string();
        let refusal = refusal(&error.inner().to_string());
        let field = match (path.as_str(), refusal.field.as_str()) {
            (".", "") => String::new(),
            (".", field) => field.to_owned(),
            (path, "") => path.to_owned(),
            (path, field) => format!("{path}.{field}"),
        };
        if field.contains("nics[") && field.ends_with("].network") {
            // People write the name of the network here, as they do on the command line.
            return Invalid::new(field, refusal.problem, "user, {network: NAME} or {tap: NAME}");
        }
        Invalid { field, ..refusal }
    })
}

/// Translates an error message of serde. The field of the result is the missing field, if one is missing.
fn refusal(words: &str) -> Invalid {
    let quoted =
        |words: &str| -> Vec<String> { words.split('`').skip(1).step_by(2).map(str::to_owned).collect() };
    if let Some(rest) = words.strip_prefix("missing field ") {
        return Invalid::new(quoted(rest).join("."), "is missing", "a value");
    }
    for (prefix, problem) in [("unknown field ", "there is no such field"), ("unknown variant ", "")] {
        let Some(rest) = words.strip_prefix(prefix) else { continue };
        // From the end: the name that was written may contain anything.
        let parts = rest.rsplit_once("`, expected ").or_else(|| rest.rsplit_once("`, there are no "));
        let Some((written, known)) = parts else { continue };
        let (written, known) = (written.strip_prefix('`').unwrap_or(written), &quoted(known));
        let problem =
            if problem.is_empty() { format!("{written:?} is not known") } else { problem.to_owned() };
        return unknown("", problem, written, known);
    }
    for prefix in ["invalid type: ", "invalid value: "] {
        let Some((found, expected)) =
            words.strip_prefix(prefix).and_then(|rest| rest.split_once(", expected "))
        else {
            continue;
        };
        return Invalid::new("", format!("{} does not fit", found.replace('`', "")), in_words(expected));
    }
    // An error from parsing a value of the model has its own message, with the allowed values.
    match words.rsplit_once("; allowed: ") {
        Some((problem, allowed)) => {
            let problem = problem.split_once(": ").map_or(problem, |(_, problem)| problem);
            Invalid::new("", problem, allowed)
        }
        None => Invalid::new("", words, "as `vm show -o yaml` prints it"),
    }
}

/// The error for a name that is none of the known ones, with the one that was probably meant.
pub fn unknown(field: &str, problem: impl Into<String>, written: &str, known: &[String]) -> Invalid {
    let invalid =
        Invalid::new(field, problem, if known.is_empty() { "nothing".to_owned() } else { known.join(", ") });
    // The search takes time by the product of both lengths.
    if written.len() > NEAR_BYTES_MAX {
        return invalid;
    }
    let written = written.to_lowercase();
    let near = known.iter().map(|name| (strsim::damerau_levenshtein(&written, name), name)).min();
    let near = near.filter(|(edits, _)| edits * NEAR_SHARE <= written.chars().count());
    Invalid { near: near.map(|(_, name)| name.clone()), ..invalid }
}

/// Is the character escaped wherever text is shown? These control a terminal, reorder or break lines, or cannot be seen. Joiners are not
/// among them, since scripts and emoji need them.
#[must_use]
pub fn is_unprintable(character: char) -> bool {
    let is_of_direction = matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_invisible = matches!(character, '\u{200b}' | '\u{2028}' | '\u{2029}' | '\u{feff}');
    let is_reserved = matches!(character, '\u{fdd0}'..='\u{fdef}' | '\u{fffe}' | '\u{ffff}');
    character.is_control() || is_of_direction || is_invisible || is_reserved
}

fn in_words(expected: &str) -> String {
    match expected {
        "u8" => format!("a whole number, 0 to {}", u8::MAX),
        "u16" => format!("a whole number, 0 to {}", u16::MAX),
        "u32" => format!("a whole number, 0 to {}", u32::MAX),
        "u64" => format!("a whole number, 0 to {}", u64::MAX),
        "a string" | "a borrowed string" => "text".to_owned(),
        "a boolean" => "true or false".to_owned(),
        "a sequence" => "a list".to_owned(),
        "a map" => "an object of fields".to_owned(),
        struct_ if struct_.starts_with("struct ") => "an object of fields".to_owned(),
        other => other.replace('`', ""),
    }
}
