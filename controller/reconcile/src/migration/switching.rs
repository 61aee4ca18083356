//! After the hand-over: finds out where the guest is, from the reports of both hosts. Nothing is assumed about a host that cannot be seen.

use dunlin_model::migration::{MigrationFigures, MigrationOutcome, UNSEEN, WhenStuck};
use dunlin_model::observed::{Process, SendState};
use dunlin_model::vm::VmPhase;
use dunlin_model::{HostId, Level};
use dunlin_state::MigrationEvent;
use dunlin_state::migration::may_have_gone_on;

use super::{Moment, sending, since};
use crate::observed::Sight;

/// If the downtime by the clocks of both hosts exceeds the one that the source measured by more than this, ms, the clocks
/// do not agree: the destination continues within milliseconds after the end of the source's copy.
const CLOCKS_AGREE_MS: u64 = 1_000;
/// How long the source's figures are waited for after the hand-over, ms. The guest runs meanwhile.
const FIGURES_WAIT_MS: u64 = 2_000;
/// After this time, ms, the migration says why it does not end. Most hand-overs end sooner.
pub(super) const UNSEEN_SAID_MS: u64 = 5_000;

/// What the source has of the guest in the phase Switching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// It never passed the switch-over point, so nobody else can have the whole guest.
    Kept,
    /// It passed that point, but could not send everything. In most cases nobody else has the whole guest.
    Failed,
    /// Its process is there, and stopped.
    Stands,
    /// Its process has ended. Its disks are there, and at least as new as those at the destination.
    Ended,
    /// Nothing of it is there.
    Gone,
    Unseen,
}

/// What the destination has of the guest in the phase Switching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Destination {
    /// It runs the guest, or did so before the process ended.
    Ran,
    /// Its process ended before the guest ever ran, or the host knows nothing of it any more.
    Never,
    /// Its process is there and has not run yet.
    Waits,
    /// Its host was fenced. The guest may have run there and written to its disks, which the memory on the source then does not fit.
    Fenced,
    Unseen,
}

impl Moment<'_> {
    pub(super) fn switching(&self) -> Option<MigrationEvent> {
        let figures = match self.sending() {
            Some(SendState::Sent(figures)) => self.stood_still(*figures).at(self.state.level()),
            _ => self.migration.status.figures.unwrap_or_default(),
        };
        let arrived = |outcome| Some(MigrationEvent::Arrived { figures, outcome });
        if self.vm.status.phase == VmPhase::Deleting {
            return arrived(MigrationOutcome::Gone);
        }
        let (source, destination) = (self.source_now(), self.destination_now());
        match (destination, source) {
            (Destination::Ran, Source::Stands) if self.awaits_figures() => None,
            // The source's process may have memory that the guest still needs. From a host that stays away nothing can be had.
            (Destination::Ran, Source::Unseen) if self.fetches() && !self.source_stays_away() => None,
            (Destination::Ran, _) => arrived(MigrationOutcome::Moved),
            (Destination::Unseen, Source::Failed) if self.may_have_gone_on() => {
                self.unseen(self.migration.status.to)
            }
            (Destination::Waits, Source::Failed) if self.may_have_gone_on() => None,
            (Destination::Fenced, Source::Failed) if self.may_have_gone_on() => {
                arrived(MigrationOutcome::Restarted)
            }
            (_, Source::Kept | Source::Failed) => Some(self.hand_back("SendFailed")),
            (Destination::Never, Source::Stands | Source::Ended) => Some(self.hand_back("DestinationFailed")),
            // Before the source has sent everything, it may still continue by itself.
            (Destination::Fenced, Source::Stands) if !matches!(self.sending(), Some(SendState::Sent(_))) => {
                None
            }
            (Destination::Never, Source::Gone)
            | (Destination::Fenced, Source::Stands | Source::Ended | Source::Gone) => {
                arrived(MigrationOutcome::Restarted)
            }
            (Destination::Never | Destination::Fenced, Source::Unseen) => {
                self.unseen(self.migration.status.from)
            }
            (Destination::Unseen, _) => self.unseen(self.migration.status.to),
            (Destination::Waits, _) => None,
        }
    }

    /// Says on the migration and on its VM which host they wait for, and what an admin can do about it.
    fn unseen(&self, host: Option<HostId>) -> Option<MigrationEvent> {
        let name = &self.state.host(host?)?.metadata.name;
        let lasts = self.now.millis_since(since(self.migration)) > UNSEEN_SAID_MS;
        let what = if host == self.migration.status.to {
            format!("the VM was handed over to host {name} and may run there")
        } else {
            format!("only host {name}, which the VM was to leave, still has it")
        };
        let message = format!(
            "{what}, but its state there is unknown; it is not started anywhere else. If {name} is gone for \
             good: dunlin host remove {name} --force"
        );
        let silent = self.vm.status.reason.is_empty();
        let news = silent || self.migration.status.message != message;
        let said = self.state.level() >= Level::UNSEEN_MOVES;
        (said && lasts && news).then(|| MigrationEvent::Wait { reason: UNSEEN.to_owned(), message })
    }

    /// Corrects the downtime. The source's hypervisor counts it up to the end of its copy, but the destination knows when its vCPUs ran.
    fn stood_still(&self, mut figures: MigrationFigures) -> MigrationFigures {
        let arrived = self.destination().vm(self.vm.metadata.uid).and_then(|seen| seen.resumed_at_ms);
        let Some(resumed_at_ms) = arrived.filter(|_| figures.stopped_at_ms > 0) else { return figures };
        let by_clocks_ms = resumed_at_ms.saturating_sub(figures.stopped_at_ms);
        if by_clocks_ms <= figures.downtime_ms.saturating_add(CLOCKS_AGREE_MS) {
            figures.downtime_ms = figures.downtime_ms.max(by_clocks_ms);
            // The source's total ends before the guest runs at the destination. It must not be shorter than the downtime.
            figures.total_ms = figures.total_ms.max(figures.downtime_ms);
        }
        figures
    }

    /// May the guest continue before all of its memory has arrived?
    fn fetches(&self) -> bool {
        self.migration.spec.limits.when_stuck == WhenStuck::PostCopy
    }

    fn may_have_gone_on(&self) -> bool {
        may_have_gone_on(self.migration, self.vm)
    }

    fn awaits_figures(&self) -> bool {
        match self.sending() {
            Some(SendState::Sent(_)) => false,
            // The rest of the memory is being fetched, and the source's process is needed until that is done.
            Some(SendState::AtSwitchover(_)) if self.fetches() => true,
            _ => self.now.millis_since(since(self.migration)) < FIGURES_WAIT_MS,
        }
    }

    fn source_now(&self) -> Source {
        let view = match self.source() {
            Sight::Seen(view) => view,
            Sight::Unseen => return Source::Unseen,
            Sight::Removed => return Source::Gone,
        };
        let uid = self.vm.metadata.uid;
        let incarnation = self.state.fence(uid).source;
        let Some(seen) = view.vm(uid).filter(|seen| seen.incarnation == incarnation) else {
            return Source::Gone;
        };
        match (&seen.process, sending(seen, self.migration.metadata.uid)) {
            (Process::Unknown { .. }, _) => Source::Unseen,
            (Process::None | Process::Ended { .. }, _) => Source::Ended,
            (_, Some(SendState::Holding(_))) => Source::Failed,
            (_, Some(SendState::Cancelled(_))) => Source::Kept,
            // The guest has continued there by itself, which is only possible before the switch-over point.
            (Process::Running | Process::Paused, None) => Source::Kept,
            _ => Source::Stands,
        }
    }

    fn destination_now(&self) -> Destination {
        let view = match self.destination() {
            Sight::Seen(view) => view,
            Sight::Unseen => return Destination::Unseen,
            Sight::Removed if self.is_destination_fenced() => return Destination::Fenced,
            Sight::Removed => return Destination::Never,
        };
        let incarnation = self.migration.status.incarnation;
        let seen = view.vm(self.vm.metadata.uid).filter(|seen| seen.incarnation == incarnation);
        match seen.map(|seen| &seen.process) {
            Some(Process::Running | Process::Paused) => Destination::Ran,
            Some(Process::Ended { ever_ran: true, .. }) => Destination::Ran,
            Some(Process::Ended { ever_ran: false, .. } | Process::None) | None => Destination::Never,
            Some(Process::Unknown { .. }) => Destination::Unseen,
            Some(Process::Starting { .. } | Process::Incoming | Process::Outgoing) => Destination::Waits,
        }
    }

    fn hand_back(&self, reason: &str) -> MigrationEvent {
        let words = match self.sending() {
            Some(SendState::Holding(words) | SendState::Cancelled(words)) => words.clone(),
            _ => match self.destination().vm(self.vm.metadata.uid).map(|seen| &seen.process) {
                Some(Process::Ended { message, .. }) => message.clone(),
                _ => "the VM's process on the destination is gone".to_owned(),
            },
        };
        MigrationEvent::HandBack { reason: reason.to_owned(), message: words }
    }
}
