//! Copies an image from one storage pool to another, whatever their kinds.

use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use dunlin_model::Name;
use dunlin_model::image::ImageSpec;
use dunlin_model::vm::{Disk, DiskSource};

use super::files::with_file;
use super::{Files, OnProgress, Volume, VolumeError, VolumeVerbs as _, Volumes, convert, pooled};
use crate::durable;
use crate::pools::{Pools, bases};

impl Volumes {
    /// The copy of an image in a pool, and its size there, bytes. It is not removed for a while, even if the cluster does not need it yet.
    pub async fn find_image(
        &self,
        pools: &Pools,
        pool: &Name,
        image: &ImageSpec,
    ) -> Result<Option<(Volume, u64)>, VolumeError> {
        pooled::refuse_unmounted(pools, pool).await?;
        let (bytes, volume) = match self.kept_image(pools, pool, &image.sha256)? {
            Some(kept) => {
                self.refuse_replaced(&kept, image).await?;
                (kept.find().await?, kept.volume)
            }
            None => {
                let file = file_of(pools, pool, image)?;
                (with_file(&file, |path| bases::find(path, Some(UNIX_EPOCH))).await?, file)
            }
        };
        Ok(bytes.map(|bytes| (volume, bytes)))
    }

    /// Writes the image, whose data `from` has, to a pool. A file that is there is replaced, and linked disks keep that. Dropping the call
    /// cancels it.
    pub async fn copy_image(
        &self,
        pools: &Pools,
        (from, image): (&Volume, &ImageSpec),
        to: &Name,
        progress: OnProgress<'_>,
    ) -> Result<(), VolumeError> {
        if let Some(kept) = self.kept_image(pools, to, &image.sha256)? {
            return kept.import(&from.disk_file(), progress).await.map(drop);
        }
        let (files, file) = (Files::default(), file_of(pools, to, image)?);
        let unfinished = Unfinished(with_file(&file, bases::half_made).await?);
        let draft = Volume { path: unfinished.0.clone(), ..file.clone() };
        match pools.is_block_storage(from.disk.pool.as_ref()) {
            true => convert(&files, (&from.disk_file(), &draft), 0, progress).await?,
            // Byte for byte: it may be a kernel.
            false => files.copy(from, &draft, 0, progress).await?,
        }
        let base = file.path.clone();
        durable::on_own_thread(move || bases::replace(&draft.path, &base)).await.map_err(|e| file.io_error(e))
    }
}

/// Removes a file unless it has been renamed. That of an agent which is killed is left to the next sweep.
struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // Its storage may hang.
        drop(std::thread::Builder::new().spawn(move || durable::remove(&path)));
    }
}

/// The file of an image in a pool with a directory, whether or not it exists.
fn file_of(pools: &Pools, pool: &Name, image: &ImageSpec) -> Result<Volume, VolumeError> {
    let directory = pools.directory(pool).map_err(|why| VolumeError::Pool { pool: pool.clone(), why })?;
    let disk = Disk::new("image".parse().expect("it is a name"), DiskSource::EmptyMib(1));
    let disk = Disk { pool: Some(pool.clone()), format: bases::format_of(image.format), ..disk };
    Ok(Volume::file(&disk, bases::path_in(&directory, image)))
}
