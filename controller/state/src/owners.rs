//! Field managers: a field that was set by `apply` belongs to its manager until another one changes it.
//!
//! ```text
//!  apply by A: spec.cpus   -> A owns spec.cpus, and no longer what A applied before and does not say now
//!  apply by B: spec.cpus   -> the same value: both own it. Another value: refused, or forced: B owns it, A does not
//!  any other write of it   -> nobody owns it; the next apply that says it takes it back
//! ```
//! DECISION: a change by hand (`vm start`, a patch) is drift and not a claim: `diff` shows it and `apply` puts it right,
//! without `--force`. Owners are stored beside the objects, not in them: an object reads the same whoever applied it, and
//! one more owner of an unchanged field is no change of the object.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::merge::{Fields, changed, readable};
use dunlin_model::{ErrorCode, Kind, Object};
use uuid::Uuid;

use crate::command::Claim;
use crate::{Rejected, State};

/// The fields that each field manager owns, by its name.
pub type Owners = BTreeMap<String, Fields>;

/// Maximum number of field managers of one object. More would only fight over its fields.
pub const MANAGERS_MAX: usize = 16;
/// Number of fields named in a refusal; the rest are counted.
const NAMED_MAX: usize = 3;

impl State {
    /// The owners of an object's fields.
    #[must_use]
    pub fn owners(&self, kind: Kind, uid: Uuid) -> Option<&Owners> {
        self.owners.get(&(kind, uid)).map(Arc::as_ref)
    }
}

/// Updates the owners of an object's fields after a field manager has applied a document. `moved`: the fields that it changed.
pub(crate) fn settle(
    state: &mut State,
    key: (Kind, Uuid),
    claim: &Claim,
    moved: &Fields,
) -> Result<(), Rejected> {
    let mut owners = state.owners(key.0, key.1).cloned().unwrap_or_default();
    take(&mut owners, claim, moved)?;
    store(state, key, owners);
    Ok(())
}

/// Objects that were applied together mostly have the same owners, so those of the object before are shared if they are equal.
pub(crate) fn store(state: &mut State, key: (Kind, Uuid), owners: Owners) {
    if owners.is_empty() {
        state.owners.remove(&key);
    } else {
        let before = state
            .owners
            .get_prev(&key)
            .map(|(_, before)| before)
            .filter(|before| ***before == owners)
            .cloned();
        state.owners.insert(key, before.unwrap_or_else(|| Arc::new(owners)));
    }
}

/// Gives the claim's fields to its manager, and takes changed ones from others. Refused if others own them, unless forced.
/// `moved`: the changed fields.
fn take(owners: &mut Owners, claim: &Claim, moved: &Fields) -> Result<(), Rejected> {
    for (manager, own) in owners.iter_mut().filter(|(manager, _)| **manager != claim.manager) {
        let clash: Vec<String> = own.intersection(moved).map(|pointer| readable(pointer)).collect();
        if !clash.is_empty() && !claim.force {
            let more = clash.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let named = clash.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
            let message = format!("{manager} owns {named}{more}, which {} would change", claim.manager);
            return Err(Rejected::new(ErrorCode::FieldConflict, message));
        }
        own.retain(|pointer| !moved.contains(pointer));
    }
    owners.remove(&claim.manager);
    if !claim.fields.is_empty() {
        owners.insert(claim.manager.clone(), claim.fields.clone());
    }
    owners.retain(|_, own| !own.is_empty());
    if owners.len() > MANAGERS_MAX {
        let message = format!("no more than {MANAGERS_MAX} field managers may own fields of one object");
        return Err(Rejected::new(ErrorCode::InvalidArgument, message));
    }
    Ok(())
}

/// After a change that no field manager applied, nobody owns the changed fields.
pub(crate) fn release(state: &mut State, key: (Kind, Uuid), old: &Object, new: &Object) {
    if old.same_intent(new) {
        return;
    }
    let Some(mut owners) = state.owners(key.0, key.1).cloned() else { return };
    let moved = changed(&old.intent(), &new.intent());
    for own in owners.values_mut() {
        own.retain(|pointer| !moved.contains(pointer));
    }
    owners.retain(|_, own| !own.is_empty());
    store(state, key, owners);
}
