//! Uploads of image data over gRPC.

use dunlin_model::Fault;
use dunlin_proto::{OrFault as _, v1};
use dunlin_service::blob::{Blob, Part};
use dunlin_service::calls::blobs::{self, Received};
use dunlin_service::calls::{Call, Node};
use futures_util::{StreamExt as _, stream};
use tonic::Streaming;

/// Receives an upload. Its first message says whether it can be continued.
pub(super) async fn upload(
    node: &Node,
    call: &Call,
    mut client: Streaming<v1::BlobChunk>,
) -> Result<v1::BlobInfo, Fault> {
    let first = call.within(async { client.message().await.or_fault() }).await?.unwrap_or_default();
    let part =
        first.part.map(|v1::BlobPart { upload, offset, size_bytes }| Part { upload, offset, size_bytes });
    let chunks =
        stream::iter([Ok(first.data)]).chain(client.map(|chunk| chunk.map(|chunk| chunk.data).or_fault()));
    Ok(match blobs::upload(node, call, part.as_ref(), chunks).await? {
        Received::Whole(blob) => info(&blob),
        Received::Part(size_bytes) => v1::BlobInfo { size_bytes, ..v1::BlobInfo::default() },
    })
}

pub(super) fn info(blob: &Blob) -> v1::BlobInfo {
    v1::BlobInfo { sha256: blob.digest.to_string(), size_bytes: blob.size_bytes, present: true }
}
