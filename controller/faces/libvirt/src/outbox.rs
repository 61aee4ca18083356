//! The frames on their way to one client. The queue is short, so a client that stops reading stops whatever produces them.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use dunlin_libvirt_wire::frame::{PROGRAM_KEEPALIVE, PROGRAM_REMOTE, STREAM_BYTES_MAX, VERSION};
use dunlin_libvirt_wire::{Frame, Head, Kind, Status};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::io::{AsyncWrite, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;

use crate::error::{Error, Result};

/// Frames that wait while another one is written.
const QUEUED_MAX: usize = 2;
/// How long a client may read nothing while something waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The writing half of a connection.
pub(crate) enum Output {
    /// Only this kind can pass file descriptors.
    Unix(OwnedWriteHalf),
    Other(Box<dyn AsyncWrite + Send + Unpin>),
}

type Queued = (Vec<u8>, Option<OwnedFd>);

/// Sending never fails: frames for a connection that has ended are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Outbox(mpsc::Sender<Queued>);

impl Outbox {
    /// An outbox, and the future that empties it. That ends when the connection breaks, or with [`Outbox::close`].
    pub(crate) fn new(mut output: Output) -> (Self, impl Future<Output = io::Result<()>>) {
        let (sender, mut queue) = mpsc::channel::<Queued>(QUEUED_MAX);
        let writer = async move {
            while let Some((bytes, fd)) = queue.recv().await.filter(|(bytes, _)| !bytes.is_empty()) {
                for chunk in bytes.chunks(STREAM_BYTES_MAX) {
                    tokio::time::timeout(STALL_TIMEOUT, output.write(chunk)).await??;
                }
                if let (Some(fd), Output::Unix(socket)) = (fd, &mut output) {
                    tokio::time::timeout(STALL_TIMEOUT, pass(socket.as_ref(), &fd)).await??;
                }
            }
            Ok(())
        };
        (Self(sender), writer)
    }

    /// Sends a frame, or an error in its place.
    pub(crate) async fn send(&self, head: Head, body: Result<Vec<u8>>) {
        let _ = self.0.send((encode(head, body), None)).await;
    }

    /// Sends a reply that consists of one file descriptor.
    pub(crate) async fn send_fd(&self, head: Head, fd: OwnedFd) {
        let count = 1u32.to_be_bytes().to_vec();
        let _ = self.0.send((encode(Head { kind: Kind::ReplyWithFds, ..head }, Ok(count)), Some(fd))).await;
    }

    pub(crate) async fn send_event(&self, procedure: i32, body: Vec<u8>) {
        self.send(message(PROGRAM_REMOTE, procedure), Ok(body)).await;
    }

    /// Sends a ping or a pong, unless other frames wait: they show as well that this end is alive.
    pub(crate) fn send_keepalive(&self, procedure: i32) {
        let _ = self.0.try_send((encode(message(PROGRAM_KEEPALIVE, procedure), Ok(Vec::new())), None));
    }

    /// Ends the connection after the frames that wait.
    pub(crate) async fn close(&self) {
        let _ = self.0.send(Queued::default()).await;
    }

    /// Returns when the connection has ended.
    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0)
    }
}

const fn message(program: u32, procedure: i32) -> Head {
    Head { program, version: VERSION, procedure, kind: Kind::Message, serial: 0, status: Status::Ok }
}

fn encode(head: Head, body: Result<Vec<u8>>) -> Vec<u8> {
    let failed = Head { status: Status::Error, ..head };
    let frame = body.and_then(|body| Frame { head, body }.encode().map_err(Error::from));
    frame.or_else(|error| Frame { head: failed, body: error.encode() }.encode()).expect("an error is short")
}

impl Output {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Unix(socket) => socket.write_all(bytes).await,
            Self::Other(stream) => {
                stream.write_all(bytes).await?;
                stream.flush().await
            }
        }
    }
}

/// Passes a file descriptor. The protocol sends it with one byte of its own, after the frame.
async fn pass(socket: &UnixStream, fd: &OwnedFd) -> io::Result<usize> {
    let send = || {
        let (fds, mut space) = ([fd.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&fds));
        Ok(sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
    };
    socket.async_io(Interest::WRITABLE, send).await
}
