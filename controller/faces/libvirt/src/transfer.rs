//! The streams that follow some replies: uploads, downloads and consoles.
//!
//! The client ends each with an empty frame that says "ok" or "error", and waits for the answer to that.

use std::time::Duration;

use dunlin_libvirt_wire::frame::STREAM_BYTES_MAX;
use dunlin_libvirt_wire::{Frame, Head, Kind, Status, xdr};
use dunlin_model::{ErrorCode, Fault};
use dunlin_service::hosts::UploadData;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::{Error, Result};
use crate::outbox::Outbox;

/// Frames of one stream that wait for their receiver. When that is slower than the client, the whole connection is not read.
pub(crate) const QUEUED_MAX: usize = 4;
/// An upload that has sent nothing for so long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(300);

pub(crate) type Receiver = Box<dyn FnOnce(UploadData) -> BoxFuture<'static, Result<(), Fault>> + Send>;

pub(crate) enum Transfer {
    Download(UploadData),
    Console { output: UploadData, input: mpsc::Sender<Vec<u8>> },
    Upload(Receiver),
}

impl Transfer {
    /// Runs the stream of the call with this header to its end. `frames` are those that the client sends for it.
    pub(crate) async fn run(self, head: Head, mut frames: mpsc::Receiver<Frame>, outbox: Outbox) {
        let head = Head { kind: Kind::Stream, ..head };
        let ended = match self {
            Self::Download(output) => exchange(&head, (output, None), &mut frames, &outbox).await,
            Self::Console { output, input } => {
                exchange(&head, (output, Some(input)), &mut frames, &outbox).await
            }
            Self::Upload(receiver) => upload(receiver, &mut frames).await,
        };
        outbox.send(head, ended.map(|()| Vec::new())).await;
    }
}

async fn exchange(
    head: &Head,
    (mut output, input): (UploadData, Option<mpsc::Sender<Vec<u8>>>),
    frames: &mut mpsc::Receiver<Frame>,
    outbox: &Outbox,
) -> Result<()> {
    let send =
        |data: &[u8]| outbox.send(Head { status: Status::Continue, ..head.clone() }, Ok(data.to_vec()));
    let sending = async {
        while let Some(data) = output.try_next().await? {
            for chunk in data.chunks(STREAM_BYTES_MAX) {
                send(chunk).await;
            }
        }
        // An empty frame is the end of the file.
        send(&[]).await;
        std::future::pending().await
    };
    let receiving = async {
        while let Some(frame) = frames.recv().await.filter(|frame| frame.head.status == Status::Continue) {
            if let Some(input) = input.as_ref().filter(|_| frame.head.kind == Kind::Stream) {
                // If the console has ended, its output says why.
                let _ = input.send(frame.body).await;
            }
        }
    };
    tokio::select! {
        failed = sending => failed,
        () = receiving => Ok(()),
    }
}

async fn upload(receiver: Receiver, frames: &mut mpsc::Receiver<Frame>) -> Result<()> {
    let (sender, queue) = mpsc::channel::<UploadData>(1);
    let feeding = async move {
        loop {
            let data = match tokio::time::timeout(SILENCE_MAX, frames.recv()).await.ok().flatten() {
                Some(Frame { head: Head { status: Status::Ok, .. }, .. }) => return Ok::<_, Fault>(()),
                Some(frame @ Frame { head: Head { status: Status::Continue, .. }, .. }) => data_of(frame),
                _ => None,
            };
            let is_broken = data.is_none();
            let broken = || {
                stream::iter([Err(Fault::new(ErrorCode::Unavailable, "the upload was interrupted"))]).boxed()
            };
            // The receiver reports its own failure, after it has cleaned up.
            let _ = sender.send(data.unwrap_or_else(broken)).await;
            if is_broken {
                return Ok(());
            }
        }
    };
    tokio::try_join!(receiver(ReceiverStream::new(queue).flatten().boxed()), feeding)
        .map(drop)
        .map_err(Error::from)
}

fn data_of(frame: Frame) -> Option<UploadData> {
    if frame.head.kind == Kind::StreamHole {
        return xdr::decode::<(u64, u32)>(&frame.body).ok().map(|(bytes, _flags)| zeros(bytes));
    }
    Some(stream::iter([Ok(frame.body)]).boxed())
}

/// So many zero bytes, made as they are read.
pub(crate) fn zeros(bytes: u64) -> UploadData {
    let chunk = move |offset| {
        Ok(vec![
            0;
            usize::try_from(bytes - offset).map_or(STREAM_BYTES_MAX, |left| left.min(STREAM_BYTES_MAX))
        ])
    };
    stream::iter((0..bytes).step_by(STREAM_BYTES_MAX).map(chunk)).boxed()
}
