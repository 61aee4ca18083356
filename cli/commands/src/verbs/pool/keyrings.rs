//! The keyrings of a Ceph pool's two users.

use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::Invalid;
use dunlin_model::ceph::{CephPool, parse_keyring};
use dunlin_model::vm::DiskAuth;

use crate::failure::Failure;

#[derive(Debug, Args)]
pub(super) struct KeyringArgs {
    /// Keyring of the Ceph user for the agents, as `ceph auth get` prints it
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,
    /// Keyring of the Ceph user for QEMU, which must reach only the pool's images
    #[arg(long, value_name = "FILE")]
    guest_keyring: Option<PathBuf>,
}

/// The logins in the keyrings that were given.
pub(super) struct Keyrings([Option<DiskAuth>; 2]);

impl KeyringArgs {
    pub(super) fn read(&self, is_ceph: bool) -> Result<Keyrings, Failure> {
        let read = |flag: &str, file: Option<&Path>| -> Result<_, Failure> {
            let Some(file) = file else { return Ok(None) };
            if !is_ceph {
                return Err(Invalid::new(flag, "applies only to Ceph pools", "a pool with --ceph").into());
            }
            let bytes = std::fs::read(file).map_err(Failure::io(format!("reading {}", file.display())))?;
            let text = crate::text::clean(bytes, &file.display().to_string())?;
            Ok(Some(parse_keyring(&text).map_err(|e| Invalid { field: flag.to_owned(), ..e })?))
        };
        Ok(Keyrings([
            read("--keyring", self.keyring.as_deref())?,
            read("--guest-keyring", self.guest_keyring.as_deref())?,
        ]))
    }
}

impl Keyrings {
    pub(super) fn apply(&self, pool: &mut Option<CephPool>) {
        let Some(CephPool { auth, guest_auth, .. }) = pool else { return };
        for (stored, given) in [auth, guest_auth].into_iter().zip(&self.0) {
            if let Some(given) = given {
                stored.clone_from(given);
            }
        }
    }
}
