//! Tests of which events are kept.

use dunlin_model::event::{Event, EventLevel};
use dunlin_model::{Kind, Level};

use super::{Fleet, host_id};
use crate::draft::Draft;
use crate::draft::events::EVENTS_MAX;

/// The warnings that are left of so many, after a flood of normal events.
fn left_of(level: Level, warnings: usize) -> usize {
    let mut state = Fleet::at(level, 1).state;
    let host = state.host(host_id(0)).unwrap().clone();
    for number in 0..warnings + EVENTS_MAX {
        state.index += 1;
        let mut draft = Draft::new(&mut state);
        draft.event(
            if number < warnings { EventLevel::Warning } else { EventLevel::Normal },
            "Flood",
            &host,
            "",
        );
        let mut changed = host.clone();
        changed.status.message = number.to_string();
        draft.put(changed);
        draft.commit();
    }
    assert_eq!(state.count(Kind::Event), EVENTS_MAX);
    state.all::<Event>().filter(|event| event.spec.level == EventLevel::Warning).count()
}

#[test]
fn warnings_outlast_normal_events() {
    assert_eq!([3, 2_000].map(|warnings| left_of(Level::KEPT_WARNINGS, warnings)), [3, 1_024]);
    assert_eq!(left_of(Level(4), 3), 0, "controllers of release 0.4 must reach the same state");
}
