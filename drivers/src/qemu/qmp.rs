//! A client for the QEMU Machine Protocol (QMP): one JSON object per line, over the unix socket of the monitor.
//!
//! It matches replies to commands by their ids, and handles deadlines and file descriptors. Lines are parsed in
//! [`wire`](super::wire). Apart from the handshake, no command is known here. Source: docs/interop/qmp-spec.rst of QEMU.
//!
//! One task owns the socket, and [`Qmp`] is a handle to it that can be cloned. Events go to a broadcast channel. A
//! receiver that has missed some learns of that, and then asks for the state of the guest.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde_json::{Value, json};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

pub(super) use super::wire::{Event, QmpError};
use super::wire::{Lines, Message, parse};

/// How many events are kept for a slow receiver. A migration causes about ten. A receiver that has missed some asks
/// for the state of the guest.
const EVENTS_MAX: usize = 1024;
/// How many commands may wait to be written. The owner of a guest sends only a few at a time.
const COMMANDS_MAX: usize = 16;
/// How much is read from the socket at once, bytes.
const READ_BYTES: usize = 16 << 10;

struct Command {
    line: Vec<u8>,
    id: u64,
    fd: Option<OwnedFd>,
    reply: oneshot::Sender<Result<Value, QmpError>>,
}

/// A handle to a monitor. The connection is closed when the last handle is dropped.
#[derive(Clone, Debug)]
pub(super) struct Qmp {
    commands: mpsc::Sender<Command>,
    ids: Arc<std::sync::atomic::AtomicU64>,
    /// The version of QEMU, from its greeting.
    pub(super) greeting: Arc<Value>,
}

impl Qmp {
    /// Connects to the socket of a monitor and does the handshake.
    pub(super) async fn connect(
        path: &Path,
        deadline: Instant,
    ) -> Result<(Self, broadcast::Receiver<Event>), QmpError> {
        let closed = |e: io::Error| QmpError::Closed(e.to_string());
        let stream = timeout_at(deadline, UnixStream::connect(path))
            .await
            .map_err(|_| late("connect", Duration::ZERO))?
            .map_err(closed)?;
        Self::over(stream, deadline).await
    }

    /// Does the handshake over a connected socket.
    pub(super) async fn over(
        stream: UnixStream,
        deadline: Instant,
    ) -> Result<(Self, broadcast::Receiver<Event>), QmpError> {
        let begun = Instant::now();
        let (events, news) = broadcast::channel(EVENTS_MAX);
        let (commands, asked) = mpsc::channel(COMMANDS_MAX);
        let mut wire = Wire { stream, lines: Lines::default(), pending: BTreeMap::new(), events };
        let greeting = timeout_at(deadline, wire.greeting())
            .await
            .map_err(|_| late("the connection", deadline.saturating_duration_since(begun)))??;
        tokio::spawn(wire.run(asked));
        let qmp = Self { commands, ids: Arc::default(), greeting: Arc::new(greeting) };
        let left = deadline.saturating_duration_since(Instant::now());
        qmp.run_within("qmp_capabilities", json!({}), None, left).await?;
        Ok((qmp, news))
    }

    /// Runs a command that a working QEMU answers at once.
    pub(super) async fn run(&self, command: &str, arguments: Value) -> Result<Value, QmpError> {
        self.run_within(command, arguments, None, super::COMMAND_DEADLINE).await
    }

    /// Passes a file descriptor to QEMU under a name, which one later command can use.
    pub(super) async fn give(&self, name: &str, fd: OwnedFd) -> Result<(), QmpError> {
        let arguments = json!({ "fdname": name });
        self.run_within("getfd", arguments, Some(fd), super::COMMAND_DEADLINE).await.map(drop)
    }

    /// Adds a file descriptor to one of QEMU's sets.
    pub(super) async fn add_fd(&self, arguments: Value, fd: OwnedFd) -> Result<Value, QmpError> {
        self.run_within("add-fd", arguments, Some(fd), super::COMMAND_DEADLINE).await
    }

    /// Passes a file descriptor to QEMU. It can open it by the returned path until [`Self::take_back`].
    pub(super) async fn lend(&self, fd: OwnedFd) -> Result<(u64, String), QmpError> {
        let answer = self.add_fd(json!({}), fd).await?;
        let set = answer["fdset-id"].as_u64();
        let set = set.ok_or_else(|| QmpError::Malformed(format!("no descriptor set in {answer}")))?;
        Ok((set, format!("/dev/fdset/{set}")))
    }

    /// Closes a file descriptor from [`Self::lend`]. What QEMU has opened by its path stays open.
    pub(super) async fn take_back(&self, set: u64) -> Result<(), QmpError> {
        self.run("remove-fd", json!({ "fdset-id": set })).await.map(drop)
    }

    async fn run_within(
        &self,
        command: &str,
        arguments: Value,
        fd: Option<OwnedFd>,
        limit: Duration,
    ) -> Result<Value, QmpError> {
        let id = self.ids.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let mut line =
            json!({ "execute": command, "arguments": arguments, "id": id }).to_string().into_bytes();
        line.push(b'\n');
        let (reply, answer) = oneshot::channel();
        let deadline = Instant::now() + limit;
        let gone = || QmpError::Closed("the connection ended".to_owned());
        timeout_at(deadline, async {
            self.commands.send(Command { line, id, fd, reply }).await.map_err(|_| gone())?;
            answer.await.map_err(|_| gone())?
        })
        .await
        .map_err(|_| late(command, limit))?
    }
}

fn late(command: &str, limit: Duration) -> QmpError {
    QmpError::Deadline { command: command.to_owned(), ms: limit.as_millis() }
}

/// What the task owns: the socket, and who waits for which reply.
struct Wire {
    stream: UnixStream,
    lines: Lines,
    pending: BTreeMap<u64, oneshot::Sender<Result<Value, QmpError>>>,
    events: broadcast::Sender<Event>,
}

impl Wire {
    /// Waits for the greeting. Before it, QEMU may send events that were meant for its last client. They are dropped: whoever connects
    /// asks for the whole state anyway.
    async fn greeting(&mut self) -> Result<Value, QmpError> {
        loop {
            match parse(&self.line().await?)? {
                Message::Greeting(greeting) => return Ok(greeting["version"].clone()),
                Message::Event(_) => {}
                other => return Err(QmpError::Malformed(format!("{other:?} instead of a greeting"))),
            }
        }
    }

    /// The next line. May be cancelled at any await, since `lines` keeps what was read.
    async fn line(&mut self) -> Result<Vec<u8>, QmpError> {
        loop {
            if let Some(line) = self.lines.next_line()? {
                return Ok(line);
            }
            self.stream.readable().await.map_err(|e| QmpError::Closed(e.to_string()))?;
            self.take_in()?;
        }
    }

    /// Reads what has arrived. The buffer is on the stack of this function, so that [`line`](Self::line) does not keep
    /// one for each guest while it waits.
    fn take_in(&mut self) -> Result<(), QmpError> {
        let mut bytes = [0; READ_BYTES];
        match self.stream.try_read(&mut bytes) {
            Ok(0) => return Err(QmpError::Closed("end of stream".to_owned())),
            Ok(count) => self.lines.push(&bytes[..count]),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => return Err(QmpError::Closed(e.to_string())),
        }
        Ok(())
    }

    async fn run(mut self, mut asked: mpsc::Receiver<Command>) {
        let why = loop {
            tokio::select! {
                line = self.line() => match line.and_then(|line| parse(&line)) {
                    Ok(message) => self.take(message),
                    Err(e) => break e,
                },
                command = asked.recv() => {
                    let Some(command) = command else { return };
                    let written = self.write(&command.line, command.fd).await;
                    self.pending.insert(command.id, command.reply);
                    if let Err(e) = written {
                        break QmpError::Closed(e.to_string());
                    }
                }
            }
        };
        if matches!(why, QmpError::Malformed(_)) {
            tracing::warn!(%why, "closing a QEMU monitor");
        }
        // Fail all commands that wait. The channel of events closes with this task, which tells the owner of the guest.
        for waiting in std::mem::take(&mut self.pending).into_values() {
            let _ = waiting.send(Err(why.clone()));
        }
    }

    fn take(&mut self, message: Message) {
        match message {
            // Only probes have no receiver, and need no events.
            Message::Event(event) => drop(self.events.send(event)),
            Message::Reply(Some(id), result) => {
                if let Some(waiting) = self.pending.remove(&id) {
                    // The caller may have given up at its deadline.
                    let _ = waiting.send(result);
                }
            }
            Message::Reply(None, result) => tracing::warn!(?result, "unexpected answer from QEMU"),
            Message::Greeting(_) => tracing::warn!("unexpected second greeting from QEMU"),
        }
    }

    /// Writes all of `bytes`. The descriptor is sent with the first of them.
    async fn write(&self, bytes: &[u8], fd: Option<OwnedFd>) -> io::Result<()> {
        let mut at = 0;
        while at < bytes.len() {
            self.stream.writable().await?;
            let sent = self.stream.try_io(Interest::WRITABLE, || {
                let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                let fds = [fd.as_ref().filter(|_| at == 0).map(AsFd::as_fd)];
                let fds: Vec<_> = fds.into_iter().flatten().collect();
                if !fds.is_empty() {
                    control.push(SendAncillaryMessage::ScmRights(&fds));
                }
                let data = [io::IoSlice::new(&bytes[at..])];
                let sent = rustix::net::sendmsg(&self.stream, &data, &mut control, SendFlags::NOSIGNAL)?;
                Ok(sent)
            });
            match sent {
                Ok(count) => at += count,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "qmp_tests.rs"]
mod tests;
