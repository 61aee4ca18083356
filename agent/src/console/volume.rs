//! Downloads and uploads of volumes over a tunnel. A download sends a copy that is made first; an upload receives the file from which the
//! volume is made. The file of an image is uploaded in the same way.

use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::qemu::DiskFile;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::recovery::VolumeRecord;
use dunlin_model::{ErrorCode, Invalid, Name, Revision, VolumeId};
use dunlin_proto::{read, v1};

use dunlin_storage::pools::pool_record::{Owner, PoolRecord};
use dunlin_storage::transfers::disk_copies::{FileVersion, Source};
use dunlin_storage::transfers::uploads::{Received, Stage, Upload, UploadError, Writing};
use dunlin_storage::volumes::{Volume, VolumeError, VolumeVerbs, pooled};
use tokio::time::{Instant, timeout};
use tonic::Streaming;

use super::snapshot_disk::{Reading, TELL_INTERVAL, Wanted};
use super::staging::Staging;
use super::{Chunks, refuse};
use crate::host::Host;
use crate::storage_tasks::pool_watch;

/// Interval at which it is reported how much has arrived: the client shows a progress bar.
const RECEIVED_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between tries to lock the file, while another call has it.
const LOCK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for another call that is receiving data. One that broke off ends within seconds; a lock on a share is free 90 s after its
/// host has died.
const LOCK_TIMEOUT: Duration = Duration::from_secs(100);
/// Longest wait for another call that makes the volume: it reads all of a large file, and may have to convert it.
const MAKING_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The progress that is reported during these waits.
const WAITING: &str = "waiting for an earlier upload to end";

/// Joins the copy of the volume in its present state, or begins it.
pub(super) async fn download(host: &Arc<Host>, asked: v1::VolumeDownloadOrder) -> Result<Reading, String> {
    let (volume, name, file) = locate(host, asked.clone()).await?;
    let version = FileVersion::of(&file).await.map_err(|e| format!("{}: {e}", file.path.display()))?;
    let format = if asked.raw { ImageFormat::Raw } else { ImageFormat::Qcow2 };
    let (key, source) =
        ((volume.0, name, version, None, asked.raw, None), Source::Volume(file, version, format));
    let wanted = Wanted { host: Arc::clone(host), key, source, pool: None };
    Ok(Reading::new(wanted, asked.sha256, asked.offset))
}

/// The uid, the name and the file of a volume that is to be read.
async fn locate(host: &Host, asked: v1::VolumeDownloadOrder) -> Result<(VolumeId, Name, DiskFile), String> {
    let wrong = |e: Invalid| e.to_string();
    let volume: VolumeId = read(asked.volume, "volume").map_err(wrong)?;
    let name: Name = read(asked.name, "name").map_err(wrong)?;
    let pool: Name = read(asked.pool, "pool").map_err(wrong)?;
    let format = read(asked.format, "format").map_err(wrong)?;
    pool_watch::until_checked(host, &pool).await;
    let forms = host.volumes.locate_volume(&host.pools, &pool, volume, format).map_err(|e| e.to_string())?;
    let found = find(&name, &*host.volumes.pool(&host.pools, Some(&pool)), forms).await?;
    Ok((volume, name, found.disk_file()))
}

/// The file that a volume has: that of a full disk, or that of a linked one.
async fn find(name: &Name, pool: &dyn VolumeVerbs, [full, linked]: [Volume; 2]) -> Result<Volume, String> {
    let exist = tokio::try_join!(pool.exists(&full), pool.exists(&linked));
    match exist.map_err(|e| format!("{}: {e}", full.path.display()))? {
        (true, true) if full.path == linked.path => Ok(full),
        (true, false) => Ok(full),
        (false, true) => Ok(linked),
        (true, true) => Err(format!(
            "volume {name} is being made independent of its image; if no task is still doing so, {} is left over and can be deleted",
            linked.path.display()
        )),
        (false, false) => {
            Err(format!("volume {name} has no data yet: its file is made when a VM first starts with it"))
        }
    }
}

/// An upload.
pub(super) struct Receiving {
    host: Arc<Host>,
    pool: Name,
    upload: Upload,
    /// The offset in the file at which the client begins to send, bytes.
    offset: u64,
    origin: Origin,
    /// Set if the pool is block storage.
    staging: Option<Staging>,
}

/// Where the data come from.
enum Origin {
    Client,
    /// A client that has not said the hash of its image.
    Unhashed,
    /// Another volume.
    Volume(Box<DiskFile>),
    /// An RBD image of this name, which is not copied.
    Foreign(String),
}

/// Finds out where the file of the volume has to be.
pub(super) async fn upload(host: &Arc<Host>, asked: v1::VolumeUploadOrder) -> Result<Receiving, String> {
    let wrong = |e: Invalid| e.to_string();
    let volume: VolumeId = read(asked.volume, "volume").map_err(wrong)?;
    let pool: Name = read(asked.pool, "pool").map_err(wrong)?;
    let format = read(asked.format, "format").map_err(wrong)?;
    let file = read(asked.upload, "upload").map_err(wrong)?;
    let record: Option<VolumeRecord> = read(asked.record.map(|record| *record), "record").map_err(wrong)?;
    let staging = Staging::of(host, &pool, Some(volume));
    let target = match &staging {
        Some(staging) => staging.folder.join("volume"),
        None => host.pools.volume_file(&pool, volume, format)?,
    };
    let cluster = host.pools.orders.borrow().by_name.get(&pool).map(|order| order.cluster);
    let record = record.zip(cluster).map(|(volume, cluster)| PoolRecord {
        cluster,
        revision: Revision(asked.revision),
        pool: pool.clone(),
        owner: Owner::Volume(volume),
    });
    let upload = Upload { target, format, size_mib: Some(asked.size_mib), file, record };
    let origin = match asked.original {
        Some(original) => Origin::Volume(Box::new(locate(host, original).await?.2)),
        None => asked.foreign_image.map_or(Origin::Client, Origin::Foreign),
    };
    Ok(Receiving { host: Arc::clone(host), pool, upload, offset: asked.offset, origin, staging })
}

/// Finds out where the file of the image has to be in its storage pool.
pub(super) fn upload_image(host: &Arc<Host>, asked: v1::ImageUploadOrder) -> Result<Receiving, String> {
    let wrong = |e: Invalid| e.to_string();
    let image: ImageSpec = read(asked.image, "image").map_err(wrong)?;
    // The hash becomes the name of a file, so it must be a valid one.
    image.validate_file().map_err(wrong)?;
    let pool = image.pool.clone().ok_or("the image is not in a storage pool")?;
    let staging = Staging::of(host, &pool, None);
    let folder =
        staging.as_ref().map_or_else(|| host.pools.directory(&pool), |staging| Ok(staging.folder.clone()))?;
    let upload = Upload::of_image(&folder, image);
    let origin = if asked.unhashed { Origin::Unhashed } else { Origin::Client };
    Ok(Receiving { host: Arc::clone(host), pool, upload, offset: asked.offset, origin, staging })
}

impl Receiving {
    /// Receives data, and makes the volume or image once the file is complete. Received data stays if this is interrupted, but not if the
    /// file is refused.
    pub(super) async fn run(self, chunks: &Chunks, incoming: &mut Streaming<v1::TunnelChunk>) {
        if let Err(error) = self.receive(chunks, incoming).await {
            if error.code() == ErrorCode::InvalidArgument
                && let Err(error) = self.upload.reject().await
            {
                tracing::warn!(%error, "could not remove a file that was uploaded in vain");
            }
            refuse(chunks, error.code(), error.to_string()).await;
        }
    }

    async fn receive(
        &self,
        chunks: &Chunks,
        incoming: &mut Streaming<v1::TunnelChunk>,
    ) -> Result<(), UploadError> {
        self.refuse_unmounted().await?;
        let received = self.received(&self.upload).await?;
        say(chunks, received).await;
        if received.is_done {
            return Ok(());
        }
        let Some(bytes) = self.take_in(received.bytes, chunks, incoming).await? else { return Ok(()) };
        if matches!(self.origin, Origin::Client | Origin::Unhashed) && !self.upload.is_complete(bytes).await?
        {
            say(chunks, Received { bytes, ..Received::default() }).await;
            return Ok(());
        }
        let stage = Stage::new((0, "checking the file on the host"));
        let upload = tokio::select! {
            made = self.make(&stage) => made?,
            () = tell(&stage, chunks) => return Ok(()),
            // The client has gone. The next call has the volume made.
            _ = incoming.message() => return Ok(()),
        };
        tracing::info!(file = %upload.target.display(), "a volume or image was uploaded");
        let made_bytes = self.received(&upload).await?.made_bytes;
        let mut done = state(Received { bytes, is_done: true, made_bytes, ..Received::default() });
        done.upload.iter_mut().for_each(|state| state.sha256.clone_from(&upload.file.sha256));
        // The client may have gone.
        let _ = chunks.send(done).await;
        Ok(())
    }

    async fn received(&self, upload: &Upload) -> Result<Received, UploadError> {
        match &self.staging {
            Some(staging) => staging.received(upload).await,
            None => Ok(upload.look().await?),
        }
    }

    async fn refuse_unmounted(&self) -> Result<(), UploadError> {
        pool_watch::until_checked(&self.host, &self.pool).await;
        let mounted = pooled::refuse_unmounted(&self.host.pools, &self.pool).await;
        mounted.map_err(|away| UploadError::Away(away.to_string()))
    }

    /// Appends received data to the file, which has `bytes` bytes already. Returns its new size. None: the client has gone before the end.
    async fn take_in(
        &self,
        mut bytes: u64,
        chunks: &Chunks,
        incoming: &mut Streaming<v1::TunnelChunk>,
    ) -> Result<Option<u64>, UploadError> {
        let (mut writing, mut last_said) = (None::<Writing>, Instant::now());
        let is_whole = loop {
            let next = timeout(TELL_INTERVAL, incoming.message()).await;
            match next {
                Ok(Ok(Some(chunk))) if chunk.data.is_empty() => break true,
                Ok(Ok(Some(chunk))) => {
                    let mut open = match writing.take() {
                        Some(open) => open,
                        None => self.open(chunks).await?,
                    };
                    open.write(chunk.data).await?;
                    bytes = open.bytes;
                    writing = Some(open);
                }
                Ok(_) => break false,
                Err(_) => {}
            }
            if last_said.elapsed() >= RECEIVED_INTERVAL {
                // If the other end does not read now, the next number will do.
                let _ = chunks.try_send(state(Received { bytes, ..Received::default() }));
                last_said = Instant::now();
            }
        };
        if let Some(writing) = writing {
            writing.end().await?;
        }
        Ok(is_whole.then_some(bytes))
    }

    /// Opens the file once no other call has locked it.
    async fn open(&self, chunks: &Chunks) -> Result<Writing, UploadError> {
        let began = Instant::now();
        loop {
            // The wait for data may have been long, and the pool may be unmounted by now.
            self.refuse_unmounted().await?;
            if let Some(writing) = self.upload.begin(self.offset).await? {
                return Ok(writing);
            }
            if began.elapsed() > LOCK_TIMEOUT {
                return Err(UploadError::Busy);
            }
            let _ = chunks.try_send(progress(0, WAITING));
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    }

    /// Makes the volume or image, or waits for another call that does. Returns the upload that it was made by.
    async fn make(&self, stage: &Stage) -> Result<Upload, UploadError> {
        let began = Instant::now();
        let upload = match self.origin {
            Origin::Unhashed => self.upload.hashed(stage).await?,
            Origin::Client | Origin::Volume(_) | Origin::Foreign(_) => self.upload.clone(),
        };
        loop {
            let is_made = match &self.origin {
                Origin::Volume(original) => upload.copy(original, stage).await?,
                Origin::Foreign(image) => {
                    let staging = self.staging.as_ref().ok_or(VolumeError::Unsupported("adopt"))?;
                    return Box::pin(staging.adopt(&upload, image)).await.map(|()| upload);
                }
                Origin::Client | Origin::Unhashed => upload.finish(stage).await?,
            };
            if is_made {
                if let Some(staging) = &self.staging {
                    Box::pin(staging.deliver(&upload, stage)).await?;
                }
                return Ok(upload);
            }
            if began.elapsed() > MAKING_TIMEOUT {
                return Err(UploadError::Busy);
            }
            stage.send_replace((0, WAITING));
            tokio::time::sleep(LOCK_INTERVAL).await;
            self.refuse_unmounted().await?;
        }
    }
}

/// Sends the progress of making the volume, until the client has gone.
pub(super) async fn tell(stage: &Stage, chunks: &Chunks) {
    let mut news = stage.subscribe();
    loop {
        let (percent, doing) = *news.borrow_and_update();
        if chunks.send(progress(percent, doing)).await.is_err() {
            return;
        }
        // The progress is repeated even if nothing changed: the controller gives up a host that is silent for a minute.
        let _ = timeout(TELL_INTERVAL, news.changed()).await;
    }
}

async fn say(chunks: &Chunks, received: Received) {
    // The client may have gone.
    let _ = chunks.send(state(received)).await;
}

fn state(received: Received) -> v1::TunnelChunk {
    let Received { bytes: received_bytes, is_done: done, idle_s, made_bytes } = received;
    let upload =
        Some(v1::VolumeUploadState { received_bytes, done, idle_s, made_bytes, sha256: String::new() });
    v1::TunnelChunk { upload, ..Default::default() }
}

fn progress(percent: u64, doing: &str) -> v1::TunnelChunk {
    let percent = u32::try_from(percent).unwrap_or(100);
    let progress = Some(v1::DiskCopyProgress { percent, doing: doing.to_owned() });
    v1::TunnelChunk { progress, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use dunlin_model::pool_kind::PoolKind;
    use dunlin_model::vm::{Disk, DiskSource};
    use dunlin_storage::pool_kinds::volume_verbs;
    use dunlin_storage::pools::both_files;

    use super::*;

    /// A volume is read from the only file that it has, full or linked. If it has both, the download is refused.
    #[tokio::test]
    async fn a_linked_volume_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let name: Name = "data".parse().unwrap();
        let [full, linked] = both_files(&folder.path().join("volume.qcow2"));
        let (pool, disk) =
            (volume_verbs(PoolKind::Directory), Disk::new(name.clone(), DiskSource::EmptyMib(1)));
        let found = async || {
            find(&name, &*pool, [&full, &linked].map(|path| pool.at(&disk, path)))
                .await
                .map(|volume| volume.path)
        };
        let refused = found().await.unwrap_err();
        assert!(refused.contains("has no data yet"), "{refused}");
        std::fs::write(&linked, "").unwrap();
        assert_eq!(found().await.as_ref(), Ok(&linked));
        std::fs::write(&full, "").unwrap();
        let refused = found().await.unwrap_err();
        assert!(refused.contains("volume+linked.qcow2 is left over"), "{refused}");
        std::fs::remove_file(&linked).unwrap();
        assert_eq!(found().await.as_ref(), Ok(&full));
    }
}
