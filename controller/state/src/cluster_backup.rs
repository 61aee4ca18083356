//! The backups that the cluster makes of itself: their settings, when one is due, and which are kept.

use dunlin_model::backup_key::BackupKey;
use dunlin_model::cluster::Cluster;
use dunlin_model::cluster_backup::{ClusterBackup, ClusterBackups};
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::{Invalid, Name, Timestamp};

use crate::draft::Draft;
use crate::{Rejected, State};

impl State {
    /// The storage pool for a backup of the cluster, if one is due.
    #[must_use]
    pub fn cluster_backup_due(&self, now: Timestamp) -> Option<&Name> {
        let Cluster { spec, status, .. } = self.cluster()?;
        // Hosts would not trust a cluster that is restored with an authority which they have dropped.
        let is_current = |last: &ClusterBackup| {
            now.0.abs_diff(last.taken.0) < spec.backups.every_s * 1_000
                && self.trust().signer().is_some_and(|signer| signer.id == last.authority)
        };
        spec.backups.pool.as_ref().filter(|_| !status.backups.last().is_some_and(is_current))
    }

    /// The backups that go when one more is stored. They are counted, so that a wrong clock removes none.
    #[must_use]
    pub fn obsolete_cluster_backups(&self) -> &[ClusterBackup] {
        let Some(Cluster { spec, status, .. }) = self.cluster() else { return &[] };
        &status.backups[..(status.backups.len() + 1).saturating_sub(spec.backups.keep.max(1) as usize)]
    }
}

/// Checks new settings against the cluster as it is, and returns them with their key.
pub(crate) fn admit(
    draft: &mut Draft,
    cluster: &mut Cluster,
    requested: &ClusterBackups,
) -> Result<ClusterBackups, Rejected> {
    let (new, old) = (requested.completed_by(&cluster.spec.backups), &cluster.spec.backups);
    if (&new.pool, new.parsed_key()) == (&old.pool, old.parsed_key()) {
        return Ok(new);
    }
    if let Some(name) = &new.pool {
        draft.state.find::<Pool>(name)?.spec.refuse_without(PoolVerb::Backups, "spec.backups.pool", name)?;
        if new.key.is_none() {
            let expected = "64 hex digits, as from `openssl rand -hex 32`";
            return Err(Invalid::new("spec.backups.key", "is missing", expected).into());
        }
    }
    for pool in draft.state.pools() {
        refuse_shared_key(&new, pool, "spec.backups.key")?;
    }
    if let Some(pool) = old.pool.as_ref().filter(|_| !cluster.status.backups.is_empty()) {
        draft.warn(format!("the earlier backups of the cluster stay in pool {pool}, and need the key that they were made with"));
    }
    (cluster.status.backups, cluster.status.backup_error) = Default::default();
    Ok(new)
}

/// Hosts get the keys of pools, and must not be able to read the key of the certificate authority in a backup of the cluster.
pub(crate) fn refuse_shared_key(backups: &ClusterBackups, pool: &Pool, field: &str) -> Result<(), Invalid> {
    let key = pool.spec.backup_key.as_ref().and_then(|key| key.expose().parse::<BackupKey>().ok());
    if key.is_none() || key != backups.parsed_key() {
        return Ok(());
    }
    let problem =
        format!("pool {} and the backups of the cluster would have the same key", pool.metadata.name);
    Err(Invalid::new(field, problem, "another key: hosts get those of pools"))
}

/// Notes the result of a backup to this pool.
pub(crate) fn note(
    draft: &mut Draft,
    mut cluster: Cluster,
    pool: &Name,
    result: &Result<ClusterBackup, String>,
) {
    match result {
        _ if cluster.spec.backups.pool.as_ref() != Some(pool) => {}
        Ok(backup) if cluster.status.backups.contains(backup) => {}
        Ok(backup) => {
            cluster.status.backups.drain(..draft.state.obsolete_cluster_backups().len());
            cluster.status.backups.push(backup.clone());
            cluster.status.backup_error.clear();
            let message =
                format!("the cluster was backed up to {} in pool {pool}", backup.path(cluster.metadata.uid));
            draft.event(EventLevel::Normal, "ClusterBackedUp", &cluster, message);
        }
        Err(error) => {
            if cluster.status.backup_error.is_empty() {
                let message = format!("the cluster could not be backed up to pool {pool}: {error}");
                draft.event(EventLevel::Warning, "ClusterBackupFailed", &cluster, message);
            }
            cluster.status.backup_error.clone_from(error);
        }
    }
    draft.put(cluster);
}
