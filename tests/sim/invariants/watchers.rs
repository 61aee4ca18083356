//! Watchers see every revision once and in order, from any controller and however often they change it. If they request a revision that is
//! no longer stored, they get an error and list again.

use dunlin_model::{Object, Revision};
use dunlin_state::{Change, State};

use crate::World;

/// How often a watcher asks a controller, percent of the rounds.
const POLL_PERCENT: u64 = 60;

/// A watcher.
#[derive(Debug)]
pub(crate) struct Watcher {
    at: usize,
    after: Revision,
    /// How often it had to list again.
    pub(crate) lists: u32,
}

impl Watcher {
    pub(crate) fn new() -> Self {
        Self { at: 0, after: Revision(0), lists: 0 }
    }

    pub(crate) const fn begin_at(&mut self, revision: Revision) {
        self.after = revision;
    }
}

type Told = (Revision, String, bool);

fn told<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Told> {
    let line = |change: &Change| {
        let object: &Object = &change.object;
        (change.revision, format!("{} {}", object.kind(), object.name()), change.deleted)
    };
    changes.map(line).collect()
}

/// The changes in the whole log between two revisions.
fn truth(whole: &State, after: Revision, to: Revision) -> Vec<Told> {
    let changes = whole.changes_after(after).expect("the whole log forgets nothing in so short a run");
    told(changes.take_while(|change| change.revision <= to))
}

impl World {
    pub(crate) fn check_watchers(&mut self) {
        for index in 0..self.watchers.len() {
            if !self.rng.chance(POLL_PERCENT) {
                continue;
            }
            let at = self.watchers[index].at;
            if !self.controllers[at].up || self.rng.chance(3) {
                self.watchers[index].at = self.rng.index(self.controllers.len());
                continue;
            }
            let (state, after) = (&self.controllers[at].state, self.watchers[index].after);
            match state.changes_after(after) {
                Ok(changes) => {
                    let seen = told(changes);
                    let Some((last, ..)) = seen.last().cloned() else { continue };
                    let truth = truth(&self.whole_log, after, last);
                    if seen != truth {
                        self.fail(&format!(
                            "after {after} controller {at} told {seen:?} instead of {truth:?}"
                        ));
                    }
                    self.watchers[index].after = last;
                }
                // The controller was restored from a snapshot, which has no changes.
                Err(compacted) if compacted.oldest > after => {
                    self.watchers[index].after = compacted.oldest;
                    self.watchers[index].lists += 1;
                }
                Err(compacted) => self.fail(&format!("after {after}: {compacted}")),
            }
        }
    }
}
