//! Drops ended migrations, tasks and recommendations, oldest first, when there are too many, and whatever has expired.

use dunlin_model::migration::{Migration, MigrationCause};
use dunlin_model::{Kind, Level, Timestamp};
use uuid::Uuid;

use crate::draft::Draft;
use crate::{Rejected, State, certificates, rights, token};

/// Number of ended migrations kept, for people to look at.
pub const ENDED_MIGRATIONS_MAX: usize = 1_000;
/// Migrations of the balancer are kept at least this long, ms, however many there are: what it may move next depends on
/// them. It looks back two hours at most, and the effect of a migration is measured within minutes after its end.
pub const BALANCED_KEPT_MS: u64 = 3 * 3_600_000;
/// Number of ended tasks kept, for people to look at.
pub const ENDED_TASKS_MAX: usize = 1_000;
/// Number of ended recommendations kept. The balancer knows from them which moves were dismissed.
pub const ENDED_RECOMMENDATIONS_MAX: usize = 1_000;
/// How many more than the limit may be there before a Sweep is worth a write.
pub const SWEEP_SLACK: usize = 100;

type Ended = Vec<(Timestamp, Uuid)>;

/// Ended migrations that may be dropped, oldest first.
pub(crate) fn ended_migrations(state: &State, now: Timestamp) -> Ended {
    let ended = |m: &Migration| m.status.history.last().map_or(m.metadata.created, |(_, at)| *at);
    let remembers = state.level() >= Level::BALANCER_MEMORY;
    let needed = |m: &Migration| {
        let ours = remembers && m.spec.cause == MigrationCause::Balance;
        ours && now.millis_since(ended(m)) < BALANCED_KEPT_MS
    };
    let over = state.migrations().filter(|m| m.status.phase.is_terminal() && !needed(m));
    let mut over: Ended = over.map(|m| (ended(m), m.metadata.uid.0)).collect();
    over.sort_unstable();
    over
}

fn ended_tasks(state: &State) -> Ended {
    let over = state.tasks().filter(|task| task.status.phase.is_terminal());
    let mut over: Ended =
        over.map(|task| (task.status.ended.unwrap_or_default(), task.metadata.uid.0)).collect();
    over.sort_unstable();
    over
}

fn ended_recommendations(state: &State) -> Ended {
    let over = state.recommendations().filter(|found| found.status.phase.is_terminal());
    let mut over: Ended = over.map(|found| (found.status.since, found.metadata.uid.0)).collect();
    over.sort_unstable();
    over
}

impl State {
    /// Is there enough to drop to be worth a Sweep?
    #[must_use]
    pub fn needs_sweep(&self, now: Timestamp) -> bool {
        self.answers.stale(now)
            || self.tokens.iter().any(|(_, token)| token.expires <= now.min(self.time))
            || self.has_outlived_holders(now.min(self.time))
            || rights::expired(self, now.min(self.time)).next().is_some()
            || self.count(Kind::Migration) > ENDED_MIGRATIONS_MAX + SWEEP_SLACK
                && ended_migrations(self, now).len() > ENDED_MIGRATIONS_MAX + SWEEP_SLACK
            || self.count(Kind::Task) > ENDED_TASKS_MAX + SWEEP_SLACK
                && ended_tasks(self).len() > ENDED_TASKS_MAX + SWEEP_SLACK
            || self.count(Kind::Recommendation) > ENDED_RECOMMENDATIONS_MAX + SWEEP_SLACK
                && ended_recommendations(self).len() > ENDED_RECOMMENDATIONS_MAX + SWEEP_SLACK
    }
}

pub(crate) fn sweep(draft: &mut Draft) -> Result<(), Rejected> {
    let now = draft.now();
    draft.state.answers.drop_stale(now);
    token::drop_expired(draft);
    certificates::forget_outlived(draft);
    rights::drop_expired(draft);
    for (kind, ended, keep) in [
        (Kind::Migration, ended_migrations(draft.state, now), ENDED_MIGRATIONS_MAX),
        (Kind::Task, ended_tasks(draft.state), ENDED_TASKS_MAX),
        (Kind::Recommendation, ended_recommendations(draft.state), ENDED_RECOMMENDATIONS_MAX),
    ] {
        let surplus = ended.len().saturating_sub(keep);
        for (_, uid) in ended.into_iter().take(surplus) {
            draft.remove(kind, uid);
        }
    }
    Ok(())
}
