//! Serves the order to fetch a URL: sends the progress, and then the image, without its data if a storage pool keeps it.

use dunlin_model::Name;
use dunlin_model::workflow::ImageImport;
use dunlin_proto::{read, v1};
use dunlin_storage::transfers::fetch::{Fetch, Fetched};
use dunlin_storage::transfers::uploads::Stage;

use super::{Chunks, refuse, snapshot_disk, volume};
use crate::host::Host;

pub(super) async fn open(host: &Host, order: v1::ImageFetchOrder) -> Result<Fetch, String> {
    let import: ImageImport = read(order.import, "import").map_err(|e| e.to_string())?;
    let pool = snapshot_disk::place(host, import.pool.as_ref().map_or("", Name::as_str)).await?;
    let (pool, folder) = (pool.map(|(_, directory)| directory), host.disk_copies.folder().to_owned());
    Ok(Fetch { import, size_bytes_max: order.size_bytes_max, folder, pool })
}

pub(super) async fn serve(fetch: &Fetch, chunks: &Chunks) {
    let stage = Stage::new((0, "downloading"));
    let fetched = tokio::select! {
        fetched = fetch.run(&stage) => fetched,
        () = volume::tell(&stage, chunks) => return,
    };
    let Fetched { sha256, size_bytes, format, file } = match fetched {
        Ok(fetched) => fetched,
        Err(error) => return refuse(chunks, error.code(), error.to_string()).await,
    };
    let (offset, format) =
        (if file.is_some() { 0 } else { size_bytes }, v1::ImageFormat::from(format).into());
    let copy = Some(v1::DiskCopy { sha256, size_bytes, offset, disk_bytes: 0, format });
    if let (Ok(()), Some(file)) = (chunks.send(v1::TunnelChunk { copy, ..Default::default() }).await, file) {
        snapshot_disk::send_from(&file, 0..size_bytes, chunks).await;
    }
}
