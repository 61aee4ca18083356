//! Receives an encrypted backup of the cluster through a tunnel, and stores it in a storage pool.

use std::io;

use dunlin_model::cluster_backup::{ClusterBackupOrder, FILE_BYTES_MAX};
use dunlin_model::invalid::in_range;
use dunlin_model::{ErrorCode, Invalid};
use dunlin_proto::v1;
use dunlin_storage::backups::Store;
use dunlin_storage::durable;
use tonic::Streaming;

use super::backup_files::HEARTBEAT_INTERVAL;
use super::{Chunks, refuse};
use crate::host::Host;

pub(super) struct Receiving {
    store: Store,
    order: ClusterBackupOrder,
}

pub(super) fn open(host: &Host, order: v1::ClusterBackupOrder) -> Result<Box<Receiving>, String> {
    let order = ClusterBackupOrder::try_from(order).map_err(|e: Invalid| e.to_string())?;
    in_range("size_bytes", order.backup.size_bytes, 1..=FILE_BYTES_MAX).map_err(|e| e.to_string())?;
    Ok(Box::new(Receiving { store: host.pools.store(&order.pool)?, order }))
}

impl Receiving {
    pub(super) async fn run(self, chunks: &Chunks, incoming: &mut Streaming<v1::TunnelChunk>) {
        let Self { store, order } = self;
        let mut file = Vec::new();
        while (file.len() as u64) < order.backup.size_bytes {
            let Ok(Some(chunk)) = incoming.message().await else { return };
            file.extend(chunk.data);
        }
        let stored = durable::on_own_thread(move || {
            store.store_cluster_backup(&order, file).map_err(io::Error::other)
        });
        match with_heartbeats(chunks, stored).await {
            Ok(()) => {
                let upload = Some(v1::VolumeUploadState { done: true, ..Default::default() });
                // The leader may have gone.
                let _ = chunks.send(v1::TunnelChunk { upload, ..Default::default() }).await;
            }
            Err(error) => refuse(chunks, ErrorCode::WrongState, error.to_string()).await,
        }
    }
}

/// Sends empty chunks while a slow bucket takes the file, so that the leader keeps waiting.
async fn with_heartbeats(chunks: &Chunks, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut work).await {
            return result;
        }
        chunks.send(v1::TunnelChunk::default()).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
}
