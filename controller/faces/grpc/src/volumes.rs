//! Uploads and downloads volumes over gRPC, and uploads images for storage pools.

use std::sync::Arc;

use dunlin_model::Fault;
use dunlin_proto::{GrpcFault as _, OrFault as _, read, v1};
use futures_util::{Stream, StreamExt as _, stream};
use tonic::Streaming;

use super::translate::Of as _;
use super::{Streamed, cut_short};
use dunlin_service::calls::volume_content::{self, Becomes, UploadQuery, VolumeQuery};
use dunlin_service::calls::{Call, Node};
use dunlin_service::hosts::{UploadData, UploadPart, UploadState};

pub(super) async fn download(
    node: &Arc<Node>,
    call: &Call,
    asked: v1::DownloadVolumeRequest,
) -> Result<Streamed<v1::SnapshotDiskChunk>, Fault> {
    // As with consoles, one that was passed on counts for its client at the other controller.
    let place = node.streams.enter(call.client.filter(|_| !call.forwarded))?;
    let v1::DownloadVolumeRequest { volume, sha256, offset, raw } = asked;
    let parts = volume_content::read(node, call, &VolumeQuery { volume, sha256, offset, raw }).await?;
    Ok(Box::pin(parts.map(move |part| {
        let _held = &place;
        part.map(v1::SnapshotDiskChunk::of).map_err(Fault::into_status)
    })))
}

/// Receives an upload. Its first message names the volume or image, and may have data too.
pub(super) async fn upload(
    node: &Arc<Node>,
    call: &Call,
    mut client: Streaming<v1::UploadVolumeRequest>,
) -> Result<Streamed<v1::UploadVolumeResponse>, Fault> {
    let place = node.streams.enter(call.client.filter(|_| !call.forwarded))?;
    let first = call.within(async { client.message().await.or_fault() }).await?;
    let first = first.ok_or_else(|| cut_short("it named a volume or an image"))?;
    let v1::UploadVolumeRequest { volume, offset, data, image } = first;
    let becomes = match image {
        Some(image) => Becomes::Image(Box::new(read(image, "image")?)),
        None => Becomes::Volume(volume),
    };
    let rest = client.map(|message| message.map(|message| message.data).or_fault());
    let data: UploadData = Box::pin(stream::iter([Ok(data)]).chain(rest));
    let parts = volume_content::upload(node, call, &UploadQuery { becomes, offset }, data).await?;
    Ok(Box::pin(parts.map(move |part| {
        let _held = &place;
        part.map(response).map_err(Fault::into_status)
    })))
}

/// An upload as the requests that a client would send. If the data break off, they just end: the host keeps what it has.
pub(super) fn messages(
    asked: UploadQuery,
    data: UploadData,
) -> impl Stream<Item = v1::UploadVolumeRequest> + Send + 'static {
    let UploadQuery { becomes, offset } = asked;
    let (volume, image) = match becomes {
        Becomes::Volume(volume) => (volume, None),
        Becomes::Image(image) => (String::new(), Some((*image).into())),
    };
    let first = v1::UploadVolumeRequest { volume, offset, data: Vec::new(), image };
    let rest = data.filter_map(|piece| async move {
        let data = piece.ok()?;
        Some(v1::UploadVolumeRequest { data, ..v1::UploadVolumeRequest::default() })
    });
    stream::iter([first]).chain(rest)
}

fn response(part: UploadPart) -> v1::UploadVolumeResponse {
    match part {
        UploadPart::Making { percent, doing } => {
            let progress = Some(v1::DiskCopyProgress { percent, doing });
            v1::UploadVolumeResponse { progress, state: None }
        }
        UploadPart::State(UploadState { received_bytes, done, idle_s, made_bytes, sha256 }) => {
            let state = Some(v1::VolumeUploadState { received_bytes, done, idle_s, made_bytes, sha256 });
            v1::UploadVolumeResponse { progress: None, state }
        }
    }
}

/// Reads the answer of another controller.
pub(super) fn part(said: v1::UploadVolumeResponse) -> UploadPart {
    match said.state {
        Some(v1::VolumeUploadState { received_bytes, done, idle_s, made_bytes, sha256 }) => {
            UploadPart::State(UploadState { received_bytes, done, idle_s, made_bytes, sha256 })
        }
        None => {
            let v1::DiskCopyProgress { percent, doing } = said.progress.unwrap_or_default();
            UploadPart::Making { percent, doing }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages of a host are the same after another controller has passed them on.
    #[test]
    fn parts_are_passed_on() {
        let state =
            UploadState { received_bytes: 7, done: true, idle_s: 3, made_bytes: 9, sha256: "ab".to_owned() };
        for said in
            [UploadPart::State(state), UploadPart::Making { percent: 7, doing: "checking".to_owned() }]
        {
            assert_eq!(part(response(said.clone())), said);
        }
    }
}
