//! Tells the keeper of a storage pool which of the data there no object needs.

use std::collections::BTreeSet;

use dunlin_model::pool_leftovers::{LEFTOVERS_MAX, Leftovers};
use dunlin_model::{Level, Name};
use uuid::Uuid;

use crate::calls::host_files::USED_PATHS_BYTES_MAX;
use crate::calls::node::Node;

/// The leftovers among these owners of data, and the paths by which VMs may use it all the same. None: the feature level is too low.
pub fn find_leftovers(node: &Node, pool: &Name, owners: Vec<Uuid>) -> Option<(Leftovers, Vec<String>)> {
    let state = node.replica.read();
    if state.level() < Level::LEFTOVERS {
        return None;
    }
    let mut unneeded = owners.into_iter().filter(|owner| state.is_leftover(pool, *owner));
    let owners: BTreeSet<Uuid> = unneeded.by_ref().take(LEFTOVERS_MAX).collect();
    let (paths, paths_hash) = if owners.is_empty() { Default::default() } else { state.used_paths() };
    let mut room_bytes = USED_PATHS_BYTES_MAX;
    let fits = |path: &&str| room_bytes.checked_sub(path.len()).map(|left| room_bytes = left).is_some();
    let found =
        Leftovers { owners, has_more: unneeded.next().is_some(), paths_hash, in_use: BTreeSet::new() };
    Some((found, paths.into_iter().take_while(fits).map(str::to_owned).collect()))
}
