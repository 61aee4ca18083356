//! Sends the data of a volume or an image to a storage pool.

use std::io::SeekFrom;

use dunlin_drivers::import::LocalFile;
use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::{GrpcFault as _, OrFault as _, v1};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::snapshot_disk::Tries;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::{Session, unless_older};

/// Bytes in one message of an upload: well below the 4 MiB that gRPC accepts by default.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// Chunks that are sent ahead: enough for a fast link, and little memory.
pub(crate) const CHUNKS_IN_FLIGHT: usize = 8;

/// Sends the data that the host lacks, until the volume or image in `asked` is complete. Returns the size of its file, bytes.
pub(crate) async fn send(
    session: &Session,
    asked: &v1::UploadVolumeRequest,
    file: (&LocalFile, u64),
    progress: &mut Progress,
    received_bytes: &mut u64,
) -> Result<u64, Failure> {
    let mut tries = Tries::default();
    loop {
        let before = *received_bytes;
        match call(session, asked, file, progress, received_bytes).await {
            Err(failure) if tries.go_on(&failure, *received_bytes > before) => {}
            made => return made,
        }
    }
}

/// Asks how much the host has, and sends the rest.
async fn call(
    session: &Session,
    asked: &v1::UploadVolumeRequest,
    (given, size_bytes): (&LocalFile, u64),
    progress: &mut Progress,
    received_bytes: &mut u64,
) -> Result<u64, Failure> {
    let ask = async |mut client: v1::fleet_client::FleetClient<_>| {
        let answers = client.upload_volume(tokio_stream::iter([asked.clone()])).await;
        answers.map_err(|status| unless_older(status, "accept volume uploads"))
    };
    let answers = session.fleet.call(ask).await?;
    if let Some(made_bytes) = follow(answers, size_bytes, progress, received_bytes).await? {
        return Ok(made_bytes);
    }
    let first = v1::UploadVolumeRequest { offset: *received_bytes, ..asked.clone() };
    let send = async |mut client: v1::fleet_client::FleetClient<_>| {
        client.upload_volume(requests(given, first.clone()).await?).await
    };
    let answers = session.fleet.call(send).await?;
    let made_bytes = follow(answers, size_bytes, progress, received_bytes).await?;
    made_bytes.ok_or_else(|| Fault::new(ErrorCode::Unavailable, "the connection closed prematurely").into())
}

/// Handles one call to its end. Returns the size of the result. None: it is not complete.
async fn follow(
    mut answers: Streaming<v1::UploadVolumeResponse>,
    size_bytes: u64,
    progress: &mut Progress,
    received_bytes: &mut u64,
) -> Result<Option<u64>, Failure> {
    while let Some(answer) = answers.message().await.or_fault()? {
        if let Some(now) = answer.progress {
            progress.at(now.percent.into(), &now.doing);
        }
        if let Some(state) = answer.state {
            *received_bytes = state.received_bytes;
            if state.done {
                return Ok(Some(state.made_bytes));
            }
            progress.at(state.received_bytes * 100 / size_bytes.max(1), "uploading");
        }
    }
    Ok(None)
}

/// The file from the offset in `first`, as a stream of messages that are read while they are sent.
async fn requests(
    given: &LocalFile,
    first: v1::UploadVolumeRequest,
) -> Result<impl Stream<Item = v1::UploadVolumeRequest> + use<>, Status> {
    let unreadable = |e: std::io::Error| -> Status {
        Fault::new(ErrorCode::InvalidArgument, format!("reading the file: {e}")).into_status()
    };
    let mut file = tokio::fs::File::open(&given.path).await.map_err(unreadable)?;
    file.seek(SeekFrom::Start(first.offset)).await.map_err(unreadable)?;
    let mut file = file.take(given.bytes_max.saturating_sub(first.offset));
    let (send, receive) = mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::spawn(async move {
        let (mut next, mut buffer) = (first, vec![0; CHUNK_BYTES]);
        while send.send(next).await.is_ok() {
            // If reading fails, the stream ends early, and the host reports what is missing.
            let Ok(count @ 1..) = file.read(&mut buffer).await else { return };
            next = v1::UploadVolumeRequest { data: buffer[..count].to_vec(), ..Default::default() };
        }
    });
    Ok(ReceiverStream::new(receive))
}
