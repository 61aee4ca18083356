//! Serves the order to copy an image to another storage pool: sends the progress, and then the size of the copy.

use std::sync::Arc;

use dunlin_model::image::ImageSpec;
use dunlin_model::vm::sector::SECTOR_BYTES;
use dunlin_model::{ErrorCode, Invalid, Name};
use dunlin_proto::{read, v1};
use dunlin_storage::transfers::uploads::Stage;

use super::{Chunks, refuse, volume};
use crate::host::Host;

const DOING: &str = "copying it to its new pool";

pub(super) struct Copying {
    host: Arc<Host>,
    image: ImageSpec,
    to: Name,
}

pub(super) fn open(host: &Arc<Host>, order: v1::ImageCopyOrder) -> Result<Copying, String> {
    let parse = || {
        let image: ImageSpec = read(order.image, "image")?;
        // The hash becomes the name of a file.
        image.validate()?;
        Ok(Copying { host: Arc::clone(host), image, to: read(order.to, "to")? })
    };
    parse().map_err(|invalid: Invalid| invalid.to_string())
}

impl Copying {
    pub(super) async fn serve(&self, chunks: &Chunks) {
        let stage = Stage::new((0, DOING));
        let copied = tokio::select! {
            copied = Box::pin(self.run(&stage)) => copied,
            () = volume::tell(&stage, chunks) => return,
        };
        match copied {
            // The leader may have gone.
            Ok(copy) => drop(chunks.send(v1::TunnelChunk { copy: Some(copy), ..Default::default() }).await),
            Err(error) => refuse(chunks, ErrorCode::WrongState, error).await,
        }
    }

    async fn run(&self, stage: &Stage) -> Result<v1::DiskCopy, String> {
        let (Self { host, image, to }, volumes) = (self, &self.host.volumes);
        let pool = image.pool.as_ref().ok_or("the image is not in a storage pool")?;
        let find = async |pool| volumes.find_image(&host.pools, pool, image).await.map_err(|e| e.to_string());
        let (from, bytes) =
            find(pool).await?.ok_or_else(|| format!("storage pool {pool} does not have the image"))?;
        if !host.pools.is_block_storage(Some(pool)) && bytes != image.size_bytes {
            return Err(format!(
                "{} is damaged: it has {bytes} bytes, not {}",
                from.path.display(),
                image.size_bytes
            ));
        }
        let disk_bytes = from.disk_file().size_bytes().await.map_err(|e| e.message)?;
        // Linked disks in block storage build on the very volume, so that cannot be replaced.
        let is_in_block_storage = host.pools.is_block_storage(Some(to));
        if !is_in_block_storage || find(to).await?.is_none() {
            host.refuse_full(&from.path, &from.disk, Some(to)).await?;
            let progress = |percent| {
                stage.send_replace((percent, DOING));
            };
            volumes
                .copy_image(&host.pools, (&from, image), to, &progress)
                .await
                .map_err(|e| e.to_string())?;
        }
        let (copy, size_bytes) = find(to).await?.ok_or("the copy has been removed")?;
        if is_in_block_storage
            && size_bytes.div_ceil(SECTOR_BYTES.into()) != disk_bytes.div_ceil(SECTOR_BYTES.into())
        {
            let name = volumes.pool(&host.pools, Some(to)).native_name(&copy.path);
            return Err(format!(
                "{} has {size_bytes} bytes, not {disk_bytes}; remove it once no disk builds on it",
                name.display()
            ));
        }
        Ok(v1::DiskCopy { size_bytes, offset: size_bytes, disk_bytes, ..Default::default() })
    }
}
