//! Notes for watches who owns a changed object, and which objects have got another owner.

use std::sync::Arc;

use dunlin_model::{Kind, Object, Revision, VmId};

use crate::changes::{Change, Owner, Transfer};
use crate::{Lookup, State};

/// The change of an object. `before` is the object as it was, if it had another project or name then.
pub(super) fn change(
    state: &State,
    revision: Revision,
    object: &Arc<Object>,
    deleted: bool,
    before: Option<&Arc<Object>>,
) -> Change {
    let owner = state.owner_of(object);
    let mut transfers = Vec::new();
    let mut transfer = |from: Owner, to: Owner, objects: &mut dyn Iterator<Item = &Arc<Object>>| {
        transfers.extend(objects.map(|object| Transfer { object: Arc::clone(object), from, to }));
    };
    if let Some(before) = before.filter(|before| before.project() != object.project()) {
        transfer(
            state.owner_of(before),
            owner,
            &mut std::iter::once(before).chain(dependents(state, object)),
        );
    } else if deleted {
        transfer(owner, Owner::Cluster, &mut dependents(state, object));
    }
    let transfers = (!transfers.is_empty()).then(|| transfers.into());
    let renamed = before.filter(|before| before.name() != object.name()).cloned();
    Change { revision, object: Arc::clone(object), deleted, owner, transfers, renamed }
}

/// The objects that are in the project of a VM or volume because they are about it. Events are left out: watches never report that
/// one is gone.
fn dependents<'a>(state: &'a State, object: &Object) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
    let kinds: &[Kind] = match object {
        Object::Vm(_) => &[Kind::Migration, Kind::Task, Kind::Recommendation],
        Object::Volume(_) => &[Kind::Task],
        _ => &[],
    };
    let uid = object.uid();
    let snapshots =
        state.snapshots_of(VmId(uid)).filter_map(|kept| state.object(Kind::Snapshot, kept.metadata.uid.0));
    let others = kinds.iter().flat_map(move |kind| state.lookup_objects(*kind, Lookup::About(uid)));
    snapshots.chain(others)
}
