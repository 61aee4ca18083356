//! Passes pieces and manifests through the cipher of their pool, if it has a key.

use std::io;

pub(super) use dunlin_pki::{Cipher, CipherError};

use super::{BackupError, Store};

/// What encryption adds to an object.
pub(super) const OVERHEAD_BYTES: usize = Cipher::OVERHEAD_BYTES;
/// Manifests on which a key is tried: some may be damaged.
const KEY_TRIES_MAX: usize = 8;

impl Store {
    /// Encrypts the object with this digest or UID, if the pool has a key.
    pub(super) fn seal(&self, name: &[u8], content: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(cipher) = &self.cipher else { return Ok(content) };
        cipher.seal(name, &content)
    }

    /// The reverse. A pool with a key accepts nothing unencrypted, which anybody could have written.
    pub(super) fn unseal(&self, name: &[u8], stored: Vec<u8>) -> Result<Vec<u8>, CipherError> {
        match &self.cipher {
            Some(cipher) => cipher.unseal(name, stored),
            None if Cipher::is_sealed(&stored) => Err(CipherError::NoKey),
            None => Ok(stored),
        }
    }

    /// Refuses a new pool whose storage already has backups that its key does not open.
    pub(crate) fn refuse_wrong_key(&self) -> Result<(), BackupError> {
        let mut problem = None;
        for backup in self.backend.backups()?.into_iter().take(KEY_TRIES_MAX) {
            let stored = match self.backend.read_manifest(backup) {
                Ok(Some(stored)) => stored,
                Ok(None) | Err(BackupError::Damaged { .. }) => continue,
                Err(error) => return Err(error),
            };
            problem = Some(match self.unseal(backup.0.as_bytes(), stored) {
                Ok(bytes) if super::Manifest::decode(&bytes).is_ok() => return Ok(()),
                Ok(_) | Err(CipherError::Changed) => continue,
                Err(CipherError::NoKey) => {
                    "its backups are encrypted; give their key with `dunlin pool set --backup-key-file`"
                }
                Err(CipherError::OtherKey) => {
                    "its backups are encrypted with another key; give that with `dunlin pool set --backup-key-file`"
                }
                Err(CipherError::Unencrypted) => {
                    "it has unencrypted backups; create the pool without a key, or on other storage"
                }
            });
        }
        problem.map(BackupError::WrongKey).map_or(Ok(()), Err)
    }
}
