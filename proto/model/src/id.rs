//! Types for UIDs and counters, one for each kind of object or count, so that the compiler refuses to mix them up.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Invalid;

macro_rules! uid {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = Invalid;
            fn from_str(text: &str) -> Result<Self, Invalid> {
                Uuid::parse_str(text).map($name).map_err(|e| Invalid::new("uid", format!("{text:?}: {e}"), "a UUID"))
            }
        }
    )*};
}

macro_rules! uids {
    ($(
        $(#[$doc:meta])* $way:ident $kind:ident $id:ident $object:path [$($name:ident)*] $facts:expr;
    )*) => {
        uid! { $(#[doc = concat!("The uid of a ", stringify!($kind), ".")] $id,)* }
    };
}

crate::kinds!(uids);

macro_rules! counter {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The next value.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

counter! {
    /// Counts the changes of one object's spec.
    Generation,
    /// Counts the writes of the whole cluster; each object has that of its last write.
    Revision,
    /// Rises with every start of a VM and every move to another host. Only the highest one may run, so that a VM never
    /// runs twice.
    Incarnation,
}

impl Revision {
    /// Every release skips at least so many revisions in a restore, less those that were committed after the backup.
    const RESTORE_GAP_MIN: u64 = 500_000_000_000;

    /// Was the cluster restored after this revision and before `later`?
    #[must_use]
    pub const fn is_restored_before(self, later: Self) -> bool {
        later.0.saturating_sub(self.0) >= Self::RESTORE_GAP_MIN
    }
}

/// A controller's number within its cluster, 1 and up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ControllerId(pub u64);

impl fmt::Display for ControllerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
