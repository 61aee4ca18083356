//! Large disks, whose maps are in pages.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::disk::Sizes;
use super::piece::PIECE_BYTES;
use super::tests::{alone, disk, manifest, pool, stored};
use super::*;

/// The piece that later backups change.
const CHANGED: u32 = 300;

/// A full disk with ones in each of `count` pieces.
fn full(store: &Store, count: u32) -> StoredDisk {
    let (small, _) = stored(store, &disk(&[1, 2]));
    let mut large = StoredDisk::empty(small.name, u64::from(count) * PIECE_BYTES);
    large.pieces = (0..count).map(|number| (number, small.pieces[0].1)).collect();
    store.store_pages(&mut large).unwrap();
    large
}

fn publish(store: &Store, number: u128, disk: StoredDisk) -> Result<BackupId, BackupError> {
    let (mut manifest, uid) = (manifest(vec![disk]), BackupId(Uuid::from_u128(number)));
    manifest.backup.metadata.uid = uid;
    store.publish(&manifest, store.backend.now()?).map(|()| uid)
}

/// Stores the disk of a backup again, after piece [`CHANGED`] was filled with nines.
fn changed(store: &Store, backup: BackupId) -> (StoredDisk, Sizes) {
    let disk = store.find_outline(backup).unwrap().unwrap().disks.remove(0);
    let (start, size_bytes) = (u64::from(CHANGED) * PIECE_BYTES, disk.size_bytes);
    let changes = std::iter::once(start..start + PIECE_BYTES).collect();
    let before = store.earlier_disk(EarlierDisk { backup, disk, changes }, size_bytes).unwrap();
    let read = |parts: &[(u64, u32)]| Ok(parts.iter().map(|part| Some(vec![9; part.1 as usize])).collect());
    store.store_disk((&before.disk.name, size_bytes), Some(&before), read, |_, _| Ok(())).unwrap()
}

/// The first byte of a piece.
fn byte_of(store: &Store, mut disk: StoredDisk, number: u32) -> Result<u8, BackupError> {
    store.load_map(&mut disk)?;
    Ok(store.get_piece(&disk, &disk.pieces[number as usize])?[0])
}

/// Removes what no backup needs, however new it is.
fn sweep(store: &Store) {
    let later = store.backend.now().unwrap() + 3 * MAKING_MAX;
    for _ in 0..2 {
        store.sweep(later, &alone()).unwrap();
    }
}

#[test]
fn a_change_costs_the_same_on_a_disk_of_any_size() {
    let costs = [1 << 10, 16 << 10].map(|count| {
        let (_dir, store) = pool();
        let store = store.with_pages(true);
        let (disk, sizes) = changed(&store, publish(&store, 1, full(&store, count)).unwrap());
        assert_eq!(sizes.data_bytes, u64::from(count) * PIECE_BYTES);
        (sizes.read_bytes, sizes.stored_bytes, disk.unsecured.map(|pieces| pieces.len()))
    });
    assert_eq!(costs[0], costs[1]);
    assert_eq!((costs[0].0, costs[0].2), (PIECE_BYTES, Some(2)), "the piece and its page");
}

#[test]
fn inherited_pieces_outlast_the_backup_that_stored_them() {
    let (_dir, store) = pool();
    let store = store.with_pages(true);
    let first = publish(&store, 1, full(&store, 1 << 10)).unwrap();
    let second = publish(&store, 2, changed(&store, first).0).unwrap();
    store.remove(first).unwrap();
    sweep(&store);
    let disk = store.find_outline(second).unwrap().unwrap().disks.remove(0);
    let bytes = [0, CHANGED - 1, CHANGED, 1_023].map(|number| byte_of(&store, disk.clone(), number).unwrap());
    assert_eq!(bytes, [1, 1, 9, 1]);
}

#[test]
fn a_backup_fails_if_the_one_that_it_inherits_from_is_deleted_meanwhile() {
    let (_dir, store) = pool();
    let store = store.with_pages(true);
    let first = publish(&store, 1, full(&store, 1 << 10)).unwrap();
    let (disk, _) = changed(&store, first);
    store.remove(first).unwrap();
    assert!(matches!(publish(&store, 2, disk), Err(BackupError::Missing(_))));
    assert!(store.backend.backups().unwrap().is_empty());
}

#[test]
fn a_hold_keeps_the_pages_and_pieces_of_a_deleted_backup() {
    let (_dir, store) = pool();
    let (store, hold) = (store.with_pages(true), Uuid::from_u128(50));
    let backup = publish(&store, 1, full(&store, 1 << 10)).unwrap();
    store.take_hold(hold, backup).unwrap();
    store.remove(backup).unwrap();
    sweep(&store);
    let disk = store.held(hold, backup).unwrap().unwrap().disks.remove(0);
    assert_eq!(byte_of(&store, disk.clone(), CHANGED).unwrap(), 1);

    store.release(&BTreeSet::from([hold]), false).unwrap();
    sweep(&store);
    assert!(byte_of(&store, disk, CHANGED).is_err());
    assert!(store.take_hold(hold, backup).is_err(), "the backup is gone");
}

#[test]
fn a_cluster_with_older_hosts_reads_pages_and_writes_none() {
    let (_dir, store) = pool();
    let paged = store.clone().with_pages(true);
    let (disk, _) = changed(&store, publish(&paged, 1, full(&paged, 1 << 10)).unwrap());
    assert_eq!((disk.pages.len(), disk.pieces.len()), (0, 1 << 10));
}
