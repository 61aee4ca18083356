//! Images in storage pools: has a host check whether their data are there, or receive them.

use dunlin_model::Fault;
use dunlin_model::image::ImageSpec;
use dunlin_proto::v1;
use dunlin_service::hosts::{UploadData, UploadParts};
use tokio_util::sync::CancellationToken;

use super::connection::{AgentConnection, listen};
use super::snapshot_disks::said_by;
use super::volumes::send;

/// Has a host check that storage has the image that `order` describes. Returns the size of the disk in the image, bytes.
pub(super) async fn check(agent: &AgentConnection, host: &str, order: v1::OpenTunnel) -> Result<u64, Fault> {
    let dialled = agent.dial_back(host, order).await.map_err(|fault| said_by(host, fault))?;
    // The answer is complete.
    drop(listen(dialled.to_agent));
    Ok(dialled.disk_bytes)
}

/// Sends the file of an image to a host, from `offset` on, for the storage pool that is to keep it.
pub(super) async fn upload(
    agent: &AgentConnection,
    host: &str,
    (image, unhashed, offset): (&ImageSpec, bool, u64),
    data: UploadData,
) -> Result<UploadParts, Fault> {
    let order = Box::new(v1::ImageUploadOrder { image: Some(image.clone().into()), offset, unhashed });
    let order = v1::OpenTunnel { image_upload: Some(order), ..v1::OpenTunnel::default() };
    send(agent, host, order, (data, &CancellationToken::new())).await
}
