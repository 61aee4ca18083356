//! The records of the clusters that share a pool, one file for each, and the list of backups that is new to one of them.

use dunlin_model::backup::{CheckOrder, CheckedBackup, CheckedBackups};
use dunlin_model::site_record::SiteRecord;
use dunlin_model::{BackupId, ClusterId};

use super::check::CHECKED_MAX;
use super::{BackupError, Store};

const SITES: &str = "sites";
/// Most deleted backups in one report. The next listing has the rest.
const GONE_MAX: usize = 10_000;

fn path(cluster: ClusterId) -> String {
    format!("{SITES}/{cluster}")
}

impl Store {
    /// Writes this cluster's record if the pool has an older one, and then reads all records.
    pub fn exchange_records(&self, own: Option<&SiteRecord>) -> Result<Vec<SiteRecord>, BackupError> {
        if let Some(own) = own {
            // A damaged one is replaced.
            let stored = self
                .site_record(own.cluster)
                .or_else(|error| matches!(error, BackupError::Damaged { .. }).then_some(None).ok_or(error))?;
            if stored.is_none_or(|stored| own.supersedes(&stored)) {
                self.backend.refuse_unmarked()?;
                let (path, encode) =
                    (path(own.cluster), || self.seal(own.cluster.0.as_bytes(), serde_json::to_vec(own)?));
                self.backend.write_file(&path, encode().map_err(BackupError::at(path.as_ref()))?)?;
            }
        }
        let clusters = self.backend.list_files(SITES)?.into_iter().filter_map(|name| name.parse().ok());
        let mut records = clusters
            .filter_map(|cluster| self.site_record(cluster).transpose())
            .collect::<Result<Vec<_>, _>>()?;
        records.sort_by_key(|record| record.cluster);
        // A share that is not mounted seems to have no records.
        self.backend.refuse_unmarked().map(|()| records)
    }

    fn site_record(&self, cluster: ClusterId) -> Result<Option<SiteRecord>, BackupError> {
        let Some(stored) = self.backend.read_file(&path(cluster))? else { return Ok(None) };
        let damaged = |why: String| BackupError::Damaged {
            path: path(cluster).into(),
            why: format!("{why}; its cluster writes it again, and if that is lost, delete the file"),
        };
        let bytes = self.unseal(cluster.0.as_bytes(), stored).map_err(|e| damaged(e.to_string()))?;
        let record: SiteRecord = serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?;
        (record.cluster == cluster)
            .then_some(Some(record))
            .ok_or_else(|| damaged("it belongs to another cluster".to_owned()))
    }

    /// The time of the storage.
    pub fn clock(&self) -> Result<std::time::SystemTime, BackupError> {
        self.backend.refuse_unmarked()?;
        self.backend.prepare()?;
        self.backend.now()
    }

    /// The next backups after `after` that the cluster does not know, and with the last of them those that are gone. It reads no piece.
    pub fn list_news(
        &self,
        order: &CheckOrder,
        after: Option<BackupId>,
    ) -> Result<CheckedBackups, BackupError> {
        self.refuse_wrong_key()?;
        let all = self.backend.backups()?;
        let mut new =
            all.iter().filter(|uid| !order.known.contains(uid) && after.is_none_or(|after| **uid > after));
        let mut backups = Vec::new();
        for uid in new.by_ref().take(CHECKED_MAX).copied() {
            let (backup, damage) = match self.find_outline(uid) {
                Ok(None) => continue,
                Ok(Some(manifest)) => (Some(manifest.backup.into()), String::new()),
                Err(BackupError::Damaged { why, .. }) => (None, format!("its file cannot be used: {why}")),
                Err(error) => return Err(error),
            };
            backups.push(CheckedBackup { uid, backup, damage });
        }
        let is_last = new.next().is_none();
        let gone = order
            .known
            .iter()
            .filter(|uid| is_last && all.binary_search(uid).is_err() && self.backend.is_deleted(**uid));
        let gone = gone.take(GONE_MAX).copied().collect();
        self.backend.refuse_unmarked()?;
        Ok(CheckedBackups { after, backups, is_last, damage_met: None, gone })
    }
}
