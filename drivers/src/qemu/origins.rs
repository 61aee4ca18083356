//! Serves the origins of a guest's disks, each on a socket in its [shared folder](super::shared_folder). QEMU connects again by itself
//! when a later agent listens there.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use dunlin_model::Name;
use dunlin_model::fnv::Fnv;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::origin_map;
use super::shared_folder::SharedFolder;
use crate::hypervisor::SharedOrigin;
use crate::nbd::OriginServer;
use crate::on_own_thread;

/// How long reads wait for an agent that restarts, s. Then the guest is paused.
const RECONNECT_S: u32 = 15;

/// Dropping it ends the servers.
#[derive(Debug, Default)]
pub(super) struct Origins(BTreeMap<Name, (Arc<OriginServer>, JoinSet<()>)>);

/// The path of a socket has room for little more than 100 bytes.
fn socket(disk: &Name) -> String {
    format!("origin-{:016x}", Fnv::of(disk.as_str().as_bytes()))
}

fn map_file(disk: &Name) -> String {
    format!("{}.map", socket(disk))
}

/// The block node by which QEMU reads the origin of a disk.
pub(super) fn node(disk: &Name) -> Value {
    let server = json!({ "type": "unix", "path": socket(disk) });
    json!({
        "driver": "qcow2", "node-name": socket(disk), "read-only": true, "l2-cache-size": 2 * origin_map::CLUSTER_BYTES,
        "file": { "driver": "file", "filename": map_file(disk), "locking": "off" },
        "data-file": { "driver": "nbd", "server": server, "reconnect-delay": RECONNECT_S },
    })
}

/// Writes the [map](origin_map) that the node needs.
pub(super) async fn write_map(folder: &SharedFolder, disk: &Name, origin: SharedOrigin) -> io::Result<()> {
    let file = folder.create(&map_file(disk))?;
    on_own_thread(move || origin_map::write(&file, &*origin)).await
}

impl Origins {
    /// Starts the server of a disk, unless one runs that treats damage alike.
    pub(super) fn serve(
        &mut self,
        folder: &SharedFolder,
        disk: &Name,
        origin: SharedOrigin,
    ) -> io::Result<()> {
        if self.0.get(disk).is_some_and(|(server, _)| server.skips_damage() == origin.skips_damage()) {
            return Ok(());
        }
        let (listener, server) = (folder.listen(&socket(disk))?, Arc::new(OriginServer::new(origin)));
        let (own, mut task) = (Arc::clone(&server), JoinSet::new());
        task.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Err(error) = own.serve(stream).await {
                    tracing::debug!(%error, "the connection to the origin of a disk has ended");
                }
            }
        });
        self.0.insert(disk.clone(), (server, task));
        Ok(())
    }

    pub(super) fn problem(&self, disk: &Name) -> String {
        self.0.get(disk).map(|(server, _)| server.problem()).unwrap_or_default()
    }

    pub(super) fn end(&mut self, disk: &Name) {
        self.0.remove(disk);
    }
}
