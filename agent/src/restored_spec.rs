//! Keeps the devices of a running guest when a restored cluster sends the spec from its backup. Pure.
//!
//! From feature level 6 on, the leader recognizes a guest that has changed since the backup, and sends no orders for it. Below that level
//! it cannot, and the leader may be of an older release. So the agent protects the guest.

use std::collections::BTreeMap;

use dunlin_model::vm::VmSpec;

use crate::device_change::{self, Change};
use crate::journal::Record;

/// Why a change is held. It also marks such a change in [`Record::stuck`], which an older agent respects after a downgrade.
const REASON: &str =
    "differs from the restored backup, and stays as it is until it is set or the VM restarts";

/// The changes towards `spec` that the guest must not get, as entries of [`Record::stuck`]: all of them if the spec is from a backup,
/// and else those that were held before and that no user has set since.
pub(crate) fn held_changes(record: &Record, spec: &VmSpec, is_from_backup: bool) -> BTreeMap<String, String> {
    let (Some(built), Some(before)) = (&record.built, &record.assignment) else { return BTreeMap::new() };
    let was_held = |change: &Change| record.stuck.get(&change.field()).is_some_and(|why| why == REASON);
    device_change::all(built, spec, &BTreeMap::new())
        .into_iter()
        .filter(|change| is_from_backup || was_held(change) && change.is_same_in(&before.spec, spec))
        .map(|change| (change.field(), REASON.to_owned()))
        .collect()
}

/// Why the guest must not migrate: its destination would not know to hold these changes.
pub(crate) fn migration_objection(record: &Record) -> Option<String> {
    let (field, why) = record.stuck.iter().find(|(_, why)| *why == REASON)?;
    Some(format!("the guest would be changed on another host: {field} {why}"))
}
