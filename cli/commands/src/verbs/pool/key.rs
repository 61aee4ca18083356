//! The key that encrypts a pool's backups. A new one is generated here, so that the cluster never has to reveal one.

use std::path::PathBuf;

use clap::Args;
use dunlin_model::backup_key::BackupKey;
use dunlin_model::pool::PoolSpec;
use dunlin_model::{Invalid, Object, Secret};

use super::bucket::read_trimmed;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;

#[derive(Clone, Debug, Args)]
pub(super) struct KeyArgs {
    /// Encrypt backups with a new key, which is shown only once; the default for a new S3 pool
    #[arg(long)]
    encrypt: bool,
    /// Encrypt backups with the key in this file, such as that of the pool being adopted
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

impl KeyArgs {
    /// The key that the options request, if any.
    pub(super) fn key(&self) -> Result<Option<Secret>, Failure> {
        let Some(file) = &self.backup_key_file else { return self.encrypt.then(generate).transpose() };
        let key = read_trimmed(file)?.parse::<BackupKey>();
        Ok(Some(key.map_err(|e| Invalid { field: "--backup-key-file".to_owned(), ..e })?.to_secret()))
    }

    /// The same with the default for a new pool.
    pub(super) fn key_of_new(&self, pool: &PoolSpec) -> Result<Option<Secret>, Failure> {
        match self.key()? {
            None if pool.s3.is_some() && pool.adopt => {
                let expected = "the key of the backups in the bucket, or --no-encrypt";
                Err(Invalid::new("--backup-key-file", "is missing", expected).into())
            }
            None if pool.s3.is_some() => generate().map(Some),
            key => Ok(key),
        }
    }

    /// Prints the result of a command, with its key if that was generated.
    pub(super) fn done(
        &self,
        format: Format,
        what: &str,
        mut pool: Object,
        key: Option<Secret>,
    ) -> Result<(), Failure> {
        let Some(key) = key.filter(|_| self.backup_key_file.is_none()) else {
            return output::done(format, what, &pool);
        };
        if let Object::Pool(pool) = &mut pool {
            pool.spec.backup_key = Some(key.clone());
        }
        output::done(format, what, &pool)?;
        if matches!(format, Format::Table | Format::Wide) {
            output::line(&format!("backup key: {}", key.expose()))?;
        }
        output::remark(
            "Store the key outside the cluster now. It is not shown again, and a new cluster cannot restore these backups without it.",
        );
        Ok(())
    }
}

fn generate() -> Result<Secret, Failure> {
    let mut key = BackupKey([0; 32]);
    getrandom::fill(&mut key.0).map_err(|e| Failure::Local(format!("generating a key: {e}")))?;
    Ok(key.to_secret())
}
