//! Volumes that are RBD images. They are raw whatever their spec says, since Ceph itself is thin and has snapshots and clones.
//!
//! ```text
//!  <uid>.vda, <uid>.volume        a disk of a VM, a volume
//!  <uid>.vda+linked               a clone of an image
//!  image.<SHA-256>                an image; clones build on its snapshot `base`
//!  NAME+draft.<writer>.<random>   any of these until it is complete
//! ```

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use dunlin_drivers::hypervisor::{LaunchDisk, NetworkSource};
use dunlin_model::VmId;
use dunlin_model::ceph::CephPool;
use dunlin_model::vm::{Disk, DiskFormat};
use serde::Deserialize;
use uuid::Uuid;

use super::client::{Client, Request, unless};
use super::session;
use crate::pools::{Pools, ceph_path};
use crate::volumes::{
    ChangeTracking, ForeignImages, Holders, KeptImages, OnProgress, SnapshotMethod, Source, Volume,
    VolumeError, VolumeVerbs, convert, standalone,
};
use crate::{DirLock, durable};

pub(super) const DRAFT: &str = "+draft.";
/// The snapshot of an image from which clones are made.
const BASE: &str = "base";
/// Ceph's defaults, spelled out because a cluster may have others.
pub(super) const FEATURES: &str = "layering,exclusive-lock,object-map,fast-diff,deep-flatten";
/// For a volume with several writers, which would pass the lock back and forth.
const SHAREABLE_FEATURES: &str = "layering,deep-flatten";
/// Pause between probes of an image that is to be deleted and still has a client.
const CLIENT_INTERVAL: Duration = Duration::from_secs(2);
/// Most of these probes. Ceph forgets a client that was killed after 30 s (`osd_client_watch_timeout`).
const CLIENT_PROBES_MAX: u32 = 20;

#[derive(Clone, Debug)]
pub(crate) struct Rbd(pub(crate) CephPool);

#[derive(Deserialize)]
struct ImageClient {
    address: String,
    has_lock: bool,
}

pub(super) fn image_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[async_trait]
impl VolumeVerbs for Rbd {
    fn open(&self, pools: &Pools, vm: VmId, disk: &Disk) -> Result<Volume, String> {
        let pool = disk.pool.as_ref().ok_or("the disk is not in this pool")?;
        pools.ready(pool)?;
        let (owner, name) = pools.name_of(vm, disk)?;
        Ok(self.at(disk, &ceph_path(pool).join(format!("{owner}.{name}"))))
    }

    fn at(&self, disk: &Disk, path: &Path) -> Volume {
        let network =
            NetworkSource { disk: self.0.disk(image_of(path)), auth: Some(self.0.guest_auth.clone()) };
        let disk = Disk { format: DiskFormat::Raw, ..disk.clone() };
        Volume { network: Some(network), ..Volume::file(&disk, path.to_owned()) }
    }

    fn native_name(&self, path: &Path) -> PathBuf {
        self.spec(path).into()
    }

    fn has(&self, path: &Path) -> io::Result<bool> {
        Ok(unless(ErrorKind::NotFound, self.size_of(path))?.is_some())
    }

    fn is_open(&self, path: &Path) -> io::Result<bool> {
        let watchers = unless(ErrorKind::NotFound, self.on_image("watchers", path).parsed_blocking::<u64>())?;
        Ok(watchers.is_some_and(|count| count > 0))
    }

    /// A client takes the lock at its first write. Before that it cannot be told from one that reads a snapshot.
    async fn holder(&self, volume: &Volume, holders: Holders) -> Result<Option<String>, VolumeError> {
        let clients = self.on_image("clients", &volume.path).parsed::<Vec<ImageClient>>().await;
        let clients = unless(ErrorKind::NotFound, clients).map_err(|e| volume.io_error(e))?;
        let holder = clients.into_iter().flatten().find(|client| client.has_lock || holders == Holders::Any);
        Ok(holder
            .map(|client| format!("Ceph client {} has {} open", client.address, self.spec(&volume.path))))
    }

    async fn taken_bytes(&self, volume: &Volume) -> Result<Option<u64>, VolumeError> {
        // A large image may take too long to measure, and its move must not depend on that.
        Ok(self.on_image("taken", &volume.path).parsed().await.ok())
    }

    async fn used_bytes(&self, volume: &Volume) -> Result<u64, VolumeError> {
        self.on_image("used", &volume.path).parsed().await.map_err(|e| volume.io_error(e))
    }

    fn foreign_images(&self) -> Option<&dyn ForeignImages> {
        Some(self)
    }

    fn images(&self) -> Option<&dyn KeptImages> {
        Some(self)
    }

    fn change_tracking(&self) -> Option<&dyn ChangeTracking> {
        Some(self)
    }

    async fn exists(&self, volume: &Volume) -> Result<bool, VolumeError> {
        let path = volume.path.clone();
        self.on_thread(move |rbd| rbd.has(&path)).await.map_err(|e| volume.io_error(e))
    }

    async fn size_bytes(&self, volume: &Volume) -> Result<Option<u64>, VolumeError> {
        let path = volume.path.clone();
        self.on_thread(move |rbd| rbd.size_of(&path)).await.map(Some).map_err(|e| volume.io_error(e))
    }

    fn snapshot(&self, volume: &LaunchDisk) -> SnapshotMethod {
        if volume.read_only || volume.shareable {
            SnapshotMethod::CopyBeforeWrite
        } else {
            SnapshotMethod::Ceph
        }
    }

    async fn draft(&self, volume: &Volume, vm: VmId) -> Result<Volume, VolumeError> {
        let prefix = format!("{}{DRAFT}{vm}.", image_of(&volume.path));
        let path = volume.path.with_file_name(format!("{prefix}{}", Uuid::new_v4().simple()));
        // The draft of a clone takes no space and goes with its owner, while listing a large pool would slow every clone.
        if volume.disk.linked {
            return Ok(self.at(&volume.disk, &path));
        }
        // Two steps: a thread that outlives this call must not find the draft of the next one.
        let earlier = self.on_thread(move |rbd| rbd.list(&prefix)).await.map_err(|e| volume.io_error(e))?;
        let deleted =
            self.on_thread(move |rbd| earlier.iter().try_for_each(|image| rbd.delete(Path::new(image))));
        if let Err(error) = deleted.await {
            tracing::warn!(volume = %volume.path.display(), %error, "an unfinished RBD image stays until its owner is deleted");
        }
        Ok(self.at(&volume.disk, &path))
    }

    async fn create(&self, draft: &Volume, source: &Source) -> Result<(), VolumeError> {
        let from = match source {
            Source::Empty(bytes) => {
                return self.create_empty(draft, *bytes).await.map_err(|e| draft.io_error(e));
            }
            Source::Overlay { base, .. } => {
                return self.create_clone(draft, Path::new(base)).await.map_err(|e| draft.io_error(e));
            }
            Source::Copy { image, format } => standalone(&draft.disk, image, *format).await?,
            Source::Volume(image) => image.disk_file(),
        };
        convert(self, (&from, draft), 0, &drop).await
    }

    async fn copy(
        &self,
        from: &Volume,
        draft: &Volume,
        bandwidth_mib_s: u64,
        progress: OnProgress<'_>,
    ) -> Result<(), VolumeError> {
        convert(self, (&from.disk_file(), draft), bandwidth_mib_s, progress).await
    }

    async fn publish(&self, draft: &Volume, volume: &Volume, lock: DirLock) -> Result<(), VolumeError> {
        let (from, to) = (draft.path.clone(), volume.path.clone());
        let publish = self.on_thread(move |rbd| {
            let _lock = lock;
            match session::request(&rbd.0, &["rename", image_of(&from), image_of(&to)]) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => rbd.delete(&from),
                // Another attempt has replaced this draft, and finished first.
                Err(error) if error.kind() == ErrorKind::NotFound && rbd.has(&to)? => Ok(()),
                renamed => renamed,
            }
        });
        publish.await.map_err(|e| volume.io_error(e))
    }

    async fn grow(&self, volume: &Volume, size_bytes: u64) -> Result<(), VolumeError> {
        let resize = self.client().rbd(&[
            "resize",
            "--no-progress",
            "--size",
            &format!("{size_bytes}B"),
            &self.spec(&volume.path),
        ]);
        resize.run().await.map(drop).map_err(|e| volume.io_error(e))
    }

    async fn drop_snapshot(&self, path: &Path, tag: &str) -> io::Result<()> {
        let removed = self.client().librbd(&["remove_snapshot", image_of(path), tag]).run().await;
        unless(ErrorKind::NotFound, removed).map(drop)
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        for _ in 0..CLIENT_PROBES_MAX {
            if !self.is_open(path)? {
                return self.remove(path);
            }
            std::thread::sleep(CLIENT_INTERVAL);
        }
        Err(io::Error::new(ErrorKind::ResourceBusy, format!("a guest has {} open", self.spec(path))))
    }
}

impl Rbd {
    pub(super) const fn client(&self) -> Client<'_> {
        Client::of(&self.0)
    }

    pub(super) fn spec(&self, path: &Path) -> String {
        self.client().spec(image_of(path))
    }

    pub(super) async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own = self.clone();
        durable::on_own_thread(move || work(&own)).await
    }

    /// The images whose names begin so. It blocks.
    pub(super) fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        let mut names: Vec<String> = self.client().librbd(&["list"]).parsed_blocking()?;
        names.retain(|name| name.starts_with(prefix));
        Ok(names)
    }

    /// The VMs and volumes that have images. It blocks.
    pub(crate) fn owners(&self) -> io::Result<BTreeSet<Uuid>> {
        Ok(self.list("")?.iter().filter_map(|image| image.split_once('.')?.0.parse().ok()).collect())
    }

    /// Has a client an image of this owner open? It blocks.
    pub(crate) fn is_in_use(&self, owner: Uuid) -> io::Result<bool> {
        let images = self.list(&format!("{owner}."))?;
        images.iter().try_fold(false, |found, image| Ok(found || self.is_open(Path::new(image))?))
    }

    /// Bytes. It blocks.
    fn size_of(&self, path: &Path) -> io::Result<u64> {
        session::request(&self.0, &["size", image_of(path)])
    }

    fn on_image(&self, verb: &str, path: &Path) -> Request {
        self.client().librbd(&[verb, image_of(path)])
    }

    /// Runs `rbd` to create an image.
    pub(super) async fn run_creation(&self, args: &[&str]) -> io::Result<()> {
        let data_pool = self.0.data_pool.iter().flat_map(|pool| ["--data-pool", pool]);
        self.client().rbd(&args.iter().copied().chain(data_pool).collect::<Vec<_>>()).run().await.map(drop)
    }

    async fn create_empty(&self, draft: &Volume, bytes: u64) -> io::Result<()> {
        let features = if draft.disk.shareable { SHAREABLE_FEATURES } else { FEATURES };
        let args =
            ["create", "--image-feature", features, "--size", &format!("{bytes}B"), &self.spec(&draft.path)];
        self.run_creation(&args).await
    }

    async fn create_clone(&self, draft: &Volume, image: &Path) -> io::Result<()> {
        let (draft, image) = (draft.path.clone(), image.to_owned());
        self.on_thread(move |rbd| {
            let args = ["clone", image_of(&draft), image_of(&image), BASE];
            let args: Vec<&str> = args.into_iter().chain(rbd.0.data_pool.as_deref()).collect();
            if unless(ErrorKind::NotFound, session::request::<()>(&rbd.0, &args))?.is_some() {
                return Ok(());
            }
            let snapshot = rbd.client().rbd(&["snap", "create", &format!("{}@{BASE}", rbd.spec(&image))]);
            unless(ErrorKind::AlreadyExists, snapshot.run_blocking())?;
            session::request(&rbd.0, &args)
        })
        .await
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = unless(ErrorKind::NotFound, self.on_image("remove", path).run_blocking());
        removed.map(drop).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", self.spec(path))))
    }

    /// Removes everything of a deleted VM or volume. In a restored cluster an open image stays: the cluster may not know its guest.
    pub(super) fn purge(&self, owner: Uuid, is_restored: bool) -> io::Result<()> {
        for image in self.list(&format!("{owner}."))? {
            match self.delete(Path::new(&image)) {
                Err(error) if is_restored && error.kind() == ErrorKind::ResourceBusy => {
                    tracing::warn!(
                        image,
                        "a deleted disk was kept, because a guest that the cluster does not know has it open"
                    );
                    return Ok(());
                }
                deleted => deleted?,
            }
        }
        unless(
            ErrorKind::NotFound,
            self.client().rados(&["rm", "--force-full", &owner.to_string()]).run_blocking(),
        )
        .map(drop)
    }
}
