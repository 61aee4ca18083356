//! Passes pieces and manifests through the cipher of their pool, if it has a key.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use dunlin_model::desired::PoolOrder;
use dunlin_model::{PoolId, Secret};
pub(super) use dunlin_pki::{Cipher, CipherError};

use super::{BackupError, Store};

/// What encryption adds to an object.
pub(super) const OVERHEAD_BYTES: usize = Cipher::OVERHEAD_BYTES;
/// Manifests on which the key of a new pool is tried: some may be damaged, and the probe of a pool must be quick.
const KEY_TRIES_MAX: usize = 8;

/// Set once a key has passed its check, which reads a manifest.
pub(crate) type KeyCheck = Arc<OnceLock<()>>;

/// The check of each pool's present key.
#[derive(Debug, Default)]
pub(crate) struct KeyChecks(Mutex<BTreeMap<PoolId, (Option<Secret>, KeyCheck)>>);

impl KeyChecks {
    pub(crate) fn of(&self, order: &PoolOrder) -> KeyCheck {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (key, check) = all.entry(order.uid).or_default();
        // The owner of a followed pool may make its first backup at any time.
        if *key != order.backup_key || order.follow {
            (*key, *check) = (order.backup_key.clone(), KeyCheck::default());
        }
        Arc::clone(check)
    }
}

impl Store {
    pub(crate) fn with_key_check(self, key_check: KeyCheck) -> Self {
        Self { key_check, ..self }
    }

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

    /// Refuses storage that has backups, and none that the key opens.
    pub(super) fn refuse_wrong_key(&self) -> Result<(), BackupError> {
        if self.key_check.get().is_none() {
            self.try_key(usize::MAX)?;
            self.key_check.get_or_init(|| ());
        }
        Ok(())
    }

    /// The same for a new pool.
    pub(crate) fn probe_key(&self) -> Result<(), BackupError> {
        self.try_key(KEY_TRIES_MAX)
    }

    fn try_key(&self, manifests_max: usize) -> Result<(), BackupError> {
        let mut problem = None;
        for backup in self.backend.backups()?.into_iter().take(manifests_max) {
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
