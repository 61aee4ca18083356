//! Encryption of backups: the pieces and manifests of VMs, and the file of a cluster.
//!
//! ```text
//!  "DLE1" | key ID (8 bytes) | salt (24 bytes) | AES-256-GCM of the content | tag (16 bytes)
//! ```
//! Each object has an AES key of its own, derived from its random salt, so a pool never runs out of nonces. Its name is authenticated, so
//! objects cannot be swapped. Pieces are named by an HMAC, which keeps deduplication, and lets nobody test a guess at their content.

use std::io;

use dunlin_model::backup_key::BackupKey;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, KeyType, Okm, Prk, Salt};
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::{SecureRandom as _, SystemRandom};
use thiserror::Error;

/// Names the format and its version. No unencrypted piece or manifest begins like this.
const MAGIC: &[u8] = b"DLE1";
/// Length of the key ID, which only tells a wrong key from damage.
const KEY_ID_BYTES: usize = 8;
/// Length of the salt: random ones never repeat.
const SALT_BYTES: usize = 24;
/// Length of all that comes before the ciphertext.
const HEADER_BYTES: usize = MAGIC.len() + KEY_ID_BYTES + SALT_BYTES;

/// Why an object cannot be decrypted.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum CipherError {
    /// There is no key to try.
    #[error("it is encrypted, and the pool has no key")]
    NoKey,
    /// Its key ID is not that of the key.
    #[error("it is encrypted with another key")]
    OtherKey,
    /// It does not begin like an encrypted object.
    #[error("it is not encrypted")]
    Unencrypted,
    /// Its tag does not match.
    #[error("its content has changed")]
    Changed,
}

/// The keys that are derived from a backup key.
#[derive(Debug)]
pub struct Cipher {
    root: Prk,
    names: hmac::Key,
    key_id: Vec<u8>,
}

fn derive<'a, Kind: KeyType>(root: &'a Prk, purpose: &'a [&'a [u8]], kind: Kind) -> Okm<'a, Kind> {
    root.expand(purpose, kind).expect("HKDF can make 32 bytes")
}

impl Cipher {
    /// What encryption adds to an object.
    pub const OVERHEAD_BYTES: usize = HEADER_BYTES + MAX_TAG_LEN;

    /// Do these bytes begin like an encrypted object?
    #[must_use]
    pub fn is_sealed(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// Derives the keys.
    #[must_use]
    pub fn new(key: &BackupKey) -> Self {
        let root = Salt::new(HKDF_SHA256, MAGIC).extract(&key.0);
        let id = hmac::sign(&derive(&root, &[b"id"], HMAC_SHA256).into(), b"");
        let names = derive(&root, &[b"names"], HMAC_SHA256).into();
        Self { root, names, key_id: id.as_ref()[..KEY_ID_BYTES].to_vec() }
    }

    /// The name of a piece with this content.
    #[must_use]
    pub fn digest(&self, data: &[u8]) -> [u8; 32] {
        hmac::sign(&self.names, data).as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
    }

    /// The key of the object with this header. It encrypts nothing else, so the nonce is constant.
    fn object_key(&self, header: &[u8]) -> (LessSafeKey, Nonce) {
        let key = derive(&self.root, &[b"object", header], &AES_256_GCM).into();
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }

    /// Encrypts the object with this name.
    pub fn seal(&self, name: &[u8], content: &[u8]) -> io::Result<Vec<u8>> {
        let failed = |_| io::Error::other("it cannot be encrypted");
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).map_err(failed)?;
        let mut sealed = [MAGIC, &self.key_id, &salt, content, &[0; MAX_TAG_LEN]].concat();
        let (header, rest) = sealed.split_at_mut(HEADER_BYTES);
        let (text, tag) = rest.split_at_mut(content.len());
        let (key, nonce) = self.object_key(header);
        tag.copy_from_slice(
            key.seal_in_place_separate_tag(nonce, Aad::from(name), text).map_err(failed)?.as_ref(),
        );
        Ok(sealed)
    }

    /// Decrypts it.
    pub fn unseal(&self, name: &[u8], mut sealed: Vec<u8>) -> Result<Vec<u8>, CipherError> {
        let header = sealed.get(..HEADER_BYTES).ok_or(CipherError::Changed)?;
        if !header.strip_prefix(MAGIC).ok_or(CipherError::Unencrypted)?.starts_with(&self.key_id) {
            return Err(CipherError::OtherKey);
        }
        let (key, nonce) = self.object_key(header);
        let opened = key.open_within(nonce, Aad::from(name), &mut sealed, HEADER_BYTES..);
        let length = opened.map_err(|_| CipherError::Changed)?.len();
        sealed.truncate(length);
        Ok(sealed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_same_key_name_and_bytes_open(content: Vec<u8>, at: prop::sample::Index, bit in 0..8) {
            let [cipher, other] = [1, 2].map(|byte| Cipher::new(&BackupKey([byte; 32])));
            let mut sealed = cipher.seal(b"a", &content).unwrap();
            prop_assert_ne!(&sealed, &cipher.seal(b"a", &content).unwrap());
            prop_assert_ne!(cipher.digest(&content), other.digest(&content));
            prop_assert_eq!(cipher.unseal(b"a", sealed.clone()), Ok(content));
            prop_assert_eq!(cipher.unseal(b"b", sealed.clone()), Err(CipherError::Changed));
            prop_assert_eq!(other.unseal(b"a", sealed.clone()), Err(CipherError::OtherKey));
            let at = at.index(sealed.len());
            prop_assert!(cipher.unseal(b"a", sealed[..at].to_vec()).is_err());
            sealed[at] ^= 1_u8 << bit;
            prop_assert!(cipher.unseal(b"a", sealed).is_err());
        }
    }

    /// Backups outlive releases. These bytes were made with Python's `cryptography`.
    #[test]
    fn the_format_stays() {
        let cipher = Cipher::new(&BackupKey([1; 32]));
        let sealed = dunlin_model::hex::decode("444c453100f6f40f40ea51db000102030405060708090a0b0c0d0e0f10111213141516173d120fbc1d9d5202d36ef255fda72f7844b2857021").unwrap();
        assert_eq!(cipher.unseal(b"a", sealed).unwrap(), b"guest");
        assert_eq!(
            dunlin_model::hex::encode(&cipher.digest(b"guest")),
            "34fef5b7f99f58d8b439c0ba6a02125a8c454032c14006bb372572527c7cfbc4"
        );
    }
}
