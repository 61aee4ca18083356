//! Finds the data of an image on this host: downloaded from the controllers, or in the storage pool that alone has it.

use std::path::PathBuf;

use dunlin_model::Name;
use dunlin_model::image::ImageSpec;

use super::{Need, Source, VolumeError, Volumes, bytes_of};
use crate::durable;
use crate::images::{Images, Tell};
use crate::pools::bases;

/// An image as the source of a disk.
pub(super) async fn source(
    volumes: &Volumes,
    need: Need<'_>,
    (name, image): (&Name, &ImageSpec),
    images: &Images,
    tell: Tell<'_>,
) -> Result<Source, VolumeError> {
    if let Some(pool) = &image.pool
        && let Some(kept) = volumes.kept_image(need.pools, pool, &image.sha256)?
    {
        // This makes its device appear on the host. The copy reports one that is missing.
        if kept.volume.network.is_none() {
            kept.find().await?;
        }
        volumes.refuse_replaced(&kept, image).await?;
        return Ok(Source::Volume(Box::new(kept.volume)));
    }
    Ok(Source::Copy { image: get(need, (name, image), images, tell).await?, format: image.format })
}

/// The file of an image, which is downloaded if it is not here.
pub(super) async fn get(
    need: Need<'_>,
    (name, image): (&Name, &ImageSpec),
    images: &Images,
    tell: Tell<'_>,
) -> Result<PathBuf, VolumeError> {
    match in_pool(need, name, image).await? {
        Some(file) => Ok(file),
        None => Ok(images.get(name, image, tell).await?),
    }
}

/// The size of the image's disk, bytes.
pub(super) async fn disk_bytes(
    need: Need<'_>,
    (name, image): (&Name, &ImageSpec),
    images: &Images,
) -> Result<u64, VolumeError> {
    let Some(file) = in_pool(need, name, image).await? else {
        return Ok(images.disk_bytes(name, image).await?);
    };
    let format = bases::format_of(image.format);
    let read = durable::in_time(move || bytes_of(&file, format)).await;
    read.map_err(|source| VolumeError::Io { disk: format!("of image {name}"), source })
}

/// The image's file in the storage pool that has its data. None: the controllers have it.
async fn in_pool(need: Need<'_>, name: &Name, image: &ImageSpec) -> Result<Option<PathBuf>, VolumeError> {
    let Some(pool) = &image.pool else { return Ok(None) };
    let refuse = |why: String| VolumeError::Pool { pool: pool.clone(), why };
    let directory = need.pools.directory(pool);
    let directory =
        directory.map_err(|why| refuse(format!("{why}; it holds the only copy of image {name}")))?;
    let file = bases::path_in(&directory, image);
    let there = file.clone();
    match durable::in_time(move || there.try_exists()).await {
        Ok(true) => Ok(Some(file)),
        Ok(false) => Err(refuse(format!("the data of image {name} is missing: {}", file.display()))),
        Err(e) => Err(refuse(format!("{}: {e}", file.display()))),
    }
}
