//! Recovery codes, which stand in for a lost authenticator app.

use std::collections::BTreeSet;

use data_encoding::BASE32_NOPAD;
use dunlin_model::Secret;
use dunlin_model::login::RecoveryCodes;

use super::compact;
use crate::mint;

/// Codes that a user gets at once.
const COUNT: usize = 10;
/// 80 bits are too many to search, so a fast hash protects them.
const BYTES: usize = 10;

/// New codes, and the hashes to store.
pub fn generate() -> (RecoveryCodes, BTreeSet<Secret>) {
    let new = |_| {
        let text = BASE32_NOPAD.encode(&mint::random::<BYTES>()).to_ascii_lowercase();
        Secret::new([&text[..4], &text[4..8], &text[8..12], &text[12..]].join("-"))
    };
    let codes: Vec<_> = (0..COUNT).map(new).collect();
    let hashes = codes.iter().map(|code| hash(code.expose())).collect();
    (RecoveryCodes { codes }, hashes)
}

/// The hash of a code as it was typed. Base32 has neither 0 nor 1, so these are letters that were misread.
pub fn hash(typed: &str) -> Secret {
    Secret::new(mint::sha256_hex(&compact(typed).replace('0', "O").replace('1', "L")))
}
