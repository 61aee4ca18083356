//! The records of images and templates in a pool without a directory. They share one folder, so that one request lists them.
//!
//! ```text
//!  <uid>.<image.json or template.json>.<pool uid>.<time of the last restore>
//! ```
//! The end of a name says who wrote it. Records from before the cluster had the pool, or before it was restored, stay until the cluster knows
//! what they describe.

use std::collections::BTreeMap;
use std::io;

use dunlin_model::desired::PoolOrder;
use dunlin_model::{Name, Revision};
use uuid::Uuid;

use super::{Owner, PoolRecord, load_from, save_as};
use crate::pools::metadata::Folder;

/// The owner of that folder.
pub const CATALOG: Uuid = Uuid::max();

/// Makes the records that this pool has written match these objects, as of this revision.
pub fn write(
    folder: &dyn Folder,
    (pool, order): (&Name, &PoolOrder),
    revision: Revision,
    owners: &BTreeMap<Uuid, Owner>,
) -> io::Result<()> {
    let writer = format!(".{}.{}", order.uid, order.restored_at.unwrap_or_default());
    let (mut own, mut earlier) = (BTreeMap::new(), Vec::new());
    for (uid, name) in documents(folder)? {
        if name.ends_with(&writer) {
            own.insert(uid, (load_from(folder, &name)?.and_then(Result::ok), name));
        } else if owners.contains_key(&uid) {
            earlier.push(name);
        }
    }
    // Another host may have heard of a later revision.
    let is_newer = |there: &PoolRecord| there.revision > revision;
    for (uid, owner) in owners {
        let there = own.remove(uid).and_then(|(there, _)| there);
        if there.is_none_or(|there| !is_newer(&there) && there.owner != *owner) {
            let record =
                PoolRecord { cluster: order.cluster, revision, pool: pool.clone(), owner: owner.clone() };
            save_as(folder, &format!("{uid}.{}{writer}", owner.file()), &record)?;
        }
    }
    let deleted = own.into_values().filter(|(there, _)| !there.as_ref().is_some_and(is_newer));
    deleted.map(|(_, name)| name).chain(earlier).try_for_each(|name| folder.remove(&name))
}

/// The name of each record, with the UID of its object.
pub(crate) fn documents(folder: &dyn Folder) -> io::Result<Vec<(Uuid, String)>> {
    let with_uid = |name: String| Some((name.split('.').next()?.parse().ok()?, name));
    Ok(folder.names()?.into_iter().filter_map(with_uid).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::pool_order;

    #[test]
    fn only_what_the_cluster_has_known_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (folder, pool) = (directory.path().to_owned(), "ceph".parse().unwrap());
        let image = |uid: Uuid| {
            let spec = json!({"format": "raw", "sha256": "ab".repeat(32), "size_bytes": 4, "pool": "ceph"});
            (
                uid,
                serde_json::from_value(json!({"image": {"uid": uid, "name": "disk", "spec": spec}})).unwrap(),
            )
        };
        let left = |pool_uid, revision, uids: &[u128]| {
            let owners = uids.iter().copied().map(Uuid::from_u128).map(image).collect();
            write(&folder, (&pool, &pool_order(pool_uid, &folder)), Revision(revision), &owners).unwrap();
            let mut left: Vec<_> = documents(&folder).unwrap().iter().map(|(uid, _)| uid.as_u128()).collect();
            left.sort_unstable();
            left
        };
        assert_eq!(left(7, 5, &[1, 2, 3]), [1, 2, 3]);
        assert_eq!(left(7, 4, &[]), [1, 2, 3], "this host is behind");
        assert_eq!(left(7, 6, &[1, 2]), [1, 2]);
        assert_eq!(left(8, 1, &[1]), [1, 2], "another pool has recovered one");
        assert_eq!(left(8, 2, &[]), [2]);
    }
}
