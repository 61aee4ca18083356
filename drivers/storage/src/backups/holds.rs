//! Holds: by one, a cluster that follows a pool keeps the data of a backup from being reclaimed, even if the owner deletes the backup.
//!
//! A hold is a copy of the manifest, which collectors read after the manifests. It counts only if the original still exists once it is
//! written, so a collector that has missed the original finds the hold.

use std::collections::BTreeSet;

use dunlin_model::BackupId;
use uuid::Uuid;

use super::{BackupError, Manifest, Store};

const HOLDS: &str = "holds";

fn path(hold: Uuid, backup: BackupId) -> String {
    format!("{HOLDS}/{hold}_{backup}")
}

impl Store {
    pub(crate) fn take_hold(&self, hold: Uuid, backup: BackupId) -> Result<(), BackupError> {
        let gone = || BackupError::Missing("its owner has deleted it".to_owned());
        self.backend.refuse_unmarked()?;
        self.backend
            .write_file(&path(hold, backup), self.backend.read_manifest(backup)?.ok_or_else(gone)?)?;
        self.backend.read_manifest(backup)?.map(drop).ok_or_else(gone)
    }

    /// The manifest that a hold keeps, without the content of its pages. None: there is no such hold.
    pub(super) fn held(&self, hold: Uuid, backup: BackupId) -> Result<Option<Manifest>, BackupError> {
        self.backend
            .read_file(&path(hold, backup))?
            .map(|stored| self.decode_manifest(backup, stored))
            .transpose()
    }

    pub(super) fn holds(&self) -> Result<Vec<(Uuid, BackupId)>, BackupError> {
        let parse = |name: &String| {
            let (hold, backup) = name.split_once('_')?;
            Some((hold.parse().ok()?, backup.parse().ok()?))
        };
        Ok(self.backend.list_files(HOLDS)?.iter().filter_map(parse).collect())
    }

    /// Removes the holds with these UIDs, and for a follower also its own backups. It is no error if there are none.
    pub(crate) fn release(&self, uids: &BTreeSet<Uuid>, is_follower: bool) -> Result<(), BackupError> {
        self.backend.refuse_unmarked()?;
        for (hold, backup) in self.holds()?.into_iter().filter(|(hold, _)| uids.contains(hold)) {
            self.backend.remove_file(&path(hold, backup))?;
        }
        let mut own =
            uids.iter().map(|uid| BackupId(*uid)).filter(|uid| is_follower && !self.backend.is_deleted(*uid));
        own.try_for_each(|uid| self.remove(uid))
    }
}
