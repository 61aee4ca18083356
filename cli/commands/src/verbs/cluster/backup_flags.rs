//! The options of `cluster set` for the backups that the cluster makes of itself.

use std::path::PathBuf;

use clap::Args;
use dunlin_model::cluster_backup::{ClusterBackups, EVERY_S};
use dunlin_model::{Invalid, Name, Secret};

use crate::args::whole;
use crate::backup_key;
use crate::failure::Failure;
use crate::verbs::ha;
use crate::verbs::shared::flags::set;

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(super) struct BackupFlags {
    /// Back the cluster up to this storage pool, or none. The first time, a key is generated and shown once
    #[arg(long, value_name = "POOL")]
    backup_pool: Option<String>,
    /// Time between two backups of the cluster, 1m to 30d [default: 1d]
    #[arg(long, value_name = "TIME")]
    backup_every: Option<String>,
    /// Number of backups of the cluster to keep, 1 to 100 [default: 14]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true, value_parser = whole::<u32>("1 to 100"))]
    backup_keep: Option<u32>,
    /// Encrypt the backups of the cluster with the key in this file from now on
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

impl BackupFlags {
    /// A new key, if backups are to begin without one.
    pub(super) fn generated_key(&self, stored: &ClusterBackups) -> Result<Option<Secret>, Failure> {
        let is_needed =
            self.pool()?.flatten().is_some() && stored.key.is_none() && self.backup_key_file.is_none();
        Ok(is_needed.then(backup_key::generate).transpose()?.map(|key| key.to_secret()))
    }

    fn pool(&self) -> Result<Option<Option<Name>>, Invalid> {
        let name =
            |text: &str| if text.eq_ignore_ascii_case("none") { Ok(None) } else { text.parse().map(Some) };
        self.backup_pool
            .as_deref()
            .map(name)
            .transpose()
            .map_err(|e| Invalid { field: "--backup-pool".to_owned(), ..e })
    }

    /// Reads all flags, and returns the change that they make.
    pub(super) fn change(
        &self,
        generated: Option<Secret>,
    ) -> Result<impl Fn(&mut ClusterBackups) + use<>, Failure> {
        let every_s = self.backup_every.as_deref().map(|text| {
            let wrong = || Invalid::new("--backup-every", format!("{text:?} is not allowed"), "1m to 30d");
            ha::seconds(text).filter(|seconds| EVERY_S.contains(seconds)).ok_or_else(wrong)
        });
        let given = self.backup_key_file.as_deref().map(|file| backup_key::read(file, "--backup-key-file"));
        let key = given.transpose()?.map(|key| key.to_secret()).or(generated);
        let (pool, every_s, keep) = (self.pool()?, every_s.transpose()?, self.backup_keep);
        Ok(move |backups: &mut ClusterBackups| {
            set(&mut backups.pool, pool.clone());
            set(&mut backups.every_s, every_s);
            set(&mut backups.keep, keep);
            set(&mut backups.key, key.clone().map(Some));
        })
    }
}
