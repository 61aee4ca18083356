//! Converts a YAML document with an object to JSON, by the schema of its kind.
//!
//! YAML reads `1234`, `1.10` and `true` as numbers and booleans. Where the kind has a text, such as a name or a label, they are the text
//! that was written. Only the parser has that, so the document is read a second time. Merge keys (`<<`) are resolved as in YAML 1.1.

use std::fmt;

use dunlin_model::Kind;
use dunlin_model::document::whole_number;
use dunlin_model::fields::Shape;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize as _, Deserializer};
use serde_json::{Map, Value};
use serde_norway::Value as Yaml;

/// The key whose value has fields for the object that it is in.
const MERGE: &str = "<<";
/// The kind of what `get` and every `list` print.
const LIST: &str = "List";
/// Longest number that is taken as a text, bytes. An alias of a number counts as short.
const NUMBER_BYTES_MAX: usize = 64;

/// Converts a document. `read` is its value as YAML has it, `again` the same document once more, and `kind` that of an object which names
/// none. The kind in the result is spelt as the cluster spells it.
pub fn typed(
    read: &Yaml,
    again: serde_norway::Deserializer<'_>,
    kind: Option<Kind>,
) -> Result<Value, serde_norway::Error> {
    Typed { read, place: &Place::Object(kind) }.deserialize(again)
}

/// What is expected of a value.
enum Place {
    /// A whole object, or a list of them. Its kind, unless it names one.
    Object(Option<Kind>),
    /// The fields of a whole object, with the name of its kind.
    Fields(Option<String>, Shape),
    Within(Shape),
}

impl Place {
    fn of_object(read: &Yaml, default: Option<Kind>) -> Self {
        let Some(written) = kind_of(read) else {
            return Self::Fields(None, default.map(Shape::of).unwrap_or_default());
        };
        match dunlin_model::document::kind(&serde_json::json!({"kind": written})) {
            Ok(kind) => Self::Fields(Some(kind.to_string()), Shape::of(kind)),
            Err(_) => {
                Self::Fields(written.eq_ignore_ascii_case(LIST).then(|| LIST.to_owned()), Shape::default())
            }
        }
    }

    fn field(&self, name: &str) -> Self {
        match (self, name) {
            (Self::Fields(Some(kind), _), "items") if kind == LIST => Self::Object(None),
            // The status is ignored.
            (Self::Object(_), _) | (Self::Fields(..), "status") => Self::Within(Shape::default()),
            (Self::Fields(_, shape) | Self::Within(shape), _) => Self::Within(shape.field(name)),
        }
    }
}

/// The kind that an object names, itself or in what it merges.
fn kind_of(read: &Yaml) -> Option<&str> {
    match read {
        Yaml::Sequence(merged) => merged.iter().find_map(kind_of),
        _ => read.get("kind").map_or_else(|| kind_of(read.get(MERGE)?), Yaml::as_str),
    }
}

/// Is this what a merge key may have? With any other value `<<` is an ordinary key, such as that of a label.
fn can_be_merged(read: &Yaml) -> bool {
    read.is_mapping() || read.as_sequence().is_some_and(|items| items.iter().all(Yaml::is_mapping))
}

/// Reads the value again that was read as `read`.
struct Typed<'a> {
    read: &'a Yaml,
    place: &'a Place,
}

impl<'de> DeserializeSeed<'de> for Typed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match (self.read, self.place) {
            (Yaml::Mapping(_), Place::Object(kind)) => deserializer
                .deserialize_map(Typed { read: self.read, place: &Place::of_object(self.read, *kind) }),
            (Yaml::Mapping(_), _) => deserializer.deserialize_map(self),
            (Yaml::Sequence(_), _) => deserializer.deserialize_seq(self),
            (Yaml::Bool(_) | Yaml::Number(_), Place::Within(shape)) if shape.is_text() => {
                let written = String::deserialize(deserializer)?;
                if written.len() > NUMBER_BYTES_MAX {
                    return Err(de::Error::custom("a string with this many digits must be quoted"));
                }
                Ok(written.into())
            }
            (read, _) => {
                IgnoredAny::deserialize(deserializer)?;
                let value = serde_json::to_value(read).map_err(de::Error::custom)?;
                Ok(whole_number(&value).unwrap_or(value))
            }
        }
    }
}

impl<'de> Visitor<'de> for Typed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        for read in self.read.as_sequence().into_iter().flatten() {
            items.extend(access.next_element_seed(Typed { read, place: self.place })?);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (mut fields, mut merged) = (Map::new(), Vec::new());
        for read in self.read.as_mapping().into_iter().flat_map(serde_norway::Mapping::values) {
            let Some(name) = access.next_key::<String>()? else { break };
            if name == MERGE && can_be_merged(read) {
                merged = match access.next_value_seed(Typed { read, place: self.place })? {
                    Value::Array(several) => several,
                    one => vec![one],
                };
            } else {
                let value = access.next_value_seed(Typed { read, place: &self.place.field(&name) })?;
                fields.insert(name, value);
            }
        }
        // The object's own fields count first, then those that are merged, in their order.
        for other in merged {
            let Value::Object(other) = other else { continue };
            for (name, value) in other {
                fields.entry(name).or_insert(value);
            }
        }
        if let Place::Fields(Some(kind), _) = self.place {
            fields.insert("kind".to_owned(), kind.as_str().into());
        }
        Ok(fields.into())
    }
}
