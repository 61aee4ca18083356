//! Tells the leader whether this host has a file.

use std::sync::Arc;

use dunlin_proto::v1;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_storage::durable;
use tokio::sync::mpsc;

use crate::host::Host;

/// Responds beside the session, because the file may be on a share that does not answer.
pub(super) fn measure(
    host: &Arc<Host>,
    v1::MeasureFile { id, path }: v1::MeasureFile,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let outgoing = outgoing.downgrade();
    host.spawn(async move {
        let found = durable::in_time(move || std::fs::metadata(path)).await;
        let size_bytes = found.ok().filter(std::fs::Metadata::is_file).map(|file| file.len());
        if let Some(outgoing) = outgoing.upgrade() {
            let message = Some(Up::FileMeasured(v1::FileMeasured { id, size_bytes }));
            // Without a response the file counts as missing.
            let _ = outgoing.send(v1::FromAgent { message }).await;
        }
    });
}
