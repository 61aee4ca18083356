//! Serves the [origin](crate::origin::Origin) of a disk to its guest's QEMU. Unlike [`export`](super::export()), it handles requests side by
//! side, and outlasts errors.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};

use super::export::{EINVAL, READ_BYTES_MAX, READ_ONLY, Request, UNSUPPORTED};
use super::{
    ACKNOWLEDGED, CHUNK, DATA, DONE, EXPORT_NAME, FAILURE, FIXED_NEWSTYLE, INIT, OPTION, OPTION_REPLY, READ,
    READS_MAX, STRUCTURED_REPLY, WORDS_BYTES_MAX, ZEROES_BYTES,
};
use crate::on_own_thread;
use crate::origin::{Origin, SharedOrigin};

/// After so long a request fails, and its guest is paused. Storage that is gone may never respond.
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);
const EIO: u32 = 5;

/// A call of the origin, which may block.
struct Work<T>(Box<dyn FnOnce() -> io::Result<T> + Send>);

/// The server of one origin.
#[derive(Debug)]
pub(crate) struct OriginServer {
    origin: SharedOrigin,
    /// A thread that hangs keeps its permit.
    threads: Arc<Semaphore>,
    /// Why the last read has failed. Empty: it has not.
    problem: watch::Sender<String>,
}

impl OriginServer {
    pub(crate) fn new(origin: SharedOrigin) -> Self {
        Self { origin, threads: Arc::new(Semaphore::new(READS_MAX)), problem: watch::Sender::default() }
    }

    pub(crate) fn skips_damage(&self) -> bool {
        self.origin.skips_damage()
    }

    pub(crate) fn problem(&self) -> String {
        self.problem.borrow().clone()
    }

    /// Serves one client until it disconnects.
    pub(crate) async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let size_bytes = self.call(|origin| origin.size_bytes()).await?;
        handshake(&mut stream, size_bytes).await?;
        let (reader, mut writer) = stream.into_split();
        let requests = stream::unfold(BufReader::new(reader), |mut reader| async move {
            Some((Request::read(&mut reader).await.ok()??, reader))
        });
        let replies = requests.map(|request| self.reply(request, size_bytes)).buffer_unordered(READS_MAX);
        let mut replies = std::pin::pin!(replies);
        while let Some(reply) = replies.next().await {
            writer.write_all(&reply).await?;
        }
        Ok(())
    }

    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Origin) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        let origin = Arc::clone(&self.origin);
        self.within_deadline(Work(Box::new(move || work(&*origin))))
    }

    async fn within_deadline<T: Send + 'static>(&self, work: Work<T>) -> io::Result<T> {
        let call = async {
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            on_own_thread(move || {
                let _permit = permit;
                work.0()
            })
            .await
        };
        let result = tokio::time::timeout(REQUEST_DEADLINE, call).await;
        let result = result.unwrap_or_else(|_| Err(io::Error::other("its storage does not respond")));
        if let Err(error) = &result {
            self.problem.send_replace(error.to_string());
        }
        result
    }

    async fn reply(&self, Request { kind, handle, offset, length }: Request, size_bytes: u64) -> Vec<u8> {
        let chunk = |kind: u16, parts: &[&[u8]]| {
            let bytes =
                u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).expect("reads are limited");
            let header = [
                &CHUNK.to_be_bytes()[..],
                &DONE.to_be_bytes(),
                &kind.to_be_bytes(),
                &handle.to_be_bytes(),
                &bytes.to_be_bytes(),
            ];
            [&header[..], parts].concat().concat()
        };
        let failure = |code: u32| chunk(FAILURE | 1, &[&code.to_be_bytes(), &[0; 2]]);
        let end = offset.saturating_add(length.into());
        let reply = match kind {
            _ if end > size_bytes || length == 0 => return failure(EINVAL),
            READ if length <= READ_BYTES_MAX => {
                self.call(move |origin| origin.read(offset, length)).await.map(|data| {
                    self.problem.send_replace(String::new());
                    chunk(DATA, &[&offset.to_be_bytes(), &data])
                })
            }
            _ => return failure(EINVAL),
        };
        reply.unwrap_or_else(|_| failure(EIO))
    }
}

/// The client is a QEMU that Dunlin has started, which asks for structured replies. It gets no block status.
async fn handshake(stream: &mut UnixStream, size_bytes: u64) -> io::Result<()> {
    stream
        .write_all(&[&INIT.to_be_bytes()[..], &OPTION.to_be_bytes(), &FIXED_NEWSTYLE.to_be_bytes()].concat())
        .await?;
    let _client_flags = stream.read_u32().await?;
    while stream.read_u64().await? == OPTION {
        let (option, length) = (stream.read_u32().await?, stream.read_u32().await?);
        if length > WORDS_BYTES_MAX {
            break;
        }
        stream.read_exact(&mut vec![0; length as usize]).await?;
        let reply = |kind: u32, payload: &[u8]| {
            let numbers =
                [option, kind, u32::try_from(payload.len()).expect("it is short")].map(u32::to_be_bytes);
            [&OPTION_REPLY.to_be_bytes(), numbers.as_flattened(), payload].concat()
        };
        let response = match option {
            EXPORT_NAME => {
                let export = [&size_bytes.to_be_bytes()[..], &READ_ONLY.to_be_bytes(), &[0; ZEROES_BYTES]];
                return stream.write_all(&export.concat()).await;
            }
            STRUCTURED_REPLY => reply(ACKNOWLEDGED, &[]),
            _ => reply(UNSUPPORTED, &[]),
        };
        stream.write_all(&response).await?;
    }
    Err(io::ErrorKind::InvalidData.into())
}
