//! Notifiers: users' writes, which events each has yet to send, and how far it has come.

use dunlin_model::event::{Event, EventLevel};
use dunlin_model::notifier::Notifier;
use dunlin_model::project::Project;
use dunlin_model::{EventId, Kind, Name, NotifierId, Object};
use uuid::Uuid;

use crate::draft::Draft;
use crate::plain::Plain;
use crate::rights::Scope;
use crate::{Rejected, State};

/// The reason of the event that a notifier always sends about itself, so that its maker sees whether it works.
const CONFIGURED: &str = "NotifierConfigured";

impl Plain for Notifier {
    /// Each has a task on the leader, and makes a write for each delivery.
    const COUNT_MAX: usize = 64;

    fn complete(&mut self, _: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        Ok(self.spec.keep_secrets(stored.map(|stored| &stored.spec))?)
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        self.spec.project.iter().try_for_each(|project| state.find::<Project>(project).map(drop))
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        let mut notifier = self.clone();
        // The uids of events begin with the index of their command.
        notifier.status.next_event = Uuid::from_u64_pair(draft.state.index, 0);
        draft.put(notifier);
        self.changed(draft, self)
    }

    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        draft.event(
            EventLevel::Normal,
            CONFIGURED,
            self,
            "it sends events from now on, beginning with this one",
        );
        Ok(())
    }
}

/// The events up to `through` were delivered.
pub(crate) fn delivered(draft: &mut Draft, uid: NotifierId, through: EventId) -> Result<(), Rejected> {
    let mut notifier = draft.take::<Notifier>(uid)?;
    let status = &mut notifier.status;
    status.next_event = status.next_event.max(Uuid::from_u128(through.0.as_u128().saturating_add(1)));
    (status.delivered, status.problem) = (Some(draft.now()), String::new());
    draft.put(notifier);
    Ok(())
}

/// A delivery has failed. Only the first failure in a row is an event, which other notifiers can send.
pub(crate) fn failed(draft: &mut Draft, uid: NotifierId, problem: &str) -> Result<(), Rejected> {
    let mut notifier = draft.take::<Notifier>(uid)?;
    if notifier.status.problem.is_empty() {
        draft.event(EventLevel::Warning, "NotifierFailed", &notifier, problem);
    }
    problem.clone_into(&mut notifier.status.problem);
    draft.put(notifier);
    Ok(())
}

impl State {
    /// The events that a notifier has yet to send, the oldest first. Those before `from` are known not to be among them.
    pub fn undelivered<'a>(&'a self, notifier: &'a Notifier, from: Uuid) -> impl Iterator<Item = &'a Event> {
        let events = self
            .objects
            .range((Kind::Event, from.max(notifier.status.next_event))..=(Kind::Event, Uuid::max()));
        events.filter_map(move |(_, object)| {
            let Object::Event(event) = &**object else { return None };
            let in_project = |project| self.scope_of(object) == Scope::Project(project);
            let is_selected =
                notifier.spec.selects(&event.spec) && notifier.spec.project.as_ref().is_none_or(in_project);
            let is_own = event.spec.about.uid == notifier.metadata.uid.0;
            (if is_own { event.spec.reason == CONFIGURED } else { is_selected }).then_some(event)
        })
    }
}
