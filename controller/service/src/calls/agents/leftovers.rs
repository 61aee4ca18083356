//! Tells the keeper of a storage pool which of the data there no object needs.

use std::collections::BTreeSet;

use dunlin_model::pool_leftovers::{LEFTOVERS_MAX, Leftovers};
use dunlin_model::{Level, Name};
use uuid::Uuid;

use crate::calls::node::Node;

/// The leftovers among these owners of data. None: the feature level is too low.
pub fn find_leftovers(node: &Node, pool: &Name, owners: Vec<Uuid>) -> Option<Leftovers> {
    let state = node.replica.read();
    if state.level() < Level::LEFTOVERS {
        return None;
    }
    let mut unneeded = owners.into_iter().filter(|owner| state.is_leftover(pool, *owner));
    let owners = unneeded.by_ref().take(LEFTOVERS_MAX).collect();
    Some(Leftovers { owners, has_more: unneeded.next().is_some(), in_use: BTreeSet::new() })
}
