//! The events of a command: whose they are, and how many are kept.

use dunlin_model::event::{About, Event, EventLevel, EventSpec, EventStatus};
use dunlin_model::{EventId, Generation, Kind, Labels, Level, Metadata, Object, Resource};
use uuid::Uuid;

use super::Draft;
use crate::{Typed, lookup};

/// Maximum number of events: about the last hour of a busy cluster. Older ones are removed without a trace in the history.
pub(crate) const EVENTS_MAX: usize = 4_096;
/// So many warnings stay however many normal events follow. A night of backups would otherwise erase its own failures.
const WARNINGS_KEPT: usize = 1_024;

impl Draft<'_> {
    /// Adds an event. It is stored only if the command changes something.
    pub(crate) fn event<Id: Copy, Spec, Status>(
        &mut self,
        level: EventLevel,
        reason: &str,
        object: &Resource<Id, Spec, Status>,
        message: impl Into<String>,
    ) where
        Resource<Id, Spec, Status>: Typed<Id = Id>,
    {
        let Metadata { name, uid, .. } = &object.metadata;
        let (kind, uid) = (Resource::<Id, Spec, Status>::KIND, Resource::<Id, Spec, Status>::raw(*uid));
        let about = About::new(kind, name.clone(), uid);
        self.events.push(EventSpec { level, reason: reason.to_owned(), message: message.into(), about });
    }

    /// Adds an event for the project that this version of the object is in.
    pub(crate) fn event_in_project(&mut self, reason: &str, object: &Object, message: String) {
        let about = self.with_project(About::new(object.kind(), object.name().clone(), object.uid()), object);
        self.events.push(EventSpec { level: EventLevel::Normal, reason: reason.to_owned(), message, about });
    }

    /// Notes the project of the object, so that its members keep the event when the object is deleted or moved.
    fn with_project(&self, about: About, object: &Object) -> About {
        let project =
            self.state.project_of_events(object).filter(|_| self.state.level() >= Level::PROJECT_UIDS);
        let project_uid =
            project.and_then(|name| self.state.project_named(name)).map(|project| project.metadata.uid);
        let has_name = project_uid.is_some() && about.kind.is_namespaced();
        About { project_uid, name_in_project: has_name.then(|| object.short_name().clone()), ..about }
    }

    pub(super) fn store_events(&mut self) {
        for (ordinal, mut spec) in (0..).zip(std::mem::take(&mut self.events)) {
            if let Some(object) = self
                .last_state((spec.about.kind, spec.about.uid))
                .filter(|_| spec.about.project_uid.is_none())
            {
                spec.about = self.with_project(spec.about, object);
            }
            let uid = Uuid::from_u64_pair(self.state.index, ordinal);
            let name = format!("event-{}-{ordinal}", self.state.index);
            let metadata = Metadata {
                name: name.parse().expect("digits and dashes make a name"),
                uid: EventId(uid),
                labels: Labels::new(),
                generation: Generation(1),
                revision: self.revision,
                created: self.state.time,
            };
            self.put(Event { metadata, spec, status: EventStatus {} });
        }
        // The history does not contain the removal of old events, since nobody waits for it.
        for _ in EVENTS_MAX..self.state.count(Kind::Event) {
            let state = &*self.state;
            let oldest =
                match state.level() >= Level::KEPT_WARNINGS && *state.lookups.warnings <= WARNINGS_KEPT {
                    true => state.lookup_objects(Kind::Event, lookup::Lookup::Routine).next(),
                    false => state.objects_of(Kind::Event).next(),
                };
            let Some(oldest) = oldest.cloned() else { return };
            self.state.objects.remove(&(Kind::Event, oldest.uid()));

            self.reindex(Some(&oldest), None);
        }
    }
}
