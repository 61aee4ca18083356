//! Copies a disk into a volume of any kind of pool, by its content. Snapshots do not come along.

use std::io;
use std::sync::Arc;

use dunlin_drivers::DriverError;
use dunlin_drivers::disk_file::{self, Kind};
use dunlin_drivers::hypervisor::OnPercent;
use dunlin_drivers::qemu::DiskFile;
use dunlin_model::desired::PoolOrder;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::DiskFormat;
use dunlin_model::{Name, VmId};
use tokio::sync::watch;
use uuid::Uuid;

use super::{OnProgress, Source, Volume, VolumeError, VolumeVerbs, Volumes};
use crate::pools::Pools;
use crate::{DirLock, durable};

/// Writes a draft with the content of a disk. A bandwidth of 0 is unlimited.
pub(crate) async fn convert(
    pool: &dyn VolumeVerbs,
    (from, draft): (&DiskFile, &Volume),
    bandwidth_mib_s: u64,
    progress: OnProgress<'_>,
) -> Result<(), VolumeError> {
    pool.create(draft, &Source::Empty(from.size_bytes().await.map_err(|e| failed(draft, e))?)).await?;
    fill((from, draft), bandwidth_mib_s, progress).await
}

async fn fill(
    (from, draft): (&DiskFile, &Volume),
    bandwidth_mib_s: u64,
    progress: OnProgress<'_>,
) -> Result<(), VolumeError> {
    let (sender, mut percent) = watch::channel(0);
    let (to, report) = (
        draft.disk_file(),
        OnPercent(Arc::new(move |now| {
            sender.send_replace(now);
        })),
    );
    let mut copying = Box::pin(from.copy_into(&to, bandwidth_mib_s, &report));
    loop {
        tokio::select! {
            copied = &mut copying => return copied.map_err(|e| failed(draft, e)),
            Ok(()) = percent.changed() => progress(*percent.borrow()),
        }
    }
}

fn failed(draft: &Volume, error: DriverError) -> VolumeError {
    VolumeError::QemuImg { disk: draft.disk.name.to_string(), words: error.message }
}

/// A volume that is to be created.
#[derive(Clone, Debug)]
pub struct Destination {
    pool: Arc<dyn VolumeVerbs>,
    pub volume: Volume,
    writer: VmId,
    /// The order of its pool, if it is an image.
    image_in: Option<Box<PoolOrder>>,
    lock: DirLock,
}

impl Volumes {
    /// Earlier drafts of the same `writer` are deleted.
    pub fn destination(&self, pools: &Pools, volume: Volume, writer: VmId) -> Destination {
        let pool = self.pool(pools, volume.disk.pool.as_ref());
        Destination { pool, volume, writer, image_in: None, lock: self.lock.clone() }
    }

    /// The volume of an image. None: the pool keeps images as files, if at all.
    pub fn kept_image(
        &self,
        pools: &Pools,
        pool: &Name,
        sha256: &str,
    ) -> Result<Option<Destination>, VolumeError> {
        let verbs = self.pool(pools, Some(pool));
        let Some(images) = verbs.images() else { return Ok(None) };
        let order = pools.ready(pool).map_err(|why| VolumeError::Pool { pool: pool.clone(), why })?;
        // Several hosts may store the same image at once.
        let destination = self.destination(pools, images.image(pool, sha256), VmId(Uuid::new_v4()));
        Ok(Some(Destination { image_in: Some(Box::new(order)), ..destination }))
    }
}

impl Destination {
    /// The size of the volume, bytes. None: it does not exist.
    pub async fn find(&self) -> Result<Option<u64>, VolumeError> {
        if !self.pool.exists(&self.volume).await? {
            return Ok(None);
        }
        self.claim(&self.volume).await?;
        self.pool.size_bytes(&self.volume).await
    }

    /// Creates the volume with the content of a disk. Returns its size, bytes.
    pub async fn write(
        &self,
        from: &DiskFile,
        bandwidth_mib_s: u64,
        progress: OnProgress<'_>,
    ) -> Result<u64, VolumeError> {
        let size_bytes = from.size_bytes().await.map_err(|e| failed(&self.volume, e))?;
        let draft = self.draft(size_bytes).await?;
        fill((from, &draft.volume), bandwidth_mib_s, progress).await?;
        self.publish(draft).await.map(|()| size_bytes)
    }

    /// The same for a file that a user has brought. Block storage names an image by the hash of that file alone. So a qcow2 that is declared
    /// raw would take the place of the disk in it, for everybody who imports the same file.
    pub async fn import(&self, from: &DiskFile, progress: OnProgress<'_>) -> Result<u64, VolumeError> {
        if self.image_in.is_some() && from.format == DiskFormat::Raw && from.network.is_none() {
            let file = from.path.clone();
            let kind = durable::in_time(move || disk_file::kind_by_head(&file)).await;
            if let Kind::Disk(format @ (ImageFormat::Qcow2 | ImageFormat::Vmdk)) =
                kind.map_err(|e| self.volume.io_error(e))?
            {
                let why = format!(
                    "a {} file cannot be kept as a raw image in Ceph or on a SAN; import it in its own format",
                    format.as_str()
                );
                return Err(self.volume.io_error(io::Error::new(io::ErrorKind::InvalidData, why)));
            }
        }
        self.write(from, 0, progress).await
    }

    /// Creates the volume on an image that Dunlin has not made, without copying that.
    pub async fn adopt(&self, image: &str, size_bytes: u64) -> Result<(), VolumeError> {
        let foreign = self.pool.foreign_images().ok_or(VolumeError::Unsupported("adopt"))?;
        let volume = self.pool.draft(&self.volume, self.writer).await?;
        let draft = Draft { volume, unpublished: Some(Arc::clone(&self.pool)) };
        foreign.adopt(image, &draft.volume).await.map_err(|e| self.volume.io_error(e))?;
        if self.pool.size_bytes(&draft.volume).await?.is_some_and(|has| has < size_bytes) {
            self.pool.grow(&draft.volume, size_bytes).await?;
        }
        self.publish(draft).await
    }

    /// Creates the volume with zeros.
    pub async fn write_empty(&self, size_bytes: u64) -> Result<(), VolumeError> {
        self.publish(self.draft(size_bytes).await?).await
    }

    /// Deletes what interrupted attempts have left.
    pub async fn clear_drafts(&self) -> Result<(), VolumeError> {
        self.pool.draft(&self.volume, self.writer).await.map(drop)
    }

    async fn draft(&self, size_bytes: u64) -> Result<Draft, VolumeError> {
        let draft = Draft {
            volume: self.pool.draft(&self.volume, self.writer).await?,
            unpublished: Some(Arc::clone(&self.pool)),
        };
        self.pool.create(&draft.volume, &Source::Empty(size_bytes)).await?;
        self.claim(&draft.volume).await.map(|()| draft)
    }

    async fn publish(&self, mut draft: Draft) -> Result<(), VolumeError> {
        self.claim(&draft.volume).await?;
        self.pool.publish(&draft.volume, &self.volume, self.lock.clone()).await?;
        draft.unpublished = None;
        Ok(())
    }

    async fn claim(&self, volume: &Volume) -> Result<(), VolumeError> {
        let Some((images, order)) = self.pool.images().zip(self.image_in.as_ref()) else { return Ok(()) };
        images.claim(order, volume).await.map_err(|e| volume.io_error(e))
    }
}

/// A draft that is deleted if its copy fails or is cancelled.
struct Draft {
    volume: Volume,
    unpublished: Option<Arc<dyn VolumeVerbs>>,
}

impl Drop for Draft {
    fn drop(&mut self) {
        let (Some(pool), path) = (self.unpublished.take(), self.volume.path.clone()) else { return };
        // If this fails, the draft is removed by the next attempt, or with its owner.
        let _ = std::thread::Builder::new().spawn(move || pool.delete(&path));
    }
}
