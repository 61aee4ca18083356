//! SHA-256, for fingerprints of keys and for the content of images, disks and backups.
//!
//! It is that of ring, which TLS brings anyway, and which has assembly code also for processors without instructions for SHA. Imports and
//! backups hash every byte.

use std::fmt;

use dunlin_model::hex;
use ring::digest::{Context, SHA256};

/// The hash of data that comes in parts.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// The hash of data that is all there.
    #[must_use]
    pub fn digest(data: &[u8]) -> [u8; 32] {
        let mut hash = Self::default();
        hash.update(data);
        hash.finalize()
    }

    /// The same as lower-case hex, which is how hashes are stored and shown.
    #[must_use]
    pub fn hex(data: &[u8]) -> String {
        hex::encode(&Self::digest(data))
    }

    /// Adds the next part.
    pub fn update(&mut self, part: &[u8]) {
        self.0.update(part);
    }

    /// The hash of all parts.
    #[must_use]
    pub fn finalize(self) -> [u8; 32] {
        let digest = self.0.finish();
        std::array::from_fn(|at| digest.as_ref()[at])
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of FIPS 180-2, whole and in parts that are no multiple of a block.
    #[test]
    fn hashes_are_those_of_the_standard() {
        let check = |data: &[u8], expected: &str| {
            assert_eq!(Sha256::hex(data), expected);
            let mut hash = Sha256::default();
            data.chunks(997).for_each(|part| hash.update(part));
            assert_eq!(hex::encode(&hash.finalize()), expected);
        };
        check(b"abc", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        check(&vec![b'a'; 1_000_000], "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0");
    }
}
