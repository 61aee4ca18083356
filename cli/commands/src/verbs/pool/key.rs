//! The options for the key that encrypts a pool's backups.

use std::path::PathBuf;

use clap::Args;
use dunlin_model::pool::PoolSpec;
use dunlin_model::{Invalid, Object, Secret};

use crate::args::Format;
use crate::failure::Failure;
use crate::{backup_key, output};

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
        Ok(Some(backup_key::read(file, "--backup-key-file")?.to_secret()))
    }

    /// The same with the default for a new pool.
    pub(super) fn key_of_new(&self, pool: &PoolSpec) -> Result<Option<Secret>, Failure> {
        match self.key()? {
            None if pool.s3.is_some() && (pool.adopt || pool.follow) => {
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
        backup_key::done(format, what, &pool, &key)
    }
}

fn generate() -> Result<Secret, Failure> {
    Ok(backup_key::generate()?.to_secret())
}
