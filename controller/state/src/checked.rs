//! Writes with a condition, and writes by which a field manager takes ownership of fields.

use dunlin_model::merge::{Fields, changed};
use dunlin_model::{Kind, Object};
use uuid::Uuid;

use crate::command::{Claim, Expected, ObjectWrite, RightsWrite, Write};
use crate::draft::{Draft, refuse_stale};
use crate::{Rejected, State, owners};

/// Carries out a write if the object in `expect` is at its revision. With a claim, its manager then owns the fields it applied.
pub(crate) fn write(
    draft: &mut Draft,
    expect: Option<&Expected>,
    claim: Option<&Claim>,
    write: &Write,
    carry_out: impl FnOnce(&mut Draft, &Write) -> Result<(), Rejected>,
) -> Result<(), Rejected> {
    if let Some(Expected { kind, uid, revision }) = expect {
        let gone = || Rejected::no_uid(*kind, *uid);
        let object = draft.state.object(*kind, *uid).cloned().ok_or_else(gone)?;
        refuse_stale(Object::clone(&object), *revision)?;
    }
    let Some(claim) = claim else { return carry_out(draft, write) };
    let before = changed_by(draft.state, write);
    let before = before.and_then(|(kind, uid)| draft.state.object(kind, uid).cloned());
    draft.claiming = true;
    carry_out(draft, write)?;
    draft.claiming = false;
    let Some(key) = draft.about() else { return Ok(()) };
    let moved = match (before, draft.state.objects.get(&key)) {
        (Some(old), Some(new)) => changed(&old.intent(), &new.intent()),
        _ => Fields::new(),
    };
    owners::settle(draft.state, key, claim, &moved)
}

/// The existing object that a write changes, if its fields can have owners.
fn changed_by(state: &State, write: &Write) -> Option<(Kind, Uuid)> {
    match write {
        Write::UpdateVm { uid, .. } => Some((Kind::Vm, uid.0)),
        Write::UpdateHost { uid, .. } => Some((Kind::Host, uid.0)),
        Write::UpdateImage { uid, .. } => Some((Kind::Image, uid.0)),
        Write::UpdateSnapshot { uid, .. } => Some((Kind::Snapshot, uid.0)),
        Write::UpdateCluster { .. } => state.cluster().map(|cluster| (Kind::Cluster, cluster.metadata.uid.0)),
        Write::Rights(RightsWrite::Update { uid, spec, .. }) => Some((spec.kind(), *uid)),
        Write::Object(ObjectWrite::Update { uid, object }) => Some((object.kind(), *uid)),
        _ => None,
    }
}
