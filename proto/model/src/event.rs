//! Events: what has happened in the cluster, for people and for programs that watch.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{EventId, Kind, Name, ProjectId, Resource};

/// One event. Events are ordered by their `metadata.revision`.
pub type Event = Resource<EventId, EventSpec, EventStatus>;

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventSpec {
    /// Whether the event is normal or a warning.
    pub level: EventLevel,
    /// One word for programs, such as `VmScheduled` or `MigrationDone`.
    pub reason: String,
    /// One sentence for people.
    pub message: String,
    /// The object it is about.
    pub about: About,
}

/// The object an event is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct About {
    /// Its kind.
    pub kind: Kind,
    /// Its name at that time.
    pub name: Name,
    /// Its uid.
    pub uid: Uuid,
    /// Its project at that time, whose members see the event. Events from before feature level 6 follow their object instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_uid: Option<ProjectId>,
    /// Its name in that project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
}

impl About {
    /// An object whose project is not known.
    #[must_use]
    pub const fn new(kind: Kind, name: Name, uid: Uuid) -> Self {
        Self { kind, name, uid, project_uid: None, name_in_project: None }
    }
}

/// How important an event is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventLevel {
    /// Nothing to do.
    Normal,
    /// Should be checked.
    Warning,
}

/// Events have no status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventStatus {}
