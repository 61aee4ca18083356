//! The disks of the VMs on this host.
//!
//! Owns `volumes/<uid>/<disk>.<format>`: copies of images, empty disks, and the disks a migration is received into. Everything in there was
//! made here and is removed with the VM. A disk at a path belongs to the user, and is never made or removed here
//! ([`targets`](crate::disks::targets) has the one exception), and neither is a disk on the network. A disk gets its name only
//! when it is complete and durable. All of them are volumes in a pool, which [`VolumeVerbs`] work on.
//!
//! DECISION: a disk on this host is a full copy of its image (a reflink where the file system can), not an overlay on the cached
//! image. An overlay would start faster, but then the disk of a guest depends on a cache file for ever: the cache could
//! never be cleaned, and a migrated guest would change its layout on the way, since mirroring flattens it.

mod boot_disk_firmware;
mod copied;
mod disk_size;
mod error;
mod files;
mod filled;
mod firmware;
mod flatten;
mod format;
mod image_check;
mod image_copy;
mod image_file;
mod imported;
mod imported_guest;
mod iso;
mod linked;
mod making;
mod media;
mod moved;
mod place;
pub mod pooled;
mod provision;
mod restored;
mod seed;
mod space;
mod transfer;
mod verbs;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_drivers::Hypervisor;
use dunlin_drivers::hypervisor::{LaunchCdrom, LaunchDisk, NetworkSource, SharedOrigin};
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageSpec;
use dunlin_model::local_pool::local_pool;
use dunlin_model::vm::cloud_init::SEED_DISK;
use dunlin_model::vm::fill::Fill;
use dunlin_model::vm::{Boot, Cdrom, Disk, DiskFormat, DiskSource, FileRef, VmSpec};
use dunlin_model::{Incarnation, Name, VmId, VolumeId};
use tokio_util::sync::CancellationToken;

pub use self::seed::SeedNetwork;
use crate::dir_lock::DirLock;
use crate::disks::links;
use crate::durable;
use crate::images::{Images, Tell};
use crate::pools::{Pools, VOLUME};
pub use boot_disk_firmware::KeptState;
pub use copied::copy;
pub(crate) use copied::next_data;
pub use disk_size::bytes_of;
pub use error::VolumeError;
pub(crate) use files::Files;
pub use format::detected;
pub use linked::restore_name;
pub use making::{make_empty, size_unknown};
pub(crate) use making::{qemu_img, standalone};
pub use media::without_missing_media;
pub use transfer::Destination;
pub(crate) use transfer::convert;
pub use verbs::{
    ChangeTracking, ForeignImages, Holders, KeptImages, OnProgress, Room, SnapshotMethod, Source,
    VerbsByKind, Volume, VolumeVerbs,
};

/// What is needed to prepare the disks and other files of a VM.
#[derive(Clone, Copy, Debug)]
pub struct Need<'a> {
    pub vm: VmId,
    pub name: &'a Name,
    pub spec: &'a VmSpec,
    /// Disks are only targets, filled by a migration.
    pub receiving: bool,
    /// Files of disks that were made on this host before, by the disk's name.
    pub made: &'a BTreeMap<Name, PathBuf>,
    /// Files of its disks in storage pools, as far as this host knows them.
    pub pooled: &'a BTreeSet<PathBuf>,
    pub pools: &'a Pools,
    /// Sizes of the source's disks as its host reported them, bytes.
    pub sizes: &'a BTreeMap<Name, u64>,
    /// The images that the leader described.
    pub catalog: &'a BTreeMap<Name, ImageSpec>,
    /// Images from which disks are made, in place of their sources.
    pub disk_copies: &'a BTreeMap<Name, ImageSpec>,
    /// Disks that may be filled from their backups while the guest runs.
    pub fills: &'a BTreeMap<Name, Fill>,
    /// The disks are for a process that is about to start.
    pub starts: bool,
    /// Disks that the VM had before the cluster was restored: they exist somewhere.
    pub restored: &'a BTreeSet<Name>,
    /// Disks that the VM may have had then: they may exist somewhere.
    pub unsure: &'a BTreeSet<Name>,
    /// The driver that gives the VM the firmware state of a backup, and the incarnation that is to start with it. None: the VM has its own
    /// state, and gets only a disk.
    pub driver: Option<(&'a Arc<dyn Hypervisor>, Incarnation)>,
    /// Cancelled when the disks are no longer wanted. Stops only work that may be interrupted anywhere, never the moment in which a disk
    /// gets its name.
    pub given_up: &'a CancellationToken,
    /// What cloud-init is told about the NICs.
    pub network: &'a SeedNetwork,
}

/// Names of the files with a guest's configuration, in the folder of its VM.
const SEED_FILE: &str = "cloud-init.iso";
const UNATTEND_FILE: &str = "unattend.iso";

/// Is this the disk for cloud-init? A VM without one may have a disk of its own with that name.
#[must_use]
pub fn is_seed(disk: &Name, path: &Path) -> bool {
    disk.as_str() == SEED_DISK && path.ends_with(SEED_FILE)
}

/// The files of a VM that are ready.
#[derive(Debug, Default)]
pub struct Ready {
    pub disks: Vec<LaunchDisk>,
    pub origins: BTreeMap<Name, SharedOrigin>,
    pub cdroms: Vec<LaunchCdrom>,
    pub floppy: Option<PathBuf>,
    pub kernel: Option<PathBuf>,
    pub initrd: Option<PathBuf>,
    /// Files of disks that were made on this host, now or before.
    pub made: BTreeMap<Name, PathBuf>,
    /// Files of disks in storage pools.
    pub pooled: BTreeSet<PathBuf>,
}

/// The folder with the disks of VMs on this host.
#[derive(Debug)]
pub struct Volumes {
    folder: PathBuf,
    lock: DirLock,
    verbs: VerbsByKind,
    sound: image_check::SoundImages,
}

impl Volumes {
    pub fn open(folder: PathBuf, lock: DirLock, verbs: VerbsByKind) -> io::Result<Self> {
        std::fs::create_dir_all(&folder)?;
        for entry in std::fs::read_dir(&folder)? {
            let entry = entry?;
            // A leftover of an agent that was killed.
            if entry.file_type()?.is_socket() {
                // An error means that its server has ended.
                let _ = dunlin_drivers::nbd::dismiss(&entry.path());
                durable::remove(&entry.path())?;
            }
        }
        Ok(Self { folder, lock, verbs, sound: image_check::SoundImages::default() })
    }

    /// The verbs of a pool. None: those of this folder, which has the disks that name no pool.
    pub fn pool(&self, pools: &Pools, name: Option<&Name>) -> Arc<dyn VolumeVerbs> {
        let orders = pools.orders.borrow();
        match name.and_then(|name| Some(orders.by_name.get(name)?.kind(name))) {
            Some(kind) => (self.verbs)(kind),
            // `open` reports a pool that does not exist.
            None => Arc::new(Files { default_directory: Some(self.folder.clone()) }),
        }
    }

    /// The volume of a disk that is not at a user's path, whether or not it has data.
    pub fn locate(&self, pools: &Pools, vm: VmId, disk: &Disk) -> Result<Volume, VolumeError> {
        if let Some(network) = NetworkSource::of(disk) {
            return Ok(Volume::on_network(disk, network));
        }
        let away = |why| VolumeError::Pool { pool: disk.pool.clone().unwrap_or_else(local_pool), why };
        self.pool(pools, disk.pool.as_ref()).open(pools, vm, disk).map_err(away)
    }

    /// A volume object, whether or not a VM here has it: as a full disk, and as a linked one.
    pub fn locate_volume(
        &self,
        pools: &Pools,
        pool: &Name,
        uid: VolumeId,
        format: DiskFormat,
    ) -> Result<[Volume; 2], VolumeError> {
        self.both_forms(pools, pool, (VmId(uid.0), VOLUME.parse().expect("it is a name")), format)
    }

    /// The same for a VM's disk of this name.
    pub fn both_forms(
        &self,
        pools: &Pools,
        pool: &Name,
        (owner, name): (VmId, Name),
        format: DiskFormat,
    ) -> Result<[Volume; 2], VolumeError> {
        let disk = Disk { pool: Some(pool.clone()), format, ..Disk::new(name, DiskSource::EmptyMib(1)) };
        Ok([self.locate(pools, owner, &disk)?, self.locate(pools, owner, &Disk { linked: true, ..disk })?])
    }

    /// The folder for the sockets of programs that serve a disk to this agent.
    pub fn sockets(&self) -> PathBuf {
        self.folder.clone()
    }

    /// The folder of one VM.
    pub fn folder_of(&self, vm: VmId) -> PathBuf {
        self.folder.join(vm.to_string())
    }

    /// VMs that have a folder here.
    pub fn owners(&self) -> io::Result<Vec<VmId>> {
        let mut owners = Vec::new();
        for entry in std::fs::read_dir(&self.folder)? {
            owners.extend(entry?.file_name().to_str().and_then(|name| name.parse::<VmId>().ok()));
        }
        Ok(owners)
    }

    /// Makes the disks and other files that are missing. After a crash it finds what was made, and makes the rest.
    pub async fn prepare(
        &self,
        need: Need<'_>,
        images: &Images,
        tell: Tell<'_>,
    ) -> Result<Ready, VolumeError> {
        let mut ready = Ready::default();
        for disk in &need.spec.disks {
            let launched =
                Box::pin(self.disk(need, disk, images, tell, &mut ready)).await?.into_launch_disk();
            disk_size::refuse_cut(need, &launched).await?;
            let origin =
                Box::pin(unless_given_up(need, self.awaited_origin(need, disk, &launched.path))).await?;
            ready.origins.extend(origin.map(|origin| (disk.name.clone(), origin)));
            ready.disks.push(launched);
        }
        for drive in &need.spec.cdroms {
            ready.cdroms.push(
                match need.network.unattend.as_ref().filter(|_| need.spec.has_unattend_in(drive)) {
                    Some(text) => {
                        let path =
                            self.seed(need.vm, UNATTEND_FILE, seed::unattend_image(text.expose())).await?;
                        LaunchCdrom { name: drive.name.clone(), medium: Some(path) }
                    }
                    None => self.drive(need, drive, images, tell).await?,
                },
            );
        }
        if need.spec.unattend.is_none() {
            // An answer file that the VM had before may hold passwords. Most VMs never had one.
            let file = self.folder_of(need.vm).join(UNATTEND_FILE);
            drop(durable::off_thread(move || std::fs::remove_file(file)).await);
        }
        if let Some(disk) = &need.spec.floppy {
            ready.floppy = Some(inserted(need, "the floppy disk", disk, images, tell).await?);
        }
        if let Some(cloud_init) = &need.spec.cloud_init {
            let path = self
                .seed(need.vm, SEED_FILE, seed::image(need.vm, need.name, cloud_init, need.network))
                .await?;
            let name = SEED_DISK.parse::<Name>().expect("it is a name");
            ready.made.insert(name.clone(), path.clone());
            // Every host makes the same disk, so migrations need not copy it.
            let disk = Disk::new(name, DiskSource::Path(path.display().to_string()));
            let disk = Disk { format: DiskFormat::Raw, read_only: true, shared: true, ..disk };
            ready.disks.push(LaunchDisk::of(&disk, path));
        }
        if let (Boot::Kernel { kernel, initrd, .. }, true) =
            (&need.spec.boot, need.spec.driver != DriverName::Test)
        {
            ready.kernel =
                Some(unless_given_up(need, boot_file(need, "kernel", kernel, images, tell)).await?);
            if let Some(initrd) = initrd {
                ready.initrd =
                    Some(unless_given_up(need, boot_file(need, "initrd", initrd, images, tell)).await?);
            }
        }
        Ok(ready)
    }

    /// A CD drive with the file of its medium.
    pub async fn drive(
        &self,
        need: Need<'_>,
        drive: &Cdrom,
        images: &Images,
        tell: Tell<'_>,
    ) -> Result<LaunchCdrom, VolumeError> {
        let medium = match &drive.medium {
            Some(medium) => {
                let what = format!("medium of {}", drive.name);
                Some(inserted(need, &what, medium, images, tell).await?)
            }
            None => None,
        };
        Ok(LaunchCdrom { name: drive.name.clone(), medium })
    }

    /// Writes a disk with the guest's configuration. That happens at every start, because its content may have changed.
    async fn seed(&self, vm: VmId, file: &str, image: Vec<u8>) -> Result<PathBuf, VolumeError> {
        let folder = self.folder_of(vm);
        let path = folder.join(file);
        let (to, lock) = (path.clone(), self.lock.clone());
        let write = move || {
            let _lock = lock;
            std::fs::create_dir_all(&folder)?;
            let beside = durable::half_made(&to);
            // It may hold passwords.
            let mode = std::os::unix::fs::OpenOptionsExt::mode;
            let mut options = std::fs::OpenOptions::new();
            let mut file = mode(options.create(true).write(true).truncate(true), 0o600).open(&beside)?;
            std::io::Write::write_all(&mut file, &image)?;
            durable::settle(&beside, &to)
        };
        let failed = |source| VolumeError::Io { disk: file.to_owned(), source };
        durable::off_thread(write).await.map_err(failed)?;
        Ok(path)
    }

    /// Prepares one disk. Unless it is the user's own, its file is noted in `ready` for the journal.
    async fn disk(
        &self,
        need: Need<'_>,
        disk: &Disk,
        images: &Images,
        tell: Tell<'_>,
        ready: &mut Ready,
    ) -> Result<Volume, VolumeError> {
        match &disk.source {
            DiskSource::Url(_) => return self.locate(need.pools, need.vm, disk),
            DiskSource::Path(path)
                if disk.pool.is_none()
                    && !need.made.contains_key(&disk.name)
                    && !is_received_as_copy(need, disk) =>
            {
                return at_path(need, disk, Path::new(path)).await;
            }
            _ => {}
        }
        let volume = self.provision(need, disk, images, tell).await.map_err(|error| match &disk.pool {
            Some(pool) => error.in_pool(pool, &need.pools.host),
            None => error,
        })?;
        if disk.pool.is_none() {
            ready.made.insert(disk.name.clone(), volume.path.clone());
        } else if need.pools.volume(disk).is_none_or(|order| order.lun.is_none()) {
            ready.pooled.insert(volume.path.clone());
        }
        Ok(volume)
    }

    /// Removes everything that was made for the VM, except for files to which the paths in `named` lead. It is no error if there is
    /// nothing.
    pub async fn remove(&self, vm: VmId, named: Vec<PathBuf>) -> Result<(), VolumeError> {
        let folder = self.folder_of(vm);
        let (doomed, named) = (folder.clone(), links::follow(named).await);
        let named: Vec<PathBuf> = named.into_values().collect();
        match durable::off_thread(move || clear(&doomed, &named)).await {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(VolumeError::Io { disk: format!("in {}", folder.display()), source })
            }
            _ => Ok(()),
        }
    }
}

/// Removes a folder with its content, except for these files, which other VMs name.
fn clear(folder: &Path, named: &[PathBuf]) -> io::Result<()> {
    let here = folder.canonicalize().ok().filter(|here| named.iter().any(|path| path.starts_with(here)));
    let Some(here) = here else { return durable::remove_folder(folder) };
    for entry in std::fs::read_dir(&here)? {
        let entry = entry?;
        if named.iter().any(|path| path.starts_with(entry.path())) {
            tracing::warn!(file = %entry.path().display(), "kept a file of a VM that is no longer here, because another VM uses it");
        } else if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Is a disk at a user's path received as a copy of our own? It is if nobody writes to it: there may be another file at that path, for
/// guests that were started here, and that is neither overwritten nor trusted to be the same.
fn is_received_as_copy(need: Need<'_>, disk: &Disk) -> bool {
    need.receiving && disk.read_only && !disk.shared && need.spec.driver != DriverName::Test
}

async fn unless_given_up<T>(
    need: Need<'_>,
    work: impl Future<Output = Result<T, VolumeError>>,
) -> Result<T, VolumeError> {
    need.given_up.run_until_cancelled(work).await.unwrap_or(Err(VolumeError::GivenUp))
}

/// A disk at a user's path, with the format of its file and in its size.
async fn at_path(need: Need<'_>, disk: &Disk, path: &Path) -> Result<Volume, VolumeError> {
    let mut volume = Volume::file(disk, path.to_owned());
    // Nothing reads the disks of a simulated guest.
    if need.spec.driver != DriverName::Test {
        must_exist(&format!("disk {}", disk.name), path).await?;
        volume.disk.format = format::of(need, disk, path).await?;
        disk_size::catch_up(need, &Files::default(), &volume).await?;
    }
    Ok(volume)
}

async fn must_exist(what: &str, path: &Path) -> Result<(), VolumeError> {
    let (what, file) = (what.to_owned(), path.to_owned());
    match durable::in_time(move || file.try_exists()).await {
        Ok(true) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::TimedOut => {
            Err(VolumeError::Silent { what, path: path.to_owned() })
        }
        _ => Err(VolumeError::Missing { what, path: path.to_owned() }),
    }
}

fn image_of<'a>(need: Need<'a>, name: &Name) -> Result<&'a ImageSpec, VolumeError> {
    need.catalog.get(name).ok_or_else(|| VolumeError::NoImage(name.clone()))
}

async fn file(
    need: Need<'_>,
    what: &str,
    file: &FileRef,
    images: &Images,
    tell: Tell<'_>,
) -> Result<PathBuf, VolumeError> {
    match file {
        FileRef::Image(name) => image_file::get(need, (name, image_of(need, name)?), images, tell).await,
        FileRef::Path(path) => {
            must_exist(what, Path::new(path)).await?;
            Ok(PathBuf::from(path))
        }
    }
}

/// The file of a kernel or a RAM disk. An image becomes readable, within the agent's private folder: a confined guest would otherwise
/// need a copy of it in memory.
async fn boot_file(
    need: Need<'_>,
    what: &str,
    source: &FileRef,
    images: &Images,
    tell: Tell<'_>,
) -> Result<PathBuf, VolumeError> {
    let path = file(need, what, source, images, tell).await?;
    if matches!(source, FileRef::Image(_))
        && let Err(error) = tokio::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).await
    {
        tracing::debug!(%error, path = %path.display(), "could not make an image readable for its guest");
    }
    Ok(path)
}

/// The file of a medium in a drive. Nobody writes to it, so the image itself is used.
async fn inserted(
    need: Need<'_>,
    what: &str,
    medium: &FileRef,
    images: &Images,
    tell: Tell<'_>,
) -> Result<PathBuf, VolumeError> {
    match medium {
        // A simulated guest reads no media.
        FileRef::Image(name) if need.spec.driver == DriverName::Test => Ok(name.as_str().into()),
        FileRef::Path(path) if need.spec.driver == DriverName::Test => Ok(path.into()),
        medium => unless_given_up(need, file(need, what, medium, images, tell)).await,
    }
}

#[cfg(test)]
#[path = "volumes_tests.rs"]
mod tests;
