//! Reads volumes from the hosts that have their pools, and sends uploads to them. Nothing is stored here: a piece is read when the one
//! before it was passed on.

use dunlin_model::ceph::ForeignImage;
use dunlin_model::recovery::VolumeRecord;
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::{OrFault as _, Wire as _, v1};
use dunlin_service::hosts::{DiskParts, UploadData, UploadPart, UploadParts, UploadState};
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use super::connection::AgentConnection;
use super::snapshot_disks::{SILENCE_MAX, read_copy, said_by};
use super::tunnels::ToAgentStream;

/// Has a host copy a volume, and returns the copy.
pub(super) async fn read(
    agent: &AgentConnection,
    host: &str,
    volume: &Volume,
    (sha256, offset): (String, u64),
    raw: bool,
) -> Result<DiskParts, Fault> {
    let order = v1::VolumeDownloadOrder { sha256, offset, raw, ..download_order(volume) };
    let order = v1::OpenTunnel { volume_download: Some(order), ..v1::OpenTunnel::default() };
    read_copy(agent, host, order).await
}

fn download_order(Volume { metadata, spec, .. }: &Volume) -> v1::VolumeDownloadOrder {
    v1::VolumeDownloadOrder {
        volume: metadata.uid.to_string(),
        name: metadata.name.to_string(),
        pool: spec.pool.to_string(),
        format: spec.format.to_wire(),
        ..v1::VolumeDownloadOrder::default()
    }
}

/// Has a host make a volume from another one. Ends when the token is cancelled.
pub(super) async fn copy(
    agent: &AgentConnection,
    host: &str,
    (original, copy): (&Volume, &Volume),
    over: &CancellationToken,
) -> Result<UploadParts, Fault> {
    let order = v1::VolumeUploadOrder { original: Some(download_order(original)), ..upload_order(copy) };
    let order = v1::OpenTunnel { volume_upload: Some(order), ..v1::OpenTunnel::default() };
    send(agent, host, order, (Box::pin(stream::empty()), over)).await
}

/// Has a host make a volume that builds on an RBD image. Ends when the token is cancelled.
pub(super) async fn adopt(
    agent: &AgentConnection,
    host: &str,
    (image, volume): (&ForeignImage, &Volume),
    over: &CancellationToken,
) -> Result<UploadParts, Fault> {
    let order = v1::VolumeUploadOrder { foreign_image: Some(image.to_string()), ..upload_order(volume) };
    let order = v1::OpenTunnel { volume_upload: Some(order), ..v1::OpenTunnel::default() };
    send(agent, host, order, (Box::pin(stream::empty()), over)).await
}

/// Sends the file of a volume to a host, from `offset` on. Ends when the token is cancelled.
pub(super) async fn upload(
    agent: &AgentConnection,
    host: &str,
    (volume, offset): (&Volume, u64),
    data: (UploadData, &CancellationToken),
) -> Result<UploadParts, Fault> {
    let order = v1::VolumeUploadOrder { offset, ..upload_order(volume) };
    let order = v1::OpenTunnel { volume_upload: Some(order), ..v1::OpenTunnel::default() };
    send(agent, host, order, data).await
}

fn upload_order(volume: &Volume) -> v1::VolumeUploadOrder {
    let (metadata, spec) = (&volume.metadata, &volume.spec);
    let record = VolumeRecord {
        uid: metadata.uid,
        name: volume.short_name().clone(),
        labels: metadata.labels.clone(),
        spec: spec.clone().into(),
        // The pool's keeper adds it when the upload is complete.
        project_identity: None,
    };
    v1::VolumeUploadOrder {
        volume: metadata.uid.to_string(),
        pool: spec.pool.to_string(),
        format: spec.format.to_wire(),
        size_mib: spec.size_mib,
        upload: spec.upload.clone().map(Into::into),
        record: Some(Box::new(record.into())),
        revision: metadata.revision.0,
        ..v1::VolumeUploadOrder::default()
    }
}

/// Has a host receive data, for what `order` describes. Ends when `over` is cancelled.
pub(super) async fn send(
    agent: &AgentConnection,
    host: &str,
    order: v1::OpenTunnel,
    (data, over): (UploadData, &CancellationToken),
) -> Result<UploadParts, Fault> {
    let dialled = agent.dial_back(host, order).await.map_err(|fault| said_by(host, fault))?;
    // If the agent has gone, the code that reads its answer notices.
    let _ = dialled.to_agent.send(to_agent(data, over.clone()));
    let incoming =
        Incoming { from_agent: dialled.from_agent, host: host.to_owned(), _over: over.clone().drop_guard() };
    Ok(Box::pin(stream::try_unfold(incoming, |mut incoming| async move {
        let part = incoming.take().await?;
        Ok::<_, Fault>(part.map(|part| (part, incoming)))
    })))
}

/// The data, and then an empty chunk, which says that they are complete. The stream stays open after that: its end would tell the agent
/// that nobody waits any more.
fn to_agent(data: UploadData, over: CancellationToken) -> ToAgentStream {
    Box::pin(stream::unfold((Some(data), over), |(mut data, over)| async move {
        while let Some(open) = &mut data {
            let next = over.run_until_cancelled(timeout(SILENCE_MAX, open.next())).await?;
            match next {
                // An empty chunk would say that the data are complete.
                Ok(Some(Ok(piece))) if piece.is_empty() => {}
                Ok(Some(Ok(piece))) => {
                    let chunk = v1::TunnelChunk { data: piece, ..v1::TunnelChunk::default() };
                    return Some((Ok::<_, Status>(chunk), (data, over)));
                }
                Ok(None) => return Some((Ok(v1::TunnelChunk::default()), (None, over))),
                // The client has gone.
                Ok(Some(Err(_))) | Err(_) => return None,
            }
        }
        over.cancelled().await;
        None
    }))
}

struct Incoming {
    from_agent: Streaming<v1::TunnelChunk>,
    host: String,
    _over: DropGuard,
}

impl Incoming {
    /// The next message of the host. None: there are no more.
    async fn take(&mut self) -> Result<Option<UploadPart>, Fault> {
        let chunk = timeout(SILENCE_MAX, self.from_agent.message()).await;
        let silence = |_| {
            let message = format!("host {} has sent nothing for {} s", self.host, SILENCE_MAX.as_secs());
            Fault::new(ErrorCode::Unavailable, message)
        };
        chunk.map_err(silence)?.or_fault()?.map(|chunk| part(&self.host, chunk)).transpose()
    }
}

fn part(host: &str, chunk: v1::TunnelChunk) -> Result<UploadPart, Fault> {
    if !chunk.error.is_empty() {
        let code = chunk.code.parse().unwrap_or(ErrorCode::WrongState);
        return Err(Fault::new(code, format!("host {host}: {}", chunk.error)));
    }
    if let Some(v1::VolumeUploadState { received_bytes, done, idle_s, made_bytes, sha256 }) = chunk.upload {
        return Ok(UploadPart::State(UploadState { received_bytes, done, idle_s, made_bytes, sha256 }));
    }
    let v1::DiskCopyProgress { percent, doing } = chunk.progress.unwrap_or_default();
    Ok(UploadPart::Making { percent, doing })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn chunks(pieces: Vec<Result<Vec<u8>, Fault>>, over: &CancellationToken) -> ToAgentStream {
        to_agent(Box::pin(stream::iter(pieces)), over.clone())
    }

    /// An agent is told that the data are complete only when all were sent, and not if the client has gone before that. After that it is
    /// sent nothing until the upload is over.
    #[tokio::test]
    async fn the_end_is_said() {
        let over = CancellationToken::new();
        let mut whole = chunks(vec![Ok(vec![1]), Ok(Vec::new()), Ok(vec![2])], &over);
        for expected in [vec![1], vec![2], Vec::new()] {
            assert_eq!(whole.next().await.unwrap().unwrap().data, expected);
        }
        assert!(whole.next().now_or_never().is_none(), "somebody still waits");
        over.cancel();
        assert!(whole.next().await.is_none());

        let gone = Err(Fault::new(ErrorCode::Unavailable, "he has gone"));
        let mut broken = chunks(vec![Ok(vec![1]), gone], &CancellationToken::new());
        assert_eq!(broken.next().await.unwrap().unwrap().data, [1]);
        assert!(broken.next().await.is_none());
    }

    /// Messages of a host are told apart. An error keeps its code and gets the name of the host.
    #[test]
    fn words_of_a_host() {
        let chunk = v1::TunnelChunk::default;
        let upload = Some(v1::VolumeUploadState {
            received_bytes: 7,
            done: true,
            idle_s: 0,
            made_bytes: 9,
            sha256: "ab".to_owned(),
        });
        let state =
            UploadState { received_bytes: 7, done: true, idle_s: 0, made_bytes: 9, sha256: "ab".to_owned() };
        assert_eq!(part("h1", v1::TunnelChunk { upload, ..chunk() }), Ok(UploadPart::State(state)));
        let progress = Some(v1::DiskCopyProgress { percent: 7, doing: "checking".to_owned() });
        let making = UploadPart::Making { percent: 7, doing: "checking".to_owned() };
        assert_eq!(part("h1", v1::TunnelChunk { progress, ..chunk() }), Ok(making));
        let (error, code) = ("it is encrypted".to_owned(), "invalid_argument".to_owned());
        let refused = part("h1", v1::TunnelChunk { error, code, ..chunk() }).unwrap_err();
        assert_eq!(
            (refused.code, refused.message.as_str()),
            (ErrorCode::InvalidArgument, "host h1: it is encrypted")
        );
    }
}
