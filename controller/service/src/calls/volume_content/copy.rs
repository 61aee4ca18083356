//! Copies of volumes. One host that has both storage pools reads the original and writes the copy, so no data pass the controllers.

use std::sync::Arc;

use dunlin_model::ceph::ForeignImage;
use dunlin_model::host::Host;
use dunlin_model::local_pool::is_local;
use dunlin_model::pool::Pool;
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Fault, HostId};
use dunlin_state::State;
use tokio_util::sync::CancellationToken;

use super::download::refuse_unfit;
use super::{host_of, host_with, hosts_with, upload};
use crate::calls::node::Node;
use crate::fault;
use crate::hosts::UploadParts;

/// The host that can make the copy now, with its name.
pub(in crate::calls) fn host_for(
    state: &State,
    original: &Volume,
    copy: &VolumeSpec,
) -> Result<(HostId, String), Fault> {
    refuse_unfit(state, original)?;
    // These say best why a volume or a pool is out of reach.
    host_of(state, original)?;
    if !is_local(&copy.pool) {
        host_with(state, &copy.pool, 0)?;
    }
    let reach = |spec: &VolumeSpec| -> Result<Vec<&Host>, Fault> {
        Ok(match &spec.host {
            Some(name) => vec![state.find::<Host>(name).map_err(fault::rejected)?],
            None => hosts_with(state, state.find::<Pool>(&spec.pool).map_err(fault::rejected)?),
        })
    };
    let (readers, writers) = (reach(&original.spec)?, reach(copy)?);
    let both = readers
        .into_iter()
        .filter(|host| writers.iter().any(|other| other.metadata.uid == host.metadata.uid));
    let host = both.min_by_key(|host| host.metadata.uid.0.as_u128() ^ original.metadata.uid.0.as_u128()).ok_or_else(|| {
        let message = format!(
            "no host has both volume {} and the storage for its copy; copy it to a shared storage pool, and move the copy with `dunlin volume move`",
            original.metadata.name
        );
        Fault::new(ErrorCode::WrongState, message)
    })?;
    Ok((host.metadata.uid, host.metadata.name.to_string()))
}

/// Has a host fill `copy`, which waits for its data. That it is complete is committed before the last message is returned.
pub(in crate::calls) async fn fill(
    node: &Arc<Node>,
    original: &Volume,
    copy: &Volume,
) -> Result<UploadParts, Fault> {
    let (host, over) = (host_for(&node.replica.read(), original, &copy.spec)?, CancellationToken::new());
    let parts = node.sessions.agent(&host)?.copy_volume(&host.1, original, copy, &over).await?;
    Ok(upload::settled(node, copy.metadata.uid, parts, over))
}

/// The same for a volume that is to build on an RBD image.
pub(in crate::calls) async fn adopt(
    node: &Arc<Node>,
    host: &(HostId, String),
    image: &ForeignImage,
    volume: &Volume,
) -> Result<UploadParts, Fault> {
    let over = CancellationToken::new();
    let parts = node.sessions.agent(host)?.adopt_volume(&host.1, image, volume, &over).await?;
    Ok(upload::settled(node, volume.metadata.uid, parts, over))
}
