//! Counts what YAML would be with its aliases expanded, without building any of it.

use std::cell::Cell;
use std::fmt;

use serde::Deserializer;
use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess as _, Visitor};

/// What the rest of a text may still have.
struct Budget {
    values: Cell<usize>,
    bytes: Cell<usize>,
    is_exceeded: Cell<bool>,
}

/// Do the documents of the text together have more values, or more bytes of text? Counts up to the first error, where reading ends too.
pub(super) fn exceed(text: &str, values_max: usize, bytes_max: usize) -> bool {
    let budget = Budget { values: values_max.into(), bytes: bytes_max.into(), is_exceeded: false.into() };
    let _ =
        serde_norway::Deserializer::from_str(text).try_for_each(|document| (&budget).deserialize(document));
    budget.is_exceeded.get()
}

impl Budget {
    /// Counts one value with so many bytes of text.
    fn spend<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        let Some((values, bytes)) = self.values.get().checked_sub(1).zip(self.bytes.get().checked_sub(bytes))
        else {
            self.is_exceeded.set(true);
            return Err(E::custom("too large"));
        };
        self.values.set(values);
        self.bytes.set(bytes);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &Budget {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty)),*) => { $(
        fn $method<E: de::Error>(self, _: $type) -> Result<(), E> {
            self.spend(0)
        }
    )* };
}

impl<'de> Visitor<'de> for &Budget {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_i128(i128),
        visit_u128(u128),
        visit_f64(f64)
    );

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.spend(0)
    }

    fn visit_none<E: de::Error>(self) -> Result<(), E> {
        self.spend(0)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.spend(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        self.spend(0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while fields.next_entry_seed(self, self)?.is_some() {}
        self.spend(0)
    }

    /// A value with a tag.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}
