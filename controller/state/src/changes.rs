//! The last changes of objects, for watches. Every controller keeps its own: snapshots do not contain them, and `apply` never reads them.

use std::cmp::Ordering;
use std::sync::Arc;

use dunlin_model::{Object, ProjectId, Revision};
use imbl::Vector;
use thiserror::Error;

use crate::State;

/// Maximum number of changes kept for watches. At a few hundred changes per second a watch may be away for half a minute.
/// They take some 20 MiB at worst, since most of their objects are shared with the state.
pub const CHANGES_MAX: usize = 16_384;

/// A change of one object.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The cluster's revision after it. Objects that changed in one command share it.
    pub revision: Revision,
    /// The object after the change, or as it last was.
    pub object: Arc<Object>,
    /// The object was deleted.
    pub deleted: bool,
    /// Whose the object was at that revision. Who may see the change depends on this, not on what has become of the object since.
    pub owner: Owner,
    /// Objects that got another owner by this change: the object itself, and what belongs to it, such as the snapshots of a VM.
    pub transfers: Option<Arc<[Transfer]>>,
    /// The object as it was, if the change has renamed it.
    pub renamed: Option<Arc<Object>>,
}

/// Whom an object belongs to. A project is given by its uid, because a later project may get its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The whole cluster.
    Cluster,
    /// Every project: the object is public.
    Everybody,
    /// One project.
    Project(ProjectId),
}

/// An object that has got another owner.
#[derive(Clone, Debug, PartialEq)]
pub struct Transfer {
    /// The object as its former owner last had it.
    pub object: Arc<Object>,
    /// The former owner.
    pub from: Owner,
    /// The new owner.
    pub to: Owner,
}

/// Changes after the requested revision are no longer complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "changes after revision {after} are no longer available, only those after {oldest}; list again and watch from there"
)]
pub struct Compacted {
    /// The requested revision.
    pub after: Revision,
    /// All changes after this revision are kept.
    pub oldest: Revision,
}

/// The kept changes. Any two histories compare as equal, because they are no part of the replicated state.
///
/// DECISION: a vector, not a map. Changes are added at one end and dropped at the other; in a map each of both would take a
/// search and copy a path.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Oldest first.
    ring: Vector<Change>,
    /// All changes after this revision are in the ring.
    complete_after: Revision,
}

impl PartialEq for History {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl History {
    pub(crate) fn starting_at(revision: Revision) -> Self {
        Self { ring: Vector::new(), complete_after: revision }
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.ring.push_back(change);
        while self.ring.len() > CHANGES_MAX {
            let Some(oldest) = self.ring.pop_front() else { return };
            self.complete_after = self.complete_after.max(oldest.revision);
        }
    }
}

impl State {
    /// Every change after `revision`, oldest first.
    pub fn changes_after(&self, revision: Revision) -> Result<impl Iterator<Item = &Change>, Compacted> {
        let History { ring, complete_after: oldest } = &self.history;
        if revision < *oldest {
            return Err(Compacted { after: revision, oldest: *oldest });
        }
        // `side` never says equal, so the search ends at the first change after `revision`.
        let side =
            |change: &Change| if change.revision > revision { Ordering::Greater } else { Ordering::Less };
        let first = ring.binary_search_by(side).unwrap_or_else(|at| at);
        Ok(ring.focus().narrow(first..ring.len()).into_iter())
    }

    /// All changes after this revision are kept.
    #[must_use]
    pub fn oldest_revision(&self) -> Revision {
        self.history.complete_after
    }
}
