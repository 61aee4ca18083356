//! Writes of objects whose kinds have no commands of their own.

use dunlin_model::{Kind, Level, Object};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A user's write of such an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectWrite {
    /// Creates an object with this uid. Only name, labels and spec of `object` are used.
    Create { uid: Uuid, object: Box<Object> },
    /// Replaces labels and spec. `object` has the revision at which it was read.
    Update { uid: Uuid, object: Box<Object> },
    /// Deletes an object.
    Delete { kind: Kind, uid: Uuid },
}

impl ObjectWrite {
    /// The kind of the object.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Create { object, .. } | Self::Update { object, .. } => object.kind(),
            Self::Delete { kind, .. } => *kind,
        }
    }

    /// The lowest feature level at which every controller can read the write.
    pub(super) fn level(&self) -> Level {
        match self {
            Self::Create { object, .. } | Self::Update { object, .. } => object.level(),
            Self::Delete { kind, .. } => kind.facts().since,
        }
    }
}
