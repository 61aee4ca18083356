//! Keeps the backups of a pool readable when its settings change.

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::backup_key::BackupKey;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::{ErrorCode, Invalid, Level, Name};

use crate::{Rejected, State};

/// Refuses another key while the pool has backups, and another bucket. The endpoint may change: the marker shows whether it is right.
pub(super) fn refuse_change(state: &State, stored: &Pool, pool: &Pool) -> Result<(), Rejected> {
    match (&stored.spec.s3, &pool.spec.s3) {
        (None, None) => {}
        (Some(old), Some(new)) if (&old.bucket, &old.prefix) == (&new.bucket, &new.prefix) => {}
        _ => {
            return Err(Invalid::new(
                "spec.s3",
                "the bucket and prefix of a pool cannot change",
                "a new pool",
            )
            .into());
        }
    }
    let key = |pool: &Pool| pool.spec.backup_key.as_ref()?.expose().parse::<BackupKey>().ok();
    let name = &pool.metadata.name;
    // A backup that has failed because of a wrong key must not keep the right one out.
    let needs_key =
        |backup: &Backup| backup.status.phase != BackupPhase::Failed || state.level() < Level::KEY_CHECKS;
    if key(stored) == key(pool)
        || !state.backups().any(|backup| backup.spec.pool == *name && needs_key(backup))
    {
        return Ok(());
    }
    let message = format!(
        "pool {name} has backups that were not made with this key; delete them, or create another pool"
    );
    Err(Rejected::new(ErrorCode::InUse, message))
}

/// Refuses a second pool in the same place.
pub(super) fn refuse_shared_bucket(state: &State, pool: &Pool) -> Result<(), Rejected> {
    let url = |pool: &Pool| pool.spec.s3.as_deref().map(ToString::to_string);
    let Some(own) = url(pool) else { return Ok(()) };
    let has_it =
        |other: &&Pool| other.metadata.name != pool.metadata.name && url(other).as_ref() == Some(&own);
    let Some(other) = state.pools().find(has_it) else { return Ok(()) };
    let problem = format!("{own} belongs to pool {}", other.metadata.name);
    let allowed =
        if pool.spec.follow { "the same after `dunlin pool forget`" } else { "another bucket or prefix" };
    Err(Invalid::new("spec.s3.prefix", problem, allowed).into())
}

/// Refuses a schedule that copies from a pool which can have no backups of this cluster's VMs.
pub(super) fn refuse_wrong_source(state: &State, pool: &Pool) -> Result<(), Rejected> {
    for from in pool.spec.plans().filter_map(|(_, plan)| plan.copy_from.as_ref()) {
        if *from == pool.metadata.name {
            return Err(Invalid::new(
                "copy_from",
                "a schedule cannot copy from its own pool",
                "another pool",
            )
            .into());
        }
        state.find::<Pool>(from)?.spec.refuse_without(PoolVerb::Backups, "copy_from", from)?;
    }
    Ok(())
}

/// Names a schedule that copies from this pool.
pub(super) fn copying_schedule(state: &State, from: &Name) -> Option<String> {
    let mut plans = state.pools().flat_map(|pool| pool.spec.plans().map(move |plan| (pool, plan)));
    let (pool, (name, _)) = plans.find(|(_, (_, plan))| plan.copy_from.as_ref() == Some(from))?;
    Some(format!("schedule {name} of pool {}", pool.metadata.name))
}
