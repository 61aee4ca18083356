//! Uploads to block storage. The file is received and checked on this host, and then copied into the pool.

use std::path::PathBuf;
use std::sync::Arc;

use dunlin_drivers::qemu::DiskFile;
use dunlin_model::{Name, VmId, VolumeId};
use dunlin_storage::durable;
use dunlin_storage::pools::pool_record;
use dunlin_storage::transfers::uploads::{Received, Stage, Upload, UploadError};
use dunlin_storage::volumes::{Destination, VolumeError};

use crate::host::Host;

pub(super) struct Staging {
    host: Arc<Host>,
    pool: Name,
    /// None: the upload is an image.
    volume: Option<VolumeId>,
    /// What is abandoned there is removed when the agent starts.
    pub(super) folder: PathBuf,
}

impl Staging {
    /// None: the pool receives files itself.
    pub(super) fn of(host: &Arc<Host>, pool: &Name, volume: Option<VolumeId>) -> Option<Self> {
        let folder =
            host.disk_copies.folder().join(volume.map_or_else(|| pool.to_string(), |uid| uid.to_string()));
        host.pools.is_block_storage(Some(pool)).then(|| Self {
            host: Arc::clone(host),
            pool: pool.clone(),
            volume,
            folder,
        })
    }

    /// The upload is done only once the pool has it.
    pub(super) async fn received(&self, upload: &Upload) -> Result<Received, UploadError> {
        if let Some(made_bytes) = self.destination(upload)?.find().await? {
            return Ok(Received { bytes: upload.file.size_bytes, is_done: true, idle_s: 0, made_bytes });
        }
        Ok(Received { is_done: false, ..upload.look().await? })
    }

    /// Copies the complete file into the pool. Whatever the result, the file is removed: it may be large.
    pub(super) async fn deliver(&self, upload: &Upload, stage: &Stage) -> Result<(), UploadError> {
        let progress = |percent| {
            stage.send_replace((percent, "copying the disk into its storage pool"));
        };
        self.save_record(upload).await?;
        let file = DiskFile::new(upload.target.clone(), upload.format);
        let written = self.destination(upload)?.import(&file, &progress).await;
        let own_folder = self.volume.map(|_| self.folder.clone());
        durable::on_own_thread(move || {
            own_folder.map_or_else(|| durable::remove(&file.path), |own| durable::remove_folder(&own))
        })
        .await?;
        Ok(written.map(drop)?)
    }

    /// Makes the volume on an image that the storage has already.
    pub(super) async fn adopt(&self, upload: &Upload, image: &str) -> Result<(), UploadError> {
        self.save_record(upload).await?;
        Ok(self.destination(upload)?.adopt(image, upload.size_mib.unwrap_or(0) << 20).await?)
    }

    async fn save_record(&self, upload: &Upload) -> Result<(), UploadError> {
        let Some((uid, record)) = self.volume.zip(upload.record.clone()) else { return Ok(()) };
        let folder = self.host.pools.folder(&self.pool, uid.0).map_err(UploadError::Away)?;
        Ok(durable::on_own_thread(move || {
            folder.make().and_then(|()| pool_record::save_in(&*folder, &record))
        })
        .await?)
    }

    fn destination(&self, upload: &Upload) -> Result<Destination, VolumeError> {
        let (volumes, pools) = (&self.host.volumes, &self.host.pools);
        let Some(uid) = self.volume else {
            return volumes
                .kept_image(pools, &self.pool, &upload.file.sha256)?
                .ok_or(VolumeError::Unsupported("create"));
        };
        let [volume, _] = volumes.locate_volume(pools, &self.pool, uid, upload.format)?;
        Ok(volumes.destination(pools, volume, VmId(uid.0)))
    }
}
