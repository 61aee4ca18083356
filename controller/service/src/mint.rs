//! Makes what has to be new or secret: uids, hardware addresses, names, tokens. No other code of a controller uses randomness.
//!
//! All this is made before a command is proposed, and is part of the command, so that `apply` needs no randomness.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use dunlin_model::hex;
use dunlin_model::vm::Mac;
use dunlin_pki::Sha256;
use uuid::Uuid;

use crate::clock;

/// Bytes of a token or key: 256 bits cannot be guessed.
const SECRET_BYTES: usize = 32;

/// QEMU's own unicast prefix, which no card maker uses.
const MAC_PREFIX: [u8; 3] = [0x52, 0x54, 0x00];

/// Random bytes.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .expect("the kernel's random source works on every system a controller runs on");
    bytes
}

/// A new uid (UUID version 7). It begins with the time, so that objects that are created together are next to each other in every map: with
/// random uids, each would change another node of the map.
pub fn uuid() -> Uuid {
    uuid::Builder::from_unix_timestamp_millis(clock::now().0, &random()).into_uuid()
}

/// A new uid that is random from its first byte on (UUID version 4), for an object whose name is made from these bytes.
pub fn random_uuid() -> Uuid {
    uuid::Builder::from_random_bytes(random()).into_uuid()
}

/// A new hardware address. Writes that are under way together cannot see each other's addresses in the state, so these are not drawn at
/// random: from a random start, an odd stride passes all 2^24 before one repeats.
pub fn mac() -> Mac {
    static SEQUENCE: LazyLock<(AtomicU32, u32)> =
        LazyLock::new(|| (u32::from_le_bytes(random()).into(), u32::from_le_bytes(random()) | 1));
    let (next, stride) = &*SEQUENCE;
    let [_, a, b, c] = next.fetch_add(*stride, Ordering::Relaxed).to_be_bytes();
    let [x, y, z] = MAC_PREFIX;
    Mac([x, y, z, a, b, c])
}

/// Eight hex digits, which make a generated name unique.
pub fn suffix() -> String {
    hex::encode(&random::<4>())
}

/// A key or token, 64 hex digits.
pub fn secret() -> String {
    hex::encode(&random::<SECRET_BYTES>())
}

/// The salt of a password's hash: as long as RFC 9106 asks for.
pub fn salt() -> [u8; 16] {
    random()
}

/// A number that only its receiver can send back.
pub fn nonce() -> u64 {
    u64::from_le_bytes(random())
}

/// SHA-256 of a secret, hex: what is stored in its place.
pub fn sha256_hex(text: &str) -> String {
    Sha256::hex(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is minted is well-formed and does not repeat.
    #[test]
    fn minted_things_are_well_formed_and_new() {
        assert_ne!(uuid(), uuid());
        assert_eq!(mac().to_string().parse::<Mac>().map(|mac| mac.0[0] & 1), Ok(0));
        assert_eq!(secret().len(), 64);
        assert_eq!(sha256_hex("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }

    /// Random ones would have some 300 duplicates.
    #[test]
    fn hardware_addresses_do_not_repeat() {
        let macs: std::collections::BTreeSet<Mac> = std::iter::repeat_with(mac).take(100_000).collect();
        assert_eq!(macs.len(), 100_000);
    }
}
