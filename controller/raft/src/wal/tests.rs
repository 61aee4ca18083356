//! What a loss of power may leave of the files, and which damage is refused.

use std::fs::{self, OpenOptions};
use std::path::Path;

use proptest::prelude::*;
use tempfile::TempDir;

use super::super::StoreError;
use super::super::engine::{LogEngine, MetaKey, Numbered};
use super::frame::{self, Frame, Kind};
use super::{CUT_OFF, FILE_BYTES, Wal, path_of, sequences};

fn record(number: u64, bytes: usize) -> Numbered {
    (number, vec![u8::try_from(number % 251).unwrap(); bytes])
}

fn records(wal: &Wal) -> Vec<Numbered> {
    wal.read(0..u64::MAX, usize::MAX).unwrap()
}

fn files(dir: &Path) -> Vec<u64> {
    sequences(dir).unwrap().into()
}

/// A file may end anywhere after what was synced, in zeros, or in old data of the disk. The log then has everything up to
/// the first incomplete frame.
#[test]
fn a_torn_end_costs_nothing_that_was_synced() {
    let dir = TempDir::new().unwrap();
    let file = path_of(dir.path(), 1);
    let wal = Wal::open(dir.path()).unwrap();
    wal.append(&[record(1, 40), record(2, 0)]).unwrap();
    wal.put(MetaKey::Marks, b"two").unwrap();
    wal.sync().unwrap();
    let synced = usize::try_from(fs::metadata(&file).unwrap().len()).unwrap();
    wal.append(&[record(3, 30)]).unwrap();
    wal.put(MetaKey::Marks, b"three").unwrap();
    drop(wal);
    let whole = fs::read(&file).unwrap();
    for end in synced..=whole.len() {
        for behind in [vec![], vec![0; 50], vec![0xa5; 50]] {
            fs::write(&file, [&whole[..end], &behind].concat()).unwrap();
            let wal = Wal::open(dir.path()).unwrap();
            let has_third = end >= whole.len() - frame::HEAD_BYTES - b"three".len();
            let expected: Vec<_> =
                [record(1, 40), record(2, 0)].into_iter().chain(has_third.then(|| record(3, 30))).collect();
            assert_eq!(records(&wal), expected, "cut at {end}");
            let marks: &[u8] = if end == whole.len() { b"three" } else { b"two" };
            assert_eq!(wal.get(MetaKey::Marks).unwrap().unwrap(), marks);
            // New records follow what is left, and are there after the next start.
            wal.truncate_from(3).unwrap();
            wal.append(&[record(3, 9)]).unwrap();
            drop(wal);
            assert_eq!(records(&Wal::open(dir.path()).unwrap()).last(), Some(&record(3, 9)));
        }
    }
}

/// New files are begun as they fill, and deleted as their records are purged. The named values stay.
#[test]
fn files_come_and_go() {
    let dir = TempDir::new().unwrap();
    let wal = Wal::open(dir.path()).unwrap();
    wal.put(MetaKey::Purged, b"none").unwrap();
    let per_file = usize::try_from(FILE_BYTES >> 20).unwrap();
    for number in 0..u64::try_from(per_file * 3 - 1).unwrap() {
        wal.append(&[record(number, 1 << 20)]).unwrap();
    }
    wal.sync().unwrap();
    assert_eq!(files(dir.path()), [1, 2, 3]);
    assert!(!wal.purge_to(20, u64::MAX).unwrap());
    assert_eq!(files(dir.path()), [1, 2, 3], "nobody has said yet that this is durable");
    wal.sync().unwrap();
    assert_eq!(files(dir.path()), [2, 3]);
    drop(wal);
    let wal = Wal::open(dir.path()).unwrap();
    assert_eq!(wal.bounds().unwrap(), Some((21, 46)));
    assert_eq!(wal.read(30..31, 1).unwrap(), [record(30, 1 << 20)]);
    wal.purge_to(46, u64::MAX).unwrap();
    wal.sync().unwrap();
    assert_eq!((files(dir.path()), wal.bounds().unwrap()), (vec![3], None));
    drop(wal);
    assert_eq!(Wal::open(dir.path()).unwrap().get(MetaKey::Purged).unwrap().unwrap(), b"none");

    // Power was lost while the next file was begun.
    fs::write(path_of(dir.path(), 4), b"").unwrap();
    Wal::open(dir.path()).unwrap().sync().unwrap();
    assert_eq!(files(dir.path()), [4]);
    assert_eq!(Wal::open(dir.path()).unwrap().get(MetaKey::Purged).unwrap().unwrap(), b"none");
}

/// Wherever a byte is damaged, opening leaves the file as it is, and what the first sync cuts off is kept.
#[test]
fn no_byte_behind_damage_is_lost() {
    let dir = TempDir::new().unwrap();
    let file = path_of(dir.path(), 1);
    Wal::open(dir.path()).unwrap().append(&[record(1, 9), record(2, 9), record(3, 9)]).unwrap();
    let whole = fs::read(&file).unwrap();
    for at in frame::HEAD_BYTES..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        fs::write(&file, &damaged).unwrap();
        let wal = Wal::open(dir.path()).unwrap();
        assert_eq!(fs::read(&file).unwrap(), damaged, "byte {at}");
        wal.sync().unwrap();
        let (left, kept) = (fs::read(&file).unwrap(), fs::read(dir.path().join(CUT_OFF)).unwrap());
        assert!(left.len() <= at, "byte {at}");
        assert_eq!([left, kept].concat(), damaged, "byte {at}");
    }
}

/// Only the end of the last file can be incomplete. Anything else is damage, and the error names it.
#[test]
fn damage_is_refused() {
    let dir = TempDir::new().unwrap();
    let wal = Wal::open(dir.path()).unwrap();
    for number in 0..40 {
        wal.append(&[record(number, 1 << 20)]).unwrap();
    }
    drop(wal);
    let refusal = || match Wal::open(dir.path()).err() {
        Some(StoreError::Damaged { what, .. }) => what,
        other => panic!("{other:?}"),
    };
    let first = path_of(dir.path(), 1);
    let length = fs::metadata(&first).unwrap().len();
    OpenOptions::new().write(true).open(&first).unwrap().set_len(length - 1).unwrap();
    assert!(refusal().contains("00000001 is unreadable from byte"), "{}", refusal());
    fs::remove_file(path_of(dir.path(), 2)).unwrap();
    fs::remove_file(first).unwrap();
    fs::write(path_of(dir.path(), 1), fs::read(path_of(dir.path(), 3)).unwrap()).unwrap();
    assert!(refusal().contains("is missing"), "{}", refusal());
}

proptest! {
    /// An encoded frame can be decoded, but not with a missing byte or a changed bit.
    #[test]
    fn a_frame_is_whole_or_none(
        number: u64,
        payload in proptest::collection::vec(any::<u8>(), 0..200),
        flip in any::<proptest::sample::Index>(),
    ) {
        let mut bytes = Vec::new();
        frame::encode(Kind::Record, number, &payload, &mut bytes).unwrap();
        let expected = Frame { kind: Kind::Record, number, payload: &payload };
        prop_assert_eq!(frame::decode(&bytes), Some(expected));
        prop_assert_eq!(frame::decode(&bytes[..bytes.len() - 1]), None);
        let at = flip.index(bytes.len() * 8);
        bytes[at / 8] ^= 1 << (at % 8);
        prop_assert_eq!(frame::decode(&bytes), None);
    }
}
