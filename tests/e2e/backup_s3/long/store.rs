//! Faults and races between the store of backups and a real S3 server, without a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Context as _, ensure};
use dunlin_model::BackupId;
use dunlin_storage::backups::{BackupError, EarlierDisk, Known, Manifest, Progress, Store, in_background};
use dunlin_tests::s3::{ACCESS_KEY, BUCKET, Fault, Proxy, SECRET_KEY, Server};
use serde_json::json;
use uuid::Uuid;

struct Site {
    server: Server,
    proxy: Proxy,
}

fn uid(number: u128) -> BackupId {
    BackupId(Uuid::from_u128(number))
}

fn open(endpoint: &str, ca: &str) -> anyhow::Result<Store> {
    let s3 = json!({"endpoint": endpoint, "bucket": BUCKET, "ca": ca, "access_key": ACCESS_KEY, "secret_key": SECRET_KEY});
    let order = json!({"uid": uid(1), "cluster": uid(2), "path": "", "s3": s3, "backup_key": "7".repeat(64)});
    Ok(Store::open(&serde_json::from_value(order)?)?)
}

impl Site {
    fn start() -> anyhow::Result<Self> {
        let server = Server::start()?;
        server.put(dunlin_storage::MARKER, b"{}")?;
        Ok(Self { proxy: Proxy::start(&server, "127.0.0.1")?, server })
    }

    fn store(&self) -> anyhow::Result<Store> {
        open(&self.proxy.endpoint, "")
    }

    /// Backs up a disk with one of these bytes in each MiB, unchanged `since` an earlier backup. Returns how many bytes that added.
    fn back_up(&self, number: u128, content: &[u8], since: Option<u128>) -> anyhow::Result<u64> {
        let store = self.store()?;
        let began = store.prepare()?;
        store.take_lease(uid(number))?;
        let earlier = since.map(|since| store.find(uid(since))?.context("it is gone")).transpose()?;
        let earlier = earlier.map(|mut found| EarlierDisk {
            backup: found.backup.metadata.uid,
            disk: found.disks.remove(0),
            changes: std::iter::empty().collect(),
        });
        let part = |&(offset, length): &(u64, u32)| {
            Some(vec![content[usize::try_from(offset >> 20).ok()?]; length as usize])
        };
        let read = |parts: &[(u64, u32)]| Ok(parts.iter().map(part).collect());
        let size_bytes = (content.len() as u64) << 20;
        let (disk, sizes) =
            store.store_disk((&"vda".parse()?, size_bytes), earlier.as_ref(), read, |_, _| Ok(()))?;
        let metadata = json!({"name": "b", "uid": uid(number), "generation": 1, "revision": 1, "created": "2026-11-23T10:00:00Z"});
        let backup = json!({"metadata": metadata, "spec": {"vm_name": "web", "pool": "s3"}, "status": {"phase": "Ready"}});
        store.publish(
            &Manifest { backup: serde_json::from_value(backup)?, disks: vec![disk], firmware: None },
            began,
        )?;
        store.end_lease(uid(number));
        Ok(sizes.stored_bytes)
    }

    fn run<T: Send + 'static>(
        &self,
        work: fn(&Store, &Progress) -> Result<T, BackupError>,
    ) -> anyhow::Result<T> {
        let (store, runtime) =
            (self.store()?, tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        Ok(runtime
            .block_on(in_background(&Default::default(), &|_| (), move |progress| work(&store, progress)))?)
    }

    /// Verifies all backups, and returns the damage of each.
    fn damage(&self) -> anyhow::Result<Vec<String>> {
        let checked = self.run(|store, progress| store.check(None, true, &mut Known::default(), progress))?;
        Ok(checked.backups.into_iter().map(|backup| backup.damage).collect())
    }

    fn reclaim(&self) -> anyhow::Result<u64> {
        Ok(self.run(Store::reclaim)?.freed_bytes)
    }

    /// Stalls `slow` at a request while `meanwhile` runs.
    fn race(
        &self,
        request: (&'static str, &'static str),
        slow: impl FnOnce() -> anyhow::Result<u64> + Send,
        meanwhile: impl FnOnce() -> anyhow::Result<u64>,
    ) -> anyhow::Result<u64> {
        std::thread::scope(|scope| {
            let (thread, held) = self.proxy.hold(request, || scope.spawn(slow))?;
            meanwhile()?;
            drop(held);
            thread.join().expect("it does not panic")
        })
    }
}

#[test]
fn throttling_and_lost_responses_change_nothing() -> anyhow::Result<()> {
    let (site, count) = (Site::start()?, AtomicUsize::new(0));
    let faults =
        [Some(Fault::Throttle), None, Some(Fault::LoseResponse), None, Some(Fault::CutResponse), None];
    site.proxy.set_rule(move |_| faults[count.fetch_add(1, Relaxed) % faults.len()]);
    site.back_up(1, &[1, 2, 3, 3, 4], None)?;
    site.back_up(2, &[1, 2, 5], None)?;
    site.store()?.remove(uid(1))?;
    assert_eq!(site.run(Store::collect)?, 0, "the daily collection spares young pieces");
    site.reclaim()?;
    assert_eq!(site.damage()?, [""]);
    assert_eq!(site.server.keys("pieces/")?.len(), 3);
    let over_tls = open(&format!("https://{}", site.server.tls_address), &site.server.certificate()?)?;
    ensure!(over_tls.find(uid(2))?.is_some());
    Ok(())
}

#[test]
fn changed_and_swapped_objects_are_found_and_repaired() -> anyhow::Result<()> {
    let site = Site::start()?;
    site.back_up(1, &[1, 2, 3, 4], None)?;
    let (server, pieces) = (&site.server, site.server.keys("pieces/")?);
    let mut changed = server.get(&pieces[0])?;
    server.put(&pieces[1], &changed)?;
    changed[50] ^= 1;
    server.put(&pieces[0], &changed)?;
    server.delete(&pieces[2])?;
    assert_eq!(site.damage()?, ["disk vda: 3 of 4 MiB are missing or damaged"]);
    site.back_up(2, &[1, 2, 3, 4], Some(1))?;
    assert_eq!(site.damage()?, ["", ""]);

    let manifests = server.keys("manifests/")?;
    server.put(&manifests[0], &server.get(&manifests[1])?)?;
    assert_eq!(site.damage()?, ["its file cannot be used: its content has changed", ""]);
    ensure!(site.reclaim().is_err(), "it may need any piece");
    Ok(())
}

/// In each round, a backup has the same data as the garbage that is being collected.
#[test]
fn collection_never_takes_what_a_backup_needs() -> anyhow::Result<()> {
    let site = Site::start()?;
    let (back_up, reclaim) = (|| site.back_up(1, &[1], None), || site.reclaim());
    let delete = || anyhow::Ok(site.store()?.remove(uid(1)).map(|()| 0)?);
    let round = |race: &dyn Fn() -> anyhow::Result<u64>| {
        back_up()?;
        delete()?;
        race()?;
        reclaim()?;
        assert_eq!(site.damage()?, [""]);
        delete()?;
        reclaim()?;
        assert_eq!(site.server.keys("/")?, [""; 0]);
        anyhow::Ok(())
    };
    for request in [("PUT", "/lease/"), ("GET", "prefix=pieces"), ("PUT", "/manifests/")] {
        round(&|| site.race(request, back_up, reclaim))?;
    }
    for request in [("PUT", "/doomed/"), ("DELETE", "/pieces/"), ("DELETE", "/doomed/")] {
        round(&|| site.race(request, reclaim, back_up))?;
        round(&|| site.race(request, reclaim, || reclaim().and_then(|_| back_up())))?;
    }
    let refused = site.race(("PUT", "/pieces/"), back_up, delete).expect_err("its lease is gone");
    ensure!(matches!(refused.downcast_ref(), Some(BackupError::LeaseLost)), "{refused}");
    Ok(())
}

/// The pool has more pages than a backup lists.
#[test]
fn a_large_pool_is_paged_and_unchanged_pieces_cost_no_request() -> anyhow::Result<()> {
    let (site, content) = (Site::start()?, Vec::from_iter(1..=100));
    site.back_up(1, &content, None)?;
    let last = site.server.keys("pieces/")?.pop().context("no pieces")?;
    let filler = open(&format!("http://{}", site.server.address), "")?;
    let fill = |thread: u8| {
        let store = |number| anyhow::Ok(filler.store_document("filler".parse()?, &[thread, number])?.1);
        (0..250).map(store).sum::<anyhow::Result<u64>>()
    };
    let filler_bytes = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..22).map(|thread| scope.spawn(move || fill(thread))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("it does not panic"))
            .sum::<anyhow::Result<u64>>()
    })?;
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    site.proxy.set_rule(move |line| {
        counted.fetch_add(line.contains("pieces").into(), Relaxed);
        None
    });
    assert_eq!((site.back_up(2, &content, Some(1))?, requests.load(Relaxed)), (0, 4));
    assert_eq!(site.back_up(3, &content, None)?, 0, "a full read finds every piece");

    site.server.delete(&last)?;
    ensure!(site.damage()?.iter().all(|damage| damage.contains("1 of 100 MiB")));
    site.back_up(4, &content, Some(3))?;
    assert_eq!(site.reclaim()?, filler_bytes);
    assert_eq!(site.damage()?, [""; 4]);
    Ok(())
}
