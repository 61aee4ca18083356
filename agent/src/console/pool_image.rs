//! Checks that a storage pool has the data of an image, before the cluster accepts that image: otherwise nobody would notice before a VM
//! needs it.

use std::io;
use std::path::Path;

use dunlin_drivers::disk_file::{self, Kind};
use dunlin_model::Invalid;
use dunlin_model::desired::PoolOrder;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_proto::{read, v1};
use dunlin_storage::durable;
use dunlin_storage::pool_kinds::directory::marker;
use dunlin_storage::pools::bases;
use dunlin_storage::volumes::{bytes_of, pooled};

use crate::host::Host;
use crate::storage_tasks::pool_watch;

/// Refuses an image whose file in the storage pool is missing or differs from the spec. Returns the size of its disk, bytes.
pub(super) async fn check(host: &Host, asked: v1::ImageSpec) -> Result<u64, String> {
    let read = read(asked, "image").and_then(|image: ImageSpec| image.validate().map(|()| image));
    let image = read.map_err(|e: Invalid| e.to_string())?;
    let pool = image.pool.clone().ok_or("the image is not in a storage pool")?;
    pool_watch::until_checked(host, &pool).await;
    pooled::refuse_unmounted(&host.pools, &pool).await.map_err(|e| e.to_string())?;
    if let Some(kept) =
        host.volumes.kept_image(&host.pools, &pool, &image.sha256).map_err(|e| e.to_string())?
    {
        host.volumes.refuse_replaced(&kept, &image).await.map_err(|e| e.to_string())?;
        let found = kept.find().await.map_err(|e| e.to_string())?;
        return found.ok_or_else(|| format!("storage pool {pool} does not have the image"));
    }
    let directory = host.pools.directory(&pool)?;
    let order = host.pools.orders.borrow().by_name.get(&pool).cloned().ok_or("there is no such pool")?;
    let looked = durable::in_time(move || look(&directory, &order, &image)).await;
    let looked = looked.map_err(|e| format!("storage pool {pool}: {e}"))?;
    looked.map_err(|why| format!("storage pool {pool} does not have the image: {why}"))
}

/// Refuses an RBD image on which no volume of the pool can build. Returns its size, bytes.
pub(super) async fn check_foreign(host: &Host, order: v1::ForeignImageOrder) -> Result<u64, String> {
    let pool = read(order.pool, "pool").map_err(|e| e.to_string())?;
    host.pools.ready(&pool)?;
    let verbs = host.volumes.pool(&host.pools, Some(&pool));
    let images = verbs.foreign_images().ok_or("the pool is not in Ceph")?;
    images.check(&order.image).await.map_err(|e| e.to_string())
}

/// The size of the image's disk, bytes, or what is wrong with its file. Only the first bytes are read, because a user waits.
fn look(directory: &Path, order: &PoolOrder, image: &ImageSpec) -> io::Result<Result<u64, String>> {
    let since = marker::known_since(directory, order)?;
    let (path, format) = (bases::path_in(directory, image), image.format);
    let why = match bases::find(&path, since)? {
        None => "is missing".to_owned(),
        Some(bytes) if bytes != image.size_bytes => format!("has {bytes} bytes, not {}", image.size_bytes),
        Some(_) if format != ImageFormat::Raw && disk_file::kind_by_head(&path)? != Kind::Disk(format) => {
            format!("is not in the format {}", format.as_str())
        }
        Some(_) => match disk_file::other_files(&path, format)? {
            Some(other) => format!("needs {other}"),
            None => return bytes_of(&path, bases::format_of(format)).map(Ok),
        },
    };
    Ok(Err(format!("{} {why}", path.display())))
}

#[cfg(test)]
mod tests {
    use dunlin_storage::fixtures::pool_order;
    use serde_json::json;

    use super::*;

    /// An image is accepted only if the pool has a file with its hash, size and format.
    #[test]
    fn an_image_is_there_or_refused() {
        let pool = tempfile::tempdir().unwrap();
        let order = pool_order(0, pool.path());
        let check = |format: &str, size_bytes: u64, problem: &str| {
            let spec = json!({"format": format, "sha256": "ab".repeat(32), "size_bytes": size_bytes, "pool": "share"});
            let image: ImageSpec = serde_json::from_value(spec).unwrap();
            match look(pool.path(), &order, &image).unwrap() {
                Ok(disk_bytes) => assert_eq!((disk_bytes, problem), (size_bytes, "")),
                Err(found) => assert!(!problem.is_empty() && found.contains(problem), "{found}"),
            }
        };
        check("raw", 4, "is missing");
        let images = pool.path().join("images");
        std::fs::create_dir(&images).unwrap();
        for format in ["raw", "qcow2"] {
            std::fs::write(images.join(format!("{}.{format}", "ab".repeat(32))), "data").unwrap();
        }
        check("raw", 4, "");
        check("raw", 5, "has 4 bytes, not 5");
        check("qcow2", 4, "is not in the format qcow2");
    }
}
