//! Sends the data of an image to a controller. From feature level 4 on, an interrupted upload continues where it stopped.

use std::io::SeekFrom;

use dunlin_drivers::import::LocalFile;
use dunlin_model::image::ImageSpec;
use dunlin_model::{ErrorCode, Fault, Level};
use dunlin_proto::{GrpcFault as _, v1};
use futures_util::Stream;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tonic::Status;

use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::Session;
use crate::verbs::shared::feature_level;
use crate::verbs::shared::upload::{CHUNK_BYTES, CHUNKS_IN_FLIGHT};

/// Tries of one import, as a controller may fail in each.
const TRIES_MAX: usize = 3;

/// Returns when a controller has the data.
pub(super) async fn upload(
    session: &Session,
    given: &LocalFile,
    spec: &ImageSpec,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let resumes = feature_level::level(session).await.is_some_and(|level| level >= Level::RESUMABLE_UPLOADS);
    // The hash names the upload, so that another run of the command finds it.
    let part =
        resumes.then(|| v1::BlobPart { upload: spec.sha256.clone(), offset: 0, size_bytes: spec.size_bytes });
    let mut tries = 0;
    loop {
        let stat = v1::StatBlobRequest { sha256: spec.sha256.clone() };
        let known = session.fleet.call(async |mut client| client.stat_blob(stat.clone()).await).await?;
        if known.present {
            return Ok(());
        }
        progress.at(20, "sending");
        let send = async |mut client: v1::fleet_client::FleetClient<_>| {
            let mut part = part.clone();
            if let Some(part) = &mut part {
                let question = v1::BlobChunk { data: Vec::new(), part: Some(part.clone()) };
                let received = client.upload_blob(tokio_stream::iter([question])).await?;
                if received.get_ref().present {
                    return Ok(received);
                }
                part.offset = received.get_ref().size_bytes;
            }
            client.upload_blob(chunks(given, part).await?).await
        };
        let sent = session.fleet.for_transfers().call(send).await;
        tries += 1;
        match sent {
            Ok(info) if info.sha256 == spec.sha256 => return Ok(()),
            Ok(_) => return Err(Failure::Local(format!("{} changed while it was being read", spec.source))),
            Err(fault) if fault.code == ErrorCode::NoCapacity => return Err(fault.into()),
            Err(fault) if !fault.code.retryable() || tries == TRIES_MAX => return Err(fault.into()),
            Err(_) => {}
        }
    }
}

/// The file, or the part of it, as a stream of messages that are read while they are sent.
async fn chunks(
    given: &LocalFile,
    mut part: Option<v1::BlobPart>,
) -> Result<impl Stream<Item = v1::BlobChunk> + use<>, Status> {
    let unreadable = |e: std::io::Error| -> Status {
        Fault::new(ErrorCode::InvalidArgument, format!("reading the image: {e}")).into_status()
    };
    let offset = part.as_ref().map_or(0, |part| part.offset);
    let mut file = tokio::fs::File::open(&given.path).await.map_err(unreadable)?;
    file.seek(SeekFrom::Start(offset)).await.map_err(unreadable)?;
    let mut file = file.take(given.bytes_max.saturating_sub(offset));
    let (send, receive) = tokio::sync::mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::spawn(async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        // If reading fails, the stream ends early, and the hash no longer matches.
        while let Ok(count @ 1..) = file.read(&mut buffer).await {
            if send.send(v1::BlobChunk { data: buffer[..count].to_vec(), part: part.take() }).await.is_err() {
                break;
            }
        }
    });
    Ok(tokio_stream::wrappers::ReceiverStream::new(receive))
}
