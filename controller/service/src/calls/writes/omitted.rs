//! Keeps the settings that a client of an older release leaves out when it writes a whole object back. Only a face can tell that
//! they are missing: in the model that is the same as their defaults.

use dunlin_model::{Fault, Kind, Object};

use super::find;
use crate::calls::call::Call;
use crate::calls::leader::{self, Consistency};
use crate::calls::node::Node;

/// The field of the spec that an update of this kind keeps if it lacks it.
#[must_use]
pub const fn kept_if_omitted(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Cluster => Some("isolation"),
        Kind::Project => Some("grants"),
        _ => None,
    }
}

/// Gives that field its stored value. If the value changes before the update is committed, the update is refused as stale.
pub async fn keep_omitted(node: &Node, call: &Call, object: &mut Object) -> Result<(), Fault> {
    let view = leader::view(node, call, Consistency::Linearizable).await?;
    let stored = match object.uid() {
        uid if uid.is_nil() => find(&view, object.kind(), object.name().as_str()).ok(),
        uid => view.object(object.kind(), uid),
    };
    match (object, stored.map(|stored| &**stored)) {
        (Object::Cluster(new), Some(Object::Cluster(stored))) => {
            new.spec.isolation.clone_from(&stored.spec.isolation);
        }
        (Object::Project(new), Some(Object::Project(stored))) => new.spec.grants = stored.spec.grants,
        _ => {}
    }
    Ok(())
}
