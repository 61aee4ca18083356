//! The contract between the disks of VMs and the storage that holds them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use dunlin_drivers::hypervisor::{ChangeLog, LaunchDisk, NetworkSource};
use dunlin_drivers::nbd::Changes;
use dunlin_drivers::qemu::DiskFile;
use dunlin_model::desired::PoolOrder;
use dunlin_model::image::ImageFormat;
use dunlin_model::pool_kind::PoolKind;
use dunlin_model::vm::{Disk, DiskFormat};
use dunlin_model::{Name, VmId};

use super::VolumeError;
use crate::dir_lock::DirLock;
use crate::disks::{disk_lock, disk_room};
use crate::durable;
use crate::pools::Pools;
use crate::pools::bases::Known;

/// Where the data of a disk are, or will be.
#[derive(Clone, Debug)]
pub struct Volume {
    pub disk: Disk,
    /// Its file, or a name that is the path of no file. Journals store this.
    pub path: PathBuf,
    pub network: Option<NetworkSource>,
    /// Its guest is simulated, so only its size matters.
    pub is_simulated: bool,
}

impl Volume {
    pub fn file(disk: &Disk, path: PathBuf) -> Self {
        Self { disk: disk.clone(), path, network: None, is_simulated: false }
    }

    pub fn on_network(disk: &Disk, network: NetworkSource) -> Self {
        let url = PathBuf::from(network.disk.to_string());
        Self { network: Some(network), ..Self::file(disk, url) }
    }

    /// The volume as a hypervisor attaches it.
    pub fn into_launch_disk(self) -> LaunchDisk {
        LaunchDisk { network: self.network, ..LaunchDisk::of(&self.disk, self.path) }
    }

    /// The volume as QEMU's tools open it.
    pub fn disk_file(&self) -> DiskFile {
        DiskFile { network: self.network.clone(), ..DiskFile::new(self.path.clone(), self.disk.format) }
    }

    pub(crate) fn io_error(&self, source: io::Error) -> VolumeError {
        VolumeError::Io { disk: self.disk.name.to_string(), source }
    }
}

/// What a volume is created from.
#[derive(Debug)]
pub enum Source {
    /// So many bytes of zeros.
    Empty(u64),
    /// The file of an image on this host.
    Copy { image: PathBuf, format: ImageFormat },
    /// An image that block storage keeps.
    Volume(Box<Volume>),
    /// A linked disk on `base`: a file beside it, or the path of an image that its pool keeps.
    Overlay { base: String, format: DiskFormat },
}

/// Where a snapshot keeps the old data of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotMethod {
    /// In the volume, until the snapshot is deleted.
    Internal,
    /// In Ceph. That is cheap enough for backups too.
    Ceph,
    /// With the guest's process, until that ends. This is enough for a backup.
    CopyBeforeWrite,
}

/// What a volume needs room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Its present size and snapshots.
    Present,
    /// One more snapshot.
    Snapshot,
    /// A size of so many bytes.
    Size(u64),
    /// More than it has, because its guest has run out of room.
    More,
}

/// Which other clients of a volume keep a guest from opening it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holders {
    /// Those that have written. The cluster's own backups and copies may read it meanwhile.
    Writers,
    /// All. No guest of this cluster has had the volume yet.
    Any,
}

/// Receives the progress of a copy, percent.
pub type OnProgress<'a> = &'a (dyn Fn(u64) + Send + Sync);

/// Returns the verbs of a kind of pool.
pub type VerbsByKind = fn(PoolKind<'_>) -> Arc<dyn VolumeVerbs>;

/// What a pool does with its volumes. `pool_kinds/conformance_tests.rs` checks this contract on every kind.
///
/// A new volume is written as a draft, by `create` or `copy`, and exists once that is published: a crash never leaves half a volume.
/// The verbs that change the pool are refused unless a kind implements them.
#[async_trait]
pub trait VolumeVerbs: std::fmt::Debug + Send + Sync {
    /// The volume of a VM's disk, whether or not it has data; or why this host cannot reach it. Does no I/O.
    fn open(&self, pools: &Pools, vm: VmId, disk: &Disk) -> Result<Volume, String>;

    /// The volume with a path that `open` has returned before.
    fn at(&self, disk: &Disk, path: &Path) -> Volume {
        Volume::file(disk, path.to_owned())
    }

    /// What the storage's own tools call the volume with this path, for messages.
    fn native_name(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Whether there is a volume with this path. It blocks.
    fn has(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    /// Whether a guest on any host has the volume with this path open. It blocks.
    fn is_open(&self, path: &Path) -> io::Result<bool> {
        disk_lock::is_open(path)
    }

    /// Describes a client that has the volume open and is alive. The default is for storage whose own locks refuse a second guest.
    async fn holder(&self, _volume: &Volume, _holders: Holders) -> Result<Option<String>, VolumeError> {
        Ok(None)
    }

    /// The room that a copy of a volume in block storage takes. None: it is not known.
    async fn taken_bytes(&self, _volume: &Volume) -> Result<Option<u64>, VolumeError> {
        Ok(None)
    }

    /// The space that a volume takes now, with its snapshots and without the image that it builds on. The default is for a file.
    async fn used_bytes(&self, volume: &Volume) -> Result<u64, VolumeError> {
        let file = volume.path.clone();
        let used = durable::in_time(move || Ok(disk_room::taken_bytes(&file.metadata()?))).await;
        used.map_err(|e| volume.io_error(e))
    }

    /// Set if the pool keeps images as volumes.
    fn images(&self) -> Option<&dyn KeptImages> {
        None
    }

    /// Set if a volume can build on what others keep in the same storage.
    fn foreign_images(&self) -> Option<&dyn ForeignImages> {
        None
    }

    /// Set if the storage tracks changes itself.
    fn change_tracking(&self) -> Option<&dyn ChangeTracking> {
        None
    }

    /// Whether the volume has data.
    async fn exists(&self, volume: &Volume) -> Result<bool, VolumeError>;

    /// The size that a guest sees. None: the storage server manages it.
    async fn size_bytes(&self, volume: &Volume) -> Result<Option<u64>, VolumeError>;

    /// How the volume takes part in a snapshot. The hypervisor takes that, because all disks and the memory must be of one instant.
    fn snapshot(&self, volume: &LaunchDisk) -> SnapshotMethod;

    /// Names a new draft of the volume, and deletes earlier drafts for the same VM.
    async fn draft(&self, _volume: &Volume, _vm: VmId) -> Result<Volume, VolumeError> {
        Err(VolumeError::Unsupported("create"))
    }

    /// Writes a draft from a source.
    async fn create(&self, _draft: &Volume, _source: &Source) -> Result<(), VolumeError> {
        Err(VolumeError::Unsupported("create"))
    }

    /// Writes a draft from a volume that no guest uses, with its snapshots if both are files. A bandwidth of 0 is unlimited. Dropping the call cancels it.
    async fn copy(
        &self,
        _from: &Volume,
        _draft: &Volume,
        _bandwidth_mib_s: u64,
        _progress: OnProgress<'_>,
    ) -> Result<(), VolumeError> {
        Err(VolumeError::Unsupported("copy"))
    }

    /// Turns a draft into the volume, durably. If the volume exists by now, it stays and the draft is deleted. `lock` is held until
    /// the work has ended, even if the call is dropped.
    async fn publish(&self, _draft: &Volume, _volume: &Volume, _lock: DirLock) -> Result<(), VolumeError> {
        Err(VolumeError::Unsupported("create"))
    }

    /// Grows a volume or draft that no guest uses.
    async fn grow(&self, _volume: &Volume, _size_bytes: u64) -> Result<(), VolumeError> {
        Err(VolumeError::Unsupported("grow"))
    }

    /// Ensures that a guest can write all of the volume, which may be in use. The default is for storage that allocates on demand.
    async fn reserve(&self, _volume: &Volume, _room: Room) -> Result<(), VolumeError> {
        Ok(())
    }

    /// Deletes a snapshot of the method `Ceph`, if it exists, from a volume that no guest uses. Unlike the hypervisor it can in a full pool.
    async fn drop_snapshot(&self, _path: &Path, _tag: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Deletes the volume or draft with this path, durably, if it exists. It blocks, so that the caller can keep others away from the
    /// path for as long as the storage takes.
    fn delete(&self, _path: &Path) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, VolumeError::Unsupported("delete")))
    }
}

/// The images in a pool without a directory. They are drafted and published like other volumes.
#[async_trait]
pub trait KeptImages: Send + Sync {
    /// The volume for the image with this hash, whether or not it has data.
    fn image(&self, pool: &Name, sha256: &str) -> Volume;

    /// Notes that the cluster needs an image or its draft now. Only images with such a note are ever swept.
    async fn claim(&self, order: &PoolOrder, image: &Volume) -> io::Result<()>;

    /// Removes the images that the cluster has not needed for a while, and on which no disk builds. Returns their number.
    async fn sweep(&self, order: &PoolOrder, known: &Known) -> io::Result<usize>;
}

/// The images that Dunlin has not made, by the names that the storage's own tools have for them.
#[async_trait]
pub trait ForeignImages: Send + Sync {
    /// The size of an image, bytes. Fails if no volume can build on it now.
    async fn check(&self, image: &str) -> io::Result<u64>;

    /// Writes a draft that builds on the image as it is now. Fails unless guests can read that.
    async fn adopt(&self, image: &str, draft: &Volume) -> io::Result<()>;
}

/// Change logs of a storage that can compare two snapshots: the snapshot of a backup stays, as the beginning of the next log.
#[async_trait]
pub trait ChangeTracking: Send + Sync {
    /// The logs of a volume, the oldest first.
    async fn logs(&self, path: &Path) -> io::Result<Vec<ChangeLog>>;

    /// Turns the snapshot with this tag into the log `name` of `disk`.
    async fn begin_log(&self, path: &Path, tag: &str, name: &str, disk: &Name) -> io::Result<()>;

    /// What was written between the beginning of a log and the snapshot with this tag.
    async fn changes(&self, path: &Path, log: &ChangeLog, tag: &str) -> io::Result<Changes>;

    async fn drop_logs(&self, path: &Path, logs: &[ChangeLog]) -> io::Result<()>;
}
