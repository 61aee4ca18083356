//! Sets the cluster's time back after it has followed a clock that was ahead.
//!
//! The stamps of the log never go back. From the correction on, the cluster's time is so much behind them. The times that objects have stored
//! meanwhile are moved too, or everything that waits from such a time on would wait for the whole difference.

use dunlin_model::event::EventLevel;
use dunlin_model::{Kind, Object, Timestamp};
use serde_json::Value;

use crate::cluster::take_cluster;
use crate::draft::Draft;
use crate::{Rejected, State};

/// The times that would be in the future are spread over so long before the new time, ms. That keeps their order, as of backups.
const SPREAD_MS: u64 = 60_000;

impl State {
    /// How far the cluster's time is behind the stamps of the log, ms.
    #[must_use]
    pub fn time_set_back_ms(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.status.time_set_back_ms)
    }
}

pub(crate) fn set_back(draft: &mut Draft, total_ms: u64) -> Result<(), Rejected> {
    take_cluster(draft)?;
    let by_ms = total_ms.saturating_sub(draft.state.time_set_back_ms());
    if by_ms == 0 {
        return Ok(());
    }
    let correction = Correction { from: draft.now(), to: Timestamp(draft.now().0.saturating_sub(by_ms)) };
    draft.state.time = correction.to;
    // Events stay as they were reported, and the times of the cluster's backups name their files.
    let kinds = Kind::ALL.into_iter().filter(|kind| !matches!(kind, Kind::Event | Kind::Cluster));
    let objects = kinds.flat_map(|kind| draft.state.objects_of(kind));
    let corrected: Vec<_> = objects.filter_map(|object| correction.of_object(object)).collect();
    corrected.into_iter().for_each(|object| draft.put_with_next(object));
    // They would be valid for longer than was asked, and new ones are quickly made.
    let tokens: Vec<String> = draft.state.tokens.iter().map(|(sha256, _)| sha256.clone()).collect();
    for sha256 in tokens {
        draft.state.tokens.remove(&sha256);
    }
    let mut cluster = take_cluster(draft)?;
    cluster.status.time_set_back_ms = total_ms;
    let message = format!("the cluster's time was set back from {} to {}", correction.from, correction.to);
    draft.event(EventLevel::Warning, "TimeCorrected", &cluster, message);
    draft.put(cluster);
    Ok(())
}

#[derive(Clone, Copy)]
struct Correction {
    from: Timestamp,
    to: Timestamp,
}

impl Correction {
    /// The object with corrected times. None if it has none to correct. It works on JSON, so that no field of any kind is forgotten.
    fn of_object(self, object: &Object) -> Option<Object> {
        let before = serde_json::to_value(object).ok()?;
        let mut after = before.clone();
        // Deadlines that were set before the time went wrong are right.
        let has_wrong_deadlines = object.created() > self.to;
        for path in ["/metadata/created", "/spec/expires", "/status"] {
            after.pointer_mut(path).into_iter().for_each(|value| self.correct(value, has_wrong_deadlines));
        }
        let mut corrected = (after != before).then(|| serde_json::from_value(after).ok()).flatten()?;
        // Retention would take the backups of several days for those of one, and delete them.
        if let Object::Backup(backup) = &mut corrected {
            backup.spec.expires &= !has_wrong_deadlines;
        }
        Some(corrected)
    }

    fn correct(self, value: &mut Value, has_wrong_deadlines: bool) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.correct(item, has_wrong_deadlines)),
            Value::Object(fields) => {
                fields.values_mut().for_each(|field| self.correct(field, has_wrong_deadlines));
            }
            Value::String(_) => {
                let time = serde_json::from_value(value.clone()).ok();
                if let Some(time) = time.and_then(|time| self.of_time(time, has_wrong_deadlines)) {
                    *value = Value::String(time.to_string());
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// None: it stays.
    fn of_time(self, time: Timestamp, has_wrong_deadlines: bool) -> Option<Timestamp> {
        let by_ms = self.from.millis_since(self.to);
        if time > self.from {
            return has_wrong_deadlines.then(|| Timestamp(time.0 - by_ms));
        }
        let ago_ms = self.from.millis_since(time).saturating_mul(SPREAD_MS) / by_ms.max(SPREAD_MS);
        (time > self.to).then(|| Timestamp(self.to.0.saturating_sub(ago_ms)))
    }
}
