//! The host's end of a guest agent's channel. One task owns the socket, and asks one question at a time.
//!
//! The socket is opened for the first question and stays open, because without a connection the guest agent looks for
//! one ten times a second. A question that has failed does not disturb the next one, which begins with a new sync.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::freeze::Guard;
use super::wire::{self, LINE_BYTES_MAX, Lines, MARK};
use super::{ANSWER_DEADLINE, AgentError};

/// How many questions may wait for one guest. The agent on the host asks every few seconds, and now and then a user does.
const ASKS_MAX: usize = 8;
/// How much is read from the socket at once, bytes.
const READ_BYTES: usize = 16 << 10;
/// How much a guest may send before its answer is complete, bytes. After more than that the question fails.
const HEARD_BYTES_MAX: usize = 4 * LINE_BYTES_MAX;

/// How many answers to earlier syncs may still arrive: one for each question that was given up.
const SYNCS_MAX: usize = 64;

/// A job for the task.
enum Job {
    /// Send this command and return the line with its answer.
    Command(Vec<u8>),
    /// Return the socket, once the guest agent has answered a sync.
    Share,
}

/// The result of a job.
enum Answer {
    Line(Vec<u8>),
    Socket(OwnedFd),
}

struct Ask {
    job: Job,
    deadline: Instant,
    reply: oneshot::Sender<Result<Answer, AgentError>>,
}

/// A handle to a guest agent. The socket is closed when the last handle is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    asks: mpsc::Sender<Ask>,
    /// Ends a freeze if nobody else does.
    pub(super) guard: Arc<Mutex<Option<Guard>>>,
}

impl Channel {
    /// The guest agent behind `socket`. `anchor` keeps that path usable. Connects for the first question.
    pub(crate) fn new(socket: PathBuf, anchor: Arc<File>) -> Self {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        tokio::spawn(serve(socket, anchor, asked));
        Self { asks, guard: Arc::default() }
    }

    pub(super) fn guard(&self) -> std::sync::MutexGuard<'_, Option<Guard>> {
        self.guard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a command that is answered at once.
    pub(super) async fn run<T: DeserializeOwned>(
        &self,
        command: &str,
        arguments: Value,
    ) -> Result<T, AgentError> {
        self.run_within(command, arguments, ANSWER_DEADLINE).await
    }

    pub(super) async fn run_within<T: DeserializeOwned>(
        &self,
        command: &str,
        arguments: Value,
        limit: Duration,
    ) -> Result<T, AgentError> {
        self.run_lines(command, written(command, &arguments), limit).await
    }

    /// Runs a command that is only answered if it fails.
    pub(super) async fn tell(&self, command: &str, arguments: Value) -> Result<(), AgentError> {
        let mut lines = written(command, &arguments);
        // If the command has no answer, the first one is that of the ping.
        lines.extend(written("guest-ping", &json!({})));
        self.run_lines::<serde::de::IgnoredAny>(command, lines, ANSWER_DEADLINE).await.map(drop)
    }

    async fn run_lines<T: DeserializeOwned>(
        &self,
        command: &str,
        lines: Vec<u8>,
        limit: Duration,
    ) -> Result<T, AgentError> {
        match self.ask(Job::Command(lines), limit).await? {
            Answer::Line(line) => wire::read(command, &line),
            Answer::Socket(_) => Err(AgentError::Silent),
        }
    }

    /// The socket, after the guest agent has answered a sync.
    pub(super) async fn share(&self) -> Result<OwnedFd, AgentError> {
        match self.ask(Job::Share, ANSWER_DEADLINE).await? {
            Answer::Socket(socket) => Ok(socket),
            Answer::Line(_) => Err(AgentError::Silent),
        }
    }

    async fn ask(&self, job: Job, limit: Duration) -> Result<Answer, AgentError> {
        let gone = || AgentError::Closed("the driver no longer serves it".to_owned());
        let (reply, answer) = oneshot::channel();
        let deadline = Instant::now() + limit;
        let asked = async {
            self.asks.send(Ask { job, deadline, reply }).await.map_err(|_| gone())?;
            answer.await.map_err(|_| gone())?
        };
        timeout_at(deadline, asked).await.map_err(|_| AgentError::Silent)?
    }
}

fn written(command: &str, arguments: &Value) -> Vec<u8> {
    let mut line = json!({ "execute": command, "arguments": arguments }).to_string().into_bytes();
    line.push(b'\n');
    line
}

async fn serve(socket: PathBuf, _anchor: Arc<File>, mut asked: mpsc::Receiver<Ask>) {
    let mut open: Option<Connection> = None;
    let mut sync = 0;
    while let Some(Ask { job, deadline, reply }) = asked.recv().await {
        if reply.is_closed() {
            continue;
        }
        sync += 1;
        let work = async {
            let connection = match &mut open {
                Some(connection) => connection,
                closed => {
                    let stream = UnixStream::connect(&socket).await?;
                    closed.insert(Connection { stream, lines: Lines::default() })
                }
            };
            connection.sync(sync).await?;
            match job {
                Job::Command(command) => {
                    connection.write(&command).await?;
                    connection.next().await.map(Answer::Line)
                }
                Job::Share => Ok(Answer::Socket(connection.stream.as_fd().try_clone_to_owned()?)),
            }
        };
        let answer = timeout_at(deadline, work).await.unwrap_or(Err(AgentError::Silent));
        if matches!(answer, Err(AgentError::Closed(_) | AgentError::Invalid(_))) {
            open = None;
        }
        // The caller may have given up.
        let _ = reply.send(answer);
    }
}

impl From<io::Error> for AgentError {
    fn from(error: io::Error) -> Self {
        Self::Closed(error.to_string())
    }
}

struct Connection {
    stream: UnixStream,
    lines: Lines,
}

impl Connection {
    /// Makes both sides drop an unfinished message. Afterwards, all input belongs to this question.
    async fn sync(&mut self, id: u32) -> Result<(), AgentError> {
        self.lines.resync();
        let mut line = vec![MARK];
        line.extend(written("guest-sync-delimited", &json!({ "id": id })));
        self.write(&line).await?;
        for _ in 0..SYNCS_MAX {
            if wire::read::<u32>("guest-sync-delimited", &self.next().await?) == Ok(id) {
                return Ok(());
            }
            self.lines.resync();
        }
        Err(AgentError::Invalid("it does not match the request".to_owned()))
    }

    async fn next(&mut self) -> Result<Vec<u8>, AgentError> {
        let mut heard = 0;
        loop {
            if let Some(line) = self.lines.next_line()? {
                return Ok(line);
            }
            self.stream.readable().await?;
            heard += self.take_in()?;
            if heard > HEARD_BYTES_MAX {
                return Err(AgentError::Invalid("it is too long".to_owned()));
            }
        }
    }

    /// Reads what has arrived, and returns the number of bytes. The buffer is on the stack of this function, so that
    /// [`next`](Self::next) does not keep one while it waits.
    fn take_in(&mut self) -> Result<usize, AgentError> {
        let mut bytes = [0; READ_BYTES];
        match self.stream.try_read(&mut bytes) {
            Ok(0) => Err(AgentError::Closed("end of stream".to_owned())),
            Ok(count) => {
                self.lines.push(&bytes[..count]);
                Ok(count)
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(0),
            Err(e) => Err(e.into()),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), AgentError> {
        use tokio::io::AsyncWriteExt as _;
        Ok(self.stream.write_all(bytes).await?)
    }
}

#[cfg(test)]
#[path = "channel_tests.rs"]
mod tests;
