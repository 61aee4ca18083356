//! The steps in which the migration of a VM that is off differs from a live one.

use dunlin_model::migration::{MigrationOutcome, MigrationPhase};
use dunlin_model::observed::{ObservedVm, ReceiveState, SendState};
use dunlin_model::vm::{SavedState, VmPhase};
use dunlin_state::MigrationEvent;

use super::{Moment, receiving};

impl Moment<'_> {
    /// The step after the source has sent everything. `arriving` is what the destination reports.
    pub(super) fn files_sent(&self, arriving: &ObservedVm) -> Option<MigrationEvent> {
        let Some(SendState::Sent(figures)) = self.sending() else { return None };
        if self.migration.status.phase == MigrationPhase::Prepared {
            return Some(MigrationEvent::Started);
        }
        let host = self.migration.status.to?;
        let saved = arriving.saved.clone().map(|file| SavedState {
            host,
            path: file.path,
            size_bytes: file.size_bytes,
        });
        let has_all = receiving(arriving, self.migration.metadata.uid) == Some(&ReceiveState::Arrived);
        has_all.then_some(MigrationEvent::FilesArrived { figures: *figures, saved })
    }

    /// The source has only read its files, so it has nothing to undo.
    pub(super) fn aborting_offline(&self) -> Option<MigrationEvent> {
        let outcome = match self.vm.status.phase {
            VmPhase::Deleting => MigrationOutcome::Gone,
            _ => MigrationOutcome::StayedOnSource,
        };
        self.migration
            .status
            .to
            .is_none_or(|to| self.is_clean(to))
            .then_some(MigrationEvent::Cleaned { outcome })
    }
}
