//! The digest by which a leader knows that a returning agent has its assignments already.

use dunlin_model::fnv::Fnv;
use prost::Message as _;

use crate::v1;

/// The digest of these assignments, in any order. Releases that encode them differently disagree, which only costs a complete set.
pub fn assignments_digest<'a>(assignments: impl IntoIterator<Item = &'a v1::Assignment>) -> u64 {
    let mut digests: Vec<_> =
        assignments.into_iter().map(|one| Fnv::of(&one.encode_to_vec()).to_le_bytes()).collect();
    digests.sort_unstable();
    Fnv::of(digests.as_flattened())
}
