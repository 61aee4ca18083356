//! The load of one object in one step, as it is stored: 8 bytes for the object, and 2 for each value, big-endian.
//!
//! An entry has the seven values of release 0.4. Further ones are in a second entry under the [`twin`] key, unless they are all 0.

use dunlin_model::fnv::Fnv;
use dunlin_model::load::Load;
use uuid::Uuid;

/// Stands for an object: a hash of its uid, because uids from other software need not be random in any part.
pub(crate) type Key = [u8; 8];

const VALUES: usize = 7;
const _: () = assert!(Load::VALUES <= 2 * VALUES);

pub(crate) type Values = [u64; VALUES];

/// The key and the values.
pub(crate) const ENTRY_BYTES: usize = size_of::<Key>() + 2 * VALUES;

pub(crate) type Entry = [u8; ENTRY_BYTES];

/// Values keep their highest 11 bits, which is exact to a thousandth. The other 5 say how far these are shifted.
const MANTISSA_BITS: u32 = 11;
/// The largest value that fits: 4 TiB a second.
const VALUE_MAX: u64 = (1 << (MANTISSA_BITS + 31)) - 1;

pub(crate) fn key(uid: Uuid) -> Key {
    // The first byte chooses the shard, and the low bits of this hash depend on every byte of the uid.
    Fnv::of(uid.as_bytes()).to_le_bytes()
}

/// The other key of the same object, which is in the same shard.
pub(crate) const fn twin(mut key: Key) -> Key {
    key[size_of::<Key>() - 1] ^= 1;
    key
}

pub(crate) fn entries(key: Key, load: &Load) -> impl Iterator<Item = Entry> {
    let all = load.values();
    let (first, further) = all.split_at(VALUES);
    [encode(key, first)]
        .into_iter()
        .chain(further.iter().any(|value| *value > 0).then(|| encode(twin(key), further)))
}

pub(crate) fn encode(key: Key, values: &[u64]) -> Entry {
    let mut entry = [0; ENTRY_BYTES];
    let bytes = key.into_iter().chain(values.iter().flat_map(|value| pack(*value).to_be_bytes()));
    entry.iter_mut().zip(bytes).for_each(|(place, byte)| *place = byte);
    entry
}

pub(crate) fn key_of(entry: &Entry) -> Key {
    std::array::from_fn(|index| entry[index])
}

pub(crate) fn values_of(entry: &Entry) -> Values {
    let (values, _) = entry[size_of::<Key>()..].as_chunks();
    std::array::from_fn(|index| unpack(u16::from_be_bytes(values[index])))
}

/// The load of an object among sorted entries.
pub(crate) fn find(entries: &[Entry], key: Key) -> Option<Load> {
    let values = |key| Some(values_of(&entries[entries.binary_search_by_key(&key, key_of).ok()?]));
    let both = [values(key)?, values(twin(key)).unwrap_or_default()];
    Some(Load::from_values(std::array::from_fn(|index| both.as_flattened()[index])))
}

fn pack(value: u64) -> u16 {
    let value = value.min(VALUE_MAX);
    let shift = (u64::BITS - value.leading_zeros()).saturating_sub(MANTISSA_BITS);
    u16::try_from(u64::from(shift) << MANTISSA_BITS | value >> shift).unwrap_or(u16::MAX)
}

fn unpack(packed: u16) -> u64 {
    u64::from(packed & ((1 << MANTISSA_BITS) - 1)) << (packed >> MANTISSA_BITS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_value_loses_a_thousandth_at_most(value: u64, shift in 0..64) {
            let value = value >> shift;
            let (back, fitting) = (unpack(pack(value)), value.min(VALUE_MAX));
            prop_assert!(back <= fitting && fitting - back <= fitting / 1_000, "{value} became {back}");
        }
    }
}
