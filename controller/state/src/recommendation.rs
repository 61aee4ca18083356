//! Recommendations: moves that the balancer suggests, and that users approve or dismiss.

use dunlin_model::event::EventLevel;
use dunlin_model::migration::{MigrationCause, MigrationSpec};
use dunlin_model::recommendation::{
    Recommendation, RecommendationPhase, RecommendationSpec, RecommendationStatus,
};
use dunlin_model::{ErrorCode, Kind, Labels, MigrationId, Name, RecommendationId};
use thiserror::Error;

use crate::draft::Draft;
use crate::{Rejected, State, migration};

/// Maximum number of open recommendations: more than anybody reads.
pub const OPEN_MAX: usize = 200;

/// A change of phase that the table does not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a recommendation that is {from} cannot become {to}")]
pub struct Illegal {
    /// The current phase.
    pub from: RecommendationPhase,
    /// The requested phase.
    pub to: RecommendationPhase,
}

/// The table of phases: returns `to` if it may follow `from`.
pub const fn next(
    from: RecommendationPhase,
    to: RecommendationPhase,
) -> Result<RecommendationPhase, Illegal> {
    use RecommendationPhase as P;
    match (from, to) {
        (P::Open, P::Approved | P::Dismissed | P::Expired) => Ok(to),
        _ => Err(Illegal { from, to }),
    }
}

impl State {
    /// Recommendations that nobody has decided on yet.
    pub fn open_recommendations(&self) -> impl Iterator<Item = &Recommendation> {
        self.recommendations().filter(|found| found.status.phase == RecommendationPhase::Open)
    }
}

/// Stores a recommendation of the balancer. Refused if the VM is not on the expected host any more, or has another open one.
pub(crate) fn recommend(
    draft: &mut Draft,
    uid: RecommendationId,
    name: &Name,
    spec: &RecommendationSpec,
) -> Result<(), Rejected> {
    check_current(draft.state, spec)?;
    let open = draft.state.open_recommendations();
    let (mut count, mut same) = (0, None);
    for found in open {
        count += 1;
        same = same.or((found.spec.vm == spec.vm).then(|| found.metadata.name.clone()));
    }
    if let Some(same) = same {
        let message = format!("recommendation {same} already suggests a move of VM {}", spec.vm_name);
        return Err(Rejected::new(ErrorCode::AlreadyExists, message));
    }
    if count >= OPEN_MAX {
        let message = format!("there are already {OPEN_MAX} open recommendations, the most allowed");
        return Err(Rejected::new(ErrorCode::NoCapacity, message));
    }
    let metadata = draft.new_metadata::<Recommendation, _>(uid, uid.0, name, &Labels::new())?;
    let status = RecommendationStatus { since: draft.now(), ..RecommendationStatus::default() };
    let made = Recommendation { metadata, spec: spec.clone(), status };
    let message =
        format!("VM {} from {} to {}: {}", spec.vm_name, spec.from_name, spec.to_name, spec.grounds.reason);
    draft.event(EventLevel::Normal, "MoveRecommended", &made, message);
    draft.put(made);
    Ok(())
}

/// Refuses a recommendation if its VM has left the expected host, or cannot be migrated now.
fn check_current(state: &State, spec: &RecommendationSpec) -> Result<(), Rejected> {
    let vm = state
        .vm(spec.vm)
        .ok_or_else(|| Rejected::new(ErrorCode::NotFound, format!("VM {} no longer exists", spec.vm_name)))?;
    let from = state.check_movable(vm)?;
    if from.metadata.uid != spec.from || state.host(spec.to).is_none() {
        let message = format!("VM {} is on host {} now", spec.vm_name, from.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    Ok(())
}

/// Approves a recommendation, which creates a migration, or dismisses it.
pub(crate) fn decide(
    draft: &mut Draft,
    uid: RecommendationId,
    approve: bool,
    migration: MigrationId,
    name: &Name,
) -> Result<(), Rejected> {
    let found = draft.take::<Recommendation>(uid)?;
    if !approve {
        return end(draft, uid, RecommendationPhase::Dismissed, "dismissed");
    }
    next(found.status.phase, RecommendationPhase::Approved).map_err(|illegal| wrong(&found, &illegal))?;
    check_current(draft.state, &found.spec)?;
    let spec = MigrationSpec {
        vm: found.spec.vm,
        vm_name: found.spec.vm_name.clone(),
        to: Some(found.spec.to_name.clone()),
        cause: MigrationCause::Balance,
        limits: draft.state.migration_limits(found.spec.vm),
        grounds: Some(found.spec.grounds.clone()),
    };
    migration::create(draft, migration, name, &spec)?;
    let mut found = found;
    found.status.migration = Some(migration);
    draft.put(found);
    end(draft, uid, RecommendationPhase::Approved, &format!("approved: migration {name}"))
}

fn wrong(found: &Recommendation, illegal: &Illegal) -> Rejected {
    let message = format!("recommendation {}: {illegal}", found.metadata.name);
    Rejected::new(ErrorCode::WrongState, message)
}

/// Ends an open recommendation.
pub(crate) fn end(
    draft: &mut Draft,
    uid: RecommendationId,
    phase: RecommendationPhase,
    message: &str,
) -> Result<(), Rejected> {
    let mut found = draft.take::<Recommendation>(uid)?;
    found.status.phase = next(found.status.phase, phase).map_err(|illegal| wrong(&found, &illegal))?;
    found.status.since = draft.now();
    message.clone_into(&mut found.status.message);
    draft.put(found);
    draft.answer(Kind::Recommendation, uid.0);
    Ok(())
}
