//! Where the log is stored: in sled, as release 0.2 left it, or in files of its own, and the move from one to the other.

use std::collections::BTreeMap;
use std::fs;

use dunlin_model::ControllerId;
use tempfile::TempDir;

use super::demo_tests::{Demo, Put, free_address, until};
use super::disk::Disk;
use super::engine::{LogEngine, MetaKey};
use super::sled_engine::SledEngine;
use super::wal::Wal;
use super::{Config, Member, OpenError, Replica, StoreError};

/// sled never syncs the separate files into which it writes pages above 128 KiB. No page gets that large, whatever the size of the records.
#[test]
fn every_page_of_sled_is_synced() {
    for bytes in [1 << 10, 6 << 10, 16 << 10, 60 << 10, 1 << 20] {
        let dir = TempDir::new().unwrap();
        let engine = SledEngine::open(dir.path()).unwrap();
        for number in 0..40 {
            engine.append(&[(number, vec![7; bytes])]).unwrap();
            engine.sync().unwrap();
        }
        let apart = fs::read_dir(dir.path().join("blobs")).unwrap().count();
        assert_eq!(apart, 0, "records of {bytes} bytes");
    }
}

/// A log moves out of sled completely, however often that is interrupted, and nothing is lost.
#[test]
fn a_log_moves_out_of_sled() {
    let dir = TempDir::new().unwrap();
    let disk = Disk::open(dir.path()).unwrap();
    let records: Vec<_> = (5..400).map(|number| (number, vec![1; 30_000])).collect();
    disk.append(&records).unwrap();
    for (key, value) in [(MetaKey::Vote, "vote"), (MetaKey::Purged, "purged"), (MetaKey::Marks, "marks")] {
        disk.put(key, value.as_bytes()).unwrap();
    }
    disk.sync().unwrap();
    drop(disk);
    // Power was lost while it was copied.
    let half = Wal::open(&dir.path().join("wal")).unwrap();
    half.append(&records[..7]).unwrap();
    drop(half);
    for _ in 0..2 {
        let disk = Disk::open(dir.path()).unwrap();
        disk.use_newest_layout().unwrap();
        assert_eq!(disk.read(0..u64::MAX, usize::MAX).unwrap(), records);
        assert_eq!(disk.get(MetaKey::Vote).unwrap().unwrap(), b"vote");
        assert_eq!(disk.get(MetaKey::Purged).unwrap().unwrap(), b"purged");
        assert_eq!(disk.get(MetaKey::Marks).unwrap().unwrap(), b"marks");
    }
    let left = SledEngine::open(&dir.path().join("log")).unwrap();
    assert_eq!(left.bounds().unwrap(), None, "it does not lie there twice");
}

/// The log of a running controller moves while it is written to. What was acknowledged before, during and after that is
/// there after the next start.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_moves_under_load() {
    let dir = TempDir::new().unwrap();
    let config = Config::new(ControllerId(1), dir.path(), free_address());
    let replica = Replica::open(config.clone(), Demo::default()).await.unwrap();
    let member = Member { raft: config.listen.to_string(), ..Member::default() };
    replica.init(&BTreeMap::from([(config.id, member)])).await.unwrap();
    until("a leader", async || replica.leadership().borrow().is_me.then_some(())).await;
    let writer = replica.clone();
    let writes = tokio::spawn(async move {
        for number in 0..300 {
            writer.propose(&Put::new(format!("k{number}"), "v".repeat(number * 40))).await.unwrap();
        }
    });
    until("some writes", async || (replica.read().map.len() > 50).then_some(())).await;
    replica.use_newest_layout().await.unwrap();
    assert!(!writes.is_finished(), "it moved beside writes");
    writes.await.unwrap();
    replica.use_newest_layout().await.unwrap();
    let written = replica.read().machine;
    replica.shutdown().await;

    assert_eq!(SledEngine::open(&dir.path().join("log")).unwrap().bounds().unwrap(), None);
    assert!(Wal::open(&dir.path().join("wal")).unwrap().bounds().unwrap().is_some());
    let replica = Replica::open(config, Demo::default()).await.unwrap();
    until("the state of before", async || (replica.read().machine == written).then_some(())).await;
    replica.shutdown().await;
}

/// A store with a damaged byte in its log is refused and left as it is: with the byte corrected, it has everything again.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_log_is_not_cut() {
    let dir = TempDir::new().unwrap();
    let config = Config::new(ControllerId(1), dir.path(), free_address());
    let replica = Replica::open(config.clone(), Demo::default()).await.unwrap();
    let member = Member { raft: config.listen.to_string(), ..Member::default() };
    replica.init(&BTreeMap::from([(config.id, member)])).await.unwrap();
    until("a leader", async || replica.leadership().borrow().is_me.then_some(())).await;
    replica.use_newest_layout().await.unwrap();
    for number in 0..20 {
        replica.propose(&Put::new(format!("k{number}"), "v")).await.unwrap();
    }
    let written = replica.read().machine;
    replica.shutdown().await;

    let file = fs::read_dir(dir.path().join("wal")).unwrap().next().unwrap().unwrap().path();
    let whole = fs::read(&file).unwrap();
    for at in [0, whole.len() / 2] {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        fs::write(&file, &damaged).unwrap();
        let refusal = Replica::open(config.clone(), Demo::default()).await.err();
        assert!(matches!(refusal, Some(OpenError::Store(StoreError::Damaged { .. }))), "{refusal:?}");
        assert!(fs::read(&file).unwrap() == damaged, "the file was changed after damage at byte {at}");
    }
    fs::write(&file, whole).unwrap();
    let replica = Replica::open(config, Demo::default()).await.unwrap();
    until("the state of before", async || (replica.read().machine == written).then_some(())).await;
    replica.shutdown().await;
}
