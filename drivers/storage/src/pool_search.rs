//! Searches a storage pool for what can be recovered: VMs and volumes, with their disks that are there; and images and templates:
//! [`catalog`].
//!
//! Files beside the disks say what those are ([`pool_record`]). If a disk was being moved when its cluster was lost, two pools have a file
//! of it, and the newest record says which one counts. A linked disk stays linked, but is reported as a full one, because the new cluster
//! does not have its image. The search changes nothing, and does not know which of its finds a cluster has already.

mod catalog;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::PoolOrder;
use dunlin_model::local_pool::is_local;
use dunlin_model::recovery::{FoundDisk, FoundVm, PoolFind, PoolFinds, UnknownFind, VmRecord, VolumeRecord};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource, KeptPoolDisk};
use dunlin_model::volume::VolumeSpec;
use dunlin_model::{Name, VolumeId};
use thiserror::Error;
use uuid::Uuid;

use crate::backups::{BackupError, Progress};
use crate::disks::disk_lock;
use crate::pool_kinds::block_pool::BlockPool;
use crate::pools::metadata::Folder;
use crate::pools::pool_record::firmware::FIRMWARE_FILE;
use crate::pools::pool_record::{Owner, PoolRecord, VM_FILE, VOLUME_FILE};
use crate::pools::{VOLUME, VOLUMES, bases, both_files, pool_record};
use crate::volumes::bytes_of;
use catalog::Catalog;

/// Finds in one report. The cluster stores it in one write, and the next report waits for that.
const FINDS_MAX: usize = 64;
/// The same in bytes, without the last find: a report has to stay far below 4 MiB.
const FINDS_BYTES_MAX: usize = 1 << 20;
/// Longest reason why something cannot be used, in characters: it may quote any file.
const WHY_MAX: usize = 512;

/// Why it is not known what a folder contains.
#[derive(Debug, Error)]
enum SearchError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The cluster was lost while this disk was made independent of its image.
    #[error(
        "the cluster was lost while one of the disks was made independent of its image: move {new} elsewhere, because it may lack data, and search again",
        new = .0.display()
    )]
    Unfinished(PathBuf),
}

/// A storage pool of this host.
#[derive(Debug)]
pub struct Place {
    pool: Name,
    /// This host, if the pool is its own storage.
    host: Option<Name>,
    directory: PathBuf,
    /// The folder in it that contains those of VMs and volumes.
    volumes: PathBuf,
    /// The pool has this in place of a directory.
    block: Option<Box<dyn BlockPlace>>,
}

/// What a search needs of a pool without a directory. All calls may block.
pub trait BlockPlace: std::fmt::Debug + Send + Sync {
    /// The VMs and volumes that have documents.
    fn owners(&self) -> io::Result<Vec<Uuid>>;

    fn folder(&self, owner: Uuid) -> Box<dyn Folder>;

    /// The path and the size in bytes of a disk, if it exists.
    fn find(&self, owner: Uuid, disk: &Disk) -> io::Result<Option<(PathBuf, u64)>>;

    /// Has the pool, by this name, the data of the image with this hash?
    fn has_image(&self, pool: &Name, sha256: &str) -> io::Result<bool>;
}

/// One search.
#[derive(Debug)]
pub struct Search {
    /// The pool that is searched.
    pub own: Place,
    /// Other pools that may have disks of its VMs.
    pub others: Vec<Place>,
}

impl Place {
    /// The pool with this directory, on the host of that name.
    pub fn new(pool: Name, directory: &Path, host: &Name) -> Self {
        let host = is_local(&pool).then(|| host.clone());
        Self { pool, host, directory: directory.to_owned(), volumes: directory.join(VOLUMES), block: None }
    }

    /// A pool without a directory.
    pub fn in_block_storage(pool: Name, block: Box<dyn BlockPlace>) -> Self {
        let volumes = pool.as_str().into();
        Self { pool, host: None, directory: PathBuf::new(), volumes, block: Some(block) }
    }

    fn owners(&self) -> io::Result<Vec<Uuid>> {
        self.block.as_ref().map_or_else(|| pool_record::folders(&self.volumes), |block| block.owners())
    }

    fn folder(&self, owner: Uuid) -> Box<dyn Folder> {
        match &self.block {
            Some(block) => block.folder(owner),
            None => Box::new(self.volumes.join(owner.to_string())),
        }
    }

    /// The size of a disk, whose file is read in the format `content`. See [`size_mib`].
    fn size_mib(
        &self,
        owner: Uuid,
        name: &str,
        (format, was_linked): (DiskFormat, bool),
        content: DiskFormat,
    ) -> Result<Option<u64>, SearchError> {
        let Some(block) = &self.block else {
            return Ok(size_mib(&self.file(owner, name, (format, was_linked))?, content)?);
        };
        let disk = Disk::new(name.parse().map_err(io::Error::other)?, DiskSource::EmptyMib(1));
        let find = |linked| {
            block.find(owner, &Disk { pool: Some(self.pool.clone()), format, linked, ..disk.clone() })
        };
        match (find(false)?, find(true)?) {
            (Some((full, _)), Some(_)) if was_linked => Err(SearchError::Unfinished(full)),
            (full, linked) => Ok(full.or(linked).map(|(_, bytes)| bytes >> 20)),
        }
    }

    /// The folder with its images and their descriptions.
    fn images(&self) -> PathBuf {
        bases::folder(&self.directory)
    }

    /// The file of a disk: full, or linked. The last record of the disk says which it was.
    fn file(
        &self,
        owner: Uuid,
        disk: &str,
        (format, was_linked): (DiskFormat, bool),
    ) -> Result<PathBuf, SearchError> {
        let file = self.volumes.join(format!("{owner}/{disk}.{}", format.as_str()));
        let [full, linked] = both_files(&file);
        match (full.try_exists()?, linked.try_exists()?) {
            (true, true) if was_linked => Err(SearchError::Unfinished(full)),
            (false, true) => Ok(linked),
            _ => Ok(full),
        }
    }
}

impl Search {
    /// Searches the next folders after `after`, in the order of their UIDs.
    pub fn next(&self, after: Option<Uuid>, progress: &Progress) -> Result<PoolFinds, BackupError> {
        let at = |source| BackupError::Io { path: self.own.volumes.clone(), source };
        let catalog = Catalog::read(&self.own, &self.others).map_err(at)?;
        let mut all = self.own.owners().map_err(at)?;
        all.extend(catalog.uids());
        all.sort_unstable();
        all.dedup();
        let first = all.partition_point(|uid| after.is_some_and(|after| *uid <= after));
        let (mut finds, mut up_to, mut bytes) = (Vec::new(), after, 0);
        for (number, uid) in all.iter().enumerate().skip(first) {
            if finds.len() == FINDS_MAX || bytes > FINDS_BYTES_MAX {
                return Ok(PoolFinds { after, up_to, finds, is_last: false });
            }
            progress.go_on(number as u64, all.len() as u64)?;
            if let Some(find) = self.look(*uid, &catalog).map_err(at)? {
                bytes += serde_json::to_vec(&find).map_or(0, |find| find.len());
                finds.push(find);
            }
            up_to = Some(*uid);
        }
        Ok(PoolFinds { after, up_to, finds, is_last: true })
    }

    /// What is in a folder. None: nothing that belongs to this pool.
    fn look(&self, uid: Uuid, catalog: &Catalog<'_>) -> io::Result<Option<PoolFind>> {
        if catalog.has(uid) {
            return catalog.find(uid);
        }
        match self.find(uid) {
            Err(SearchError::Io(e)) => Err(e),
            Err(error) => Ok(Some(PoolFind::Unknown(unknown(uid, &error.to_string())))),
            Ok(find) => Ok(find),
        }
    }

    fn find(&self, uid: Uuid) -> Result<Option<PoolFind>, SearchError> {
        let folder = self.own.volumes.join(uid.to_string());
        let why = match pool_record::load_from(&*self.own.folder(uid), VM_FILE)? {
            Some(Ok(_)) => match self.vm(uid)? {
                // There a record is also written before the first disk is made, or just after the VM was purged.
                Some(found)
                    if self.own.block.is_some() && found.disks.is_empty() && found.volumes.is_empty() =>
                {
                    return Ok(None);
                }
                Some(found) => return Ok(Some(PoolFind::Vm(found))),
                None => format!("{VM_FILE} belongs to another VM"),
            },
            Some(Err(why)) => format!("{VM_FILE} cannot be used: {why}"),
            None => {
                if let Some(volume) = self.volume(VolumeId(uid))? {
                    return Ok((volume.spec.pool == self.own.pool).then_some(PoolFind::Volume(volume)));
                }
                // A VM that has its disks elsewhere by now may have left one here.
                if self.own.block.is_some() || !has_disks(&folder)? || self.newest(uid, VM_FILE)?.is_some() {
                    return Ok(None);
                }
                format!("it has disks, and neither {VM_FILE} nor {VOLUME_FILE} says what they are")
            }
        };
        Ok(Some(PoolFind::Unknown(unknown(uid, &why))))
    }

    fn places(&self) -> impl Iterator<Item = &Place> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// The newest record of a VM or volume, and the pool that has it.
    fn newest(&self, uid: Uuid, file: &str) -> io::Result<Option<(&Place, PoolRecord)>> {
        let mut newest = None::<(&Place, PoolRecord)>;
        for place in self.places() {
            let Some(Ok(record)) = pool_record::load_from(&*place.folder(uid), file)? else { continue };
            let is_newer = newest.as_ref().is_none_or(|(_, known)| record.revision > known.revision);
            if record.owner.uid() == uid && is_newer {
                newest = Some((place, record));
            }
        }
        Ok(newest)
    }

    fn vm(&self, uid: Uuid) -> Result<Option<FoundVm>, SearchError> {
        let Some((place, record)) = self.newest(uid, VM_FILE)? else { return Ok(None) };
        let Owner::Vm(mut vm) = record.owner else { return Ok(None) };
        let (mut disks, mut volumes) = (BTreeMap::new(), Vec::new());
        for disk in &vm.spec.disks {
            match disk.volume().map(|name| vm.volumes.get(name)) {
                Some(Some(volume)) => volumes.extend(self.volume(*volume)?),
                Some(None) => {}
                None => {
                    let found = self.disk(&vm, disk, (place, &record.pool))?;
                    disks.extend(found.map(|found| (disk.name.clone(), found)));
                }
            }
        }
        vm.spec.disks.iter_mut().for_each(|disk| disk.linked = false);
        for (name, kept) in std::mem::take(&mut vm.kept_in_pools) {
            let KeptPoolDisk { size_mib, pool, format, linked } = kept;
            let disk = Disk::new(name.clone(), DiskSource::EmptyMib(size_mib));
            let disk = Disk { pool: Some(pool), format, linked, ..disk };
            if let Some(FoundDisk { pool, size_mib }) = self.disk(&vm, &disk, (place, &record.pool))? {
                vm.kept_in_pools.insert(name, KeptPoolDisk { size_mib, pool, format, linked: false });
            }
        }
        let firmware = place.folder(uid).names()?.iter().any(|name| name == FIRMWARE_FILE);
        Ok(Some(FoundVm { vm, disks, volumes, firmware }))
    }

    /// Finds a disk of a VM that is no volume. The VM's record is in `place`, a pool that was called `pool` then.
    fn disk(
        &self,
        vm: &VmRecord,
        disk: &Disk,
        (place, pool): (&Place, &Name),
    ) -> Result<Option<FoundDisk>, SearchError> {
        // Disks without a pool were on a host.
        let Some(asked) = &disk.pool else { return Ok(None) };
        // The disks of a simulated guest are empty, and have not even a header.
        let format = if vm.spec.driver == DriverName::Test { DiskFormat::Raw } else { disk.format };
        let mut found = Vec::new();
        for one in self.places().filter(|one| (one.pool == place.pool) == (asked == pool)) {
            if let Some(size_mib) =
                one.size_mib(vm.uid.0, disk.name.as_str(), (disk.format, disk.linked), format)?
            {
                found.push(FoundDisk { pool: one.pool.clone(), size_mib: size_mib.max(1) });
            }
        }
        if found.len() > 1 {
            found.retain(|one| one.pool == *asked);
        }
        Ok(found.pop())
    }

    fn volume(&self, uid: VolumeId) -> Result<Option<VolumeRecord>, SearchError> {
        let Some((place, record)) = self.newest(uid.0, VOLUME_FILE)? else { return Ok(None) };
        let Owner::Volume(volume) = record.owner else { return Ok(None) };
        let format = volume.spec.format;
        let Some(size_mib) = place.size_mib(uid.0, VOLUME, (format, volume.spec.linked), format)? else {
            return Ok(None);
        };
        let size_mib = if size_mib == 0 { volume.spec.size_mib } else { size_mib };
        let (pool, host) = (place.pool.clone(), place.host.clone());
        // The upload is complete, because the file is there.
        let (upload, linked) = (None, false);
        let spec = VolumeSpec { pool, host, size_mib, upload, linked, ..VolumeSpec::clone(&volume.spec) };
        Ok(Some(VolumeRecord { spec: spec.into(), ..volume }))
    }
}

fn unknown(uid: Uuid, why: &str) -> UnknownFind {
    UnknownFind { uid, why: why.chars().take(WHY_MAX).collect() }
}

/// The VMs and volumes that have disks in a pool. It blocks.
pub fn owners_of_disks(order: &PoolOrder) -> io::Result<BTreeSet<Uuid>> {
    if let Some(pool) = BlockPool::of(order) {
        return pool.owners_of_disks();
    }
    let volumes = Path::new(&order.path).join(VOLUMES);
    // A folder may be removed meanwhile.
    let has_any = |uid: &Uuid| has_disks(&volumes.join(uid.to_string())).unwrap_or(false);
    Ok(pool_record::folders(&volumes)?.into_iter().filter(has_any).collect())
}

/// Those of the owners whose disks a guest may have open. It blocks.
pub fn in_use(order: &PoolOrder, owners: &BTreeSet<Uuid>) -> BTreeSet<Uuid> {
    let is_in_use = |owner: Uuid| {
        if let Some(pool) = BlockPool::of(order) {
            return pool.is_in_use(owner);
        }
        let folder = Path::new(&order.path).join(VOLUMES).join(owner.to_string());
        Ok(disk_lock::find_open(&folder)?.is_some())
    };
    owners.iter().copied().filter(|owner| is_in_use(*owner).unwrap_or(true)).collect()
}

fn has_disks(folder: &Path) -> io::Result<bool> {
    let formats = [DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk];
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| formats.iter().any(|format| ending == format.as_str())) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The size of a disk as a guest sees it, in whole MiB: it need not grow for the rest. 0: its file does not say. None: there is no file.
fn size_mib(file: &Path, format: DiskFormat) -> io::Result<Option<u64>> {
    match bytes_of(file, format) {
        Ok(bytes) => Ok(Some(bytes >> 20)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        // What is wrong with the file is reported when the VM starts.
        Err(e) if e.kind() == io::ErrorKind::InvalidData => Ok(Some(0)),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::{ClusterId, Revision};
    use serde_json::{Value, json};
    use tempfile::TempDir;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::backups::in_background;

    const VM: Uuid = Uuid::from_u128(1);
    const VOLUME_UID: Uuid = Uuid::from_u128(2);

    /// Two pools that were called `share` and `fast`, and are `a` and `b` now.
    struct Site(TempDir);

    impl Site {
        fn new() -> Self {
            Self(TempDir::new().unwrap())
        }

        fn folder(&self, pool: &str, uid: Uuid) -> PathBuf {
            let folder = self.0.path().join(pool).join(VOLUMES).join(uid.to_string());
            std::fs::create_dir_all(&folder).unwrap();
            folder
        }

        /// Writes the record of a VM or volume into one of the pools.
        fn tell(&self, pool: &str, revision: u64, owner: Value) {
            let owner: Owner = serde_json::from_value(owner).unwrap();
            let then = if pool == "a" { "share" } else { "fast" }.parse().unwrap();
            let (cluster, revision) = (ClusterId(Uuid::nil()), Revision(revision));
            let record = PoolRecord { cluster, revision, pool: then, owner };
            pool_record::save(&self.folder(pool, record.owner.uid()), &record).unwrap();
        }

        fn disk(&self, pool: &str, uid: Uuid, file: &str, mib: u64) {
            let file = std::fs::File::create(self.folder(pool, uid).join(file)).unwrap();
            file.set_len(mib << 20).unwrap();
        }

        /// Everything that is found in a pool.
        async fn find(&self, own: &str, other: &str) -> Vec<PoolFind> {
            let host = "node1".parse().unwrap();
            let place = |pool: &str| Place::new(pool.parse().unwrap(), &self.0.path().join(pool), &host);
            let search = Search { own: place(own), others: vec![place(other)] };
            let work = move |progress: &Progress| search.next(None, progress);
            let found = in_background(&CancellationToken::new(), &|_| (), work).await.unwrap();
            assert!(found.is_last);
            found.finds
        }
    }

    /// A VM with a raw disk in each pool and a volume.
    fn vm(first: &str, second: &str) -> Value {
        let disk = |name: &str, pool: &str| json!({"name": name, "format": "raw", "source": {"empty_mib": 8}, "pool": pool});
        let volume = json!({"name": "vdc", "source": {"volume": "data"}, "pool": "fast"});
        let disks = json!([disk("vda", first), disk("vdb", second), volume]);
        json!({"vm": {"uid": VM, "name": "web", "spec": {"mem_mib": 64, "disks": disks}, "volumes": {"data": VOLUME_UID}}})
    }

    fn places(found: &FoundVm) -> Vec<String> {
        let disks = found.disks.iter().map(|(name, disk)| format!("{name} {} {}", disk.pool, disk.size_mib));
        let volumes = found.volumes.iter();
        let volumes = volumes.map(|one| format!("{} {} {}", one.name, one.spec.pool, one.spec.size_mib));
        disks.chain(volumes).collect()
    }

    /// A VM is found in each pool that has one of its disks, and with all of them, whatever the pools are called now. A disk that was only
    /// partly copied to another pool does not count.
    #[tokio::test]
    async fn the_disks_of_a_vm_are_found() {
        let site = Site::new();
        site.tell("a", 5, vm("share", "fast"));
        site.tell("b", 5, vm("share", "fast"));
        let spec = json!({"pool": "fast", "size_mib": 8, "format": "raw"});
        site.tell("b", 5, json!({"volume": {"uid": VOLUME_UID, "name": "data", "spec": spec}}));
        site.disk("a", VM, "vda.raw", 9);
        site.disk("b", VM, "vda.raw", 7);
        site.disk("b", VM, "vdb.raw", 8);
        site.disk("b", VOLUME_UID, "volume.raw", 10);
        site.disk("a", VOLUME_UID, "volume.raw", 3);
        for (own, other) in [("a", "b"), ("b", "a")] {
            let finds = site.find(own, other).await;
            let PoolFind::Vm(found) = &finds[0] else { panic!("{finds:?}") };
            assert_eq!(places(found), ["vda a 9", "vdb b 8", "data b 10"]);
            assert_eq!(finds.len(), if own == "b" { 2 } else { 1 }, "a volume is in one pool: {finds:?}");
        }
        // The disk has moved since, and the record in the first pool is out of date.
        site.tell("b", 6, vm("fast", "fast"));
        site.disk("a", VM, FIRMWARE_FILE, 1);
        let finds = site.find("a", "b").await;
        let PoolFind::Vm(found) = &finds[0] else { panic!("{finds:?}") };
        assert_eq!(places(found), ["vda b 7", "vdb b 8", "data b 10"]);
        assert!(!found.firmware);
        site.disk("b", VM, FIRMWARE_FILE, 1);
        let finds = site.find("a", "b").await;
        assert!(matches!(&finds[0], PoolFind::Vm(found) if found.firmware), "{finds:?}");
    }

    /// A kept disk is reported with the pool and the size that it has now. One whose file is gone is left out.
    #[tokio::test]
    async fn kept_disks_are_found() {
        let site = Site::new();
        let mut record = vm("share", "share");
        let kept = json!({"size_mib": 8, "pool": "fast", "format": "raw"});
        record["vm"]["kept_in_pools"] = json!({"old": kept, "gone": kept});
        site.tell("a", 5, record);
        site.disk("b", VM, "old.raw", 9);
        let finds = site.find("a", "b").await;
        let PoolFind::Vm(found) = &finds[0] else { panic!("{finds:?}") };
        assert_eq!(
            json!(found.vm.kept_in_pools),
            json!({"old": {"size_mib": 9, "pool": "b", "format": "raw"}})
        );
    }

    /// If nobody can say what the disks in a folder are, that folder is reported, and everything else is found all the same.
    #[tokio::test]
    async fn what_cannot_be_read_is_named() {
        let site = Site::new();
        site.folder("b", Uuid::nil());
        site.disk("a", VM, "vda.raw", 1);
        let other = Uuid::from_u128(3);
        std::fs::write(site.folder("a", other).join(VM_FILE), r#"{"version": 9, "release": "0.9.0"}"#)
            .unwrap();
        site.folder("a", Uuid::from_u128(4));
        let finds = site.find("a", "b").await;
        let unknown = finds.iter().map(|find| match find {
            PoolFind::Unknown(unknown) => (unknown.uid, unknown.why.as_str()),
            _ => panic!("{find:?}"),
        });
        let unknown: Vec<_> = unknown.collect();
        assert_eq!(unknown.len(), 2, "{unknown:?}");
        assert!(unknown[0].0 == VM && unknown[0].1.contains("neither vm.json nor"), "{unknown:?}");
        assert!(unknown[1].0 == other && unknown[1].1.contains("release 0.9.0 wrote it"), "{unknown:?}");
    }

    /// Linked disks are found by their other names, and are reported as full ones. If it is in doubt which file is newer, the folder is
    /// reported, with what to do.
    #[tokio::test]
    async fn linked_disks_come_back() {
        let site = Site::new();
        let disk = json!({"name": "vda", "source": {"image": "debian"}, "pool": "share", "linked": true});
        let volume = json!({"name": "vdb", "source": {"volume": "data"}, "pool": "share", "linked": true});
        let spec = json!({"mem_mib": 64, "driver": "test", "disks": [disk, volume]});
        let vm = json!({"uid": VM, "name": "web", "spec": spec, "volumes": {"data": VOLUME_UID}});
        site.tell("a", 5, json!({"vm": vm}));
        let upload = json!({"sha256": "0".repeat(64), "size_bytes": 512, "format": "raw", "source": ""});
        let spec = json!({"pool": "share", "size_mib": 8, "format": "raw", "upload": upload});
        site.tell("a", 5, json!({"volume": {"uid": VOLUME_UID, "name": "data", "spec": spec}}));
        site.disk("a", VM, "vda+linked.qcow2", 9);
        site.disk("a", VOLUME_UID, "volume.raw", 8);
        let finds = site.find("a", "b").await;
        let PoolFind::Vm(found) = &finds[0] else { panic!("{finds:?}") };
        assert_eq!(places(found), ["vda a 9", "data a 8"]);
        assert!(
            found.vm.spec.disks.iter().all(|disk| !disk.linked) && found.volumes[0].spec.upload.is_none()
        );

        site.disk("a", VM, "vda.qcow2", 9);
        let finds = site.find("a", "b").await;
        let PoolFind::Unknown(found) = &finds[0] else { panic!("{finds:?}") };
        assert!(found.why.contains("vda.qcow2 elsewhere"), "{found:?}");
    }
}
