//! Sends a listing or a file from a backup through a tunnel.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::backup_files::{BackupFilesOrder, BackupFilesPart};
use dunlin_model::capabilities::{Accel, DriverName};
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::v1;
use dunlin_storage::backup_files::Response;

use super::{Chunks, refuse};
use crate::host::Host;

/// Longest silence in a tunnel: well below the minute after which the leader gives up.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn open(host: &Arc<Host>, order: v1::BackupFilesOrder) -> Result<Response, Fault> {
    let order = BackupFilesOrder::try_from(order)?;
    let away = |why| Fault::new(ErrorCode::Unavailable, format!("storage pool {}: {why}", order.pool));
    let store = host.pools.store(&order.pool).map_err(away)?;
    let (response, session) = host.backup_files.request(store.clone(), order)?;
    if let Some(session) = session {
        let has_kvm =
            host.probes.borrow().get(&DriverName::Qemu).is_some_and(|qemu| qemu.can_run(Accel::Kvm));
        let owner = Arc::clone(host);
        host.spawn(async move {
            Box::pin(session.run(has_kvm)).await;
            owner.pools.report_damage(&store).await;
        });
    }
    Ok(response)
}

pub(super) async fn serve(response: Result<Response, Fault>, chunks: &Chunks) {
    if let Err(fault) = async { relay(response?, chunks).await }.await {
        refuse(chunks, fault.code, fault.message).await;
    }
}

async fn relay(mut response: Response, chunks: &Chunks) -> Result<(), Fault> {
    loop {
        let part = match tokio::time::timeout(HEARTBEAT_INTERVAL, response.recv()).await {
            Ok(Some(part)) => part?,
            Ok(None) => return Ok(()),
            Err(_) => BackupFilesPart::Heartbeat,
        };
        let chunk = v1::TunnelChunk { backup_files: Some(part.into()), ..Default::default() };
        if chunks.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}
