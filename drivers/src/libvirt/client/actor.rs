//! The task that owns a connection. It reads and writes, and matches answers to calls.
//!
//! ```text
//! calls (at most CALLS_MAX unanswered) --\                           /--> the caller, by serial
//! bytes for streams, and their ends ------+--> socket --> frames ---+---> streams, by serial
//! ping, when nothing was received -------/                           \--> events, to all
//! ```
//! Streams have no flow control of their own. If nobody reads a stream, nothing else is read from its connection
//! either. So each stream gets its own connection ([`super::Client::stream`]).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::ClientError;
use super::transport::Wire;
use crate::libvirt::wire::events::Event;
use crate::libvirt::wire::frame::{
    Frames, PING, PONG, PROGRAM_KEEPALIVE, PROGRAM_REMOTE, STREAM_BYTES_MAX, VERSION,
};
use crate::libvirt::wire::{Fault, Frame, Head, Kind, Status, xdr};

/// Maximum number of unanswered calls on a connection. Beyond this, libvirtd stops reading from it (its `max_client_requests`).
const CALLS_MAX: usize = 5;
/// If nothing was received for this long, the daemon is sent a ping.
const PING_AFTER: Duration = Duration::from_secs(5);
/// How many unanswered pings mean that the connection is dead: half a minute, as in libvirt's own client.
const PINGS_MAX: u32 = 5;
/// If more bytes than this wait to be written, no more calls are accepted: two frames of a stream.
const OUT_BYTES_MAX: usize = 512 << 10;

/// A call to be sent.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) procedure: i32,
    pub(super) body: Vec<u8>,
    pub(super) reply: oneshot::Sender<Result<Answer, ClientError>>,
    /// Where to send the bytes of the stream, if the procedure opens one.
    pub(super) stream: Option<mpsc::Sender<Vec<u8>>>,
}

/// The answer to a call.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) serial: u32,
    pub(super) body: Vec<u8>,
}

/// Other messages to the task.
#[derive(Debug)]
pub(super) enum Control {
    /// The daemon supports keepalive messages.
    KeepAlive,
    /// Bytes to be sent on a stream.
    Bytes { serial: u32, procedure: i32, bytes: Vec<u8> },
    /// The stream is no longer needed.
    Abort { serial: u32, procedure: i32 },
}

struct Waiting {
    procedure: i32,
    reply: oneshot::Sender<Result<Answer, ClientError>>,
    stream: Option<mpsc::Sender<Vec<u8>>>,
}

struct Connection {
    out: Vec<u8>,
    /// Whether something was written since the last flush.
    unflushed: bool,
    serial: u32,
    waiting: BTreeMap<u32, Waiting>,
    streams: BTreeMap<u32, mpsc::Sender<Vec<u8>>>,
    events: broadcast::Sender<Event>,
    keep_alive: bool,
    heard: Instant,
    pings: u32,
}

/// Runs until either end closes the connection. Then all waiting callers get the reason.
pub(super) async fn serve(
    wire: Box<dyn Wire>,
    mut asks: mpsc::Receiver<Ask>,
    mut controls: mpsc::Receiver<Control>,
    events: broadcast::Sender<Event>,
) {
    let (from, mut to) = tokio::io::split(wire);
    let mut frames = Frames::new(from);
    let mut connection = Connection {
        out: Vec::new(),
        unflushed: false,
        serial: 0,
        waiting: BTreeMap::new(),
        streams: BTreeMap::new(),
        events,
        keep_alive: false,
        heard: Instant::now(),
        pings: 0,
    };
    let why = connection.run(&mut frames, &mut to, &mut asks, &mut controls).await;
    tracing::debug!(%why, "a connection to libvirt has ended");
    for waiting in std::mem::take(&mut connection.waiting).into_values() {
        let _ = waiting.reply.send(Err(ClientError::Gone(why.clone())));
    }
    asks.close();
    while let Some(ask) = asks.recv().await {
        let _ = ask.reply.send(Err(ClientError::Gone(why.clone())));
    }
}

impl Connection {
    async fn run(
        &mut self,
        frames: &mut Frames<ReadHalf<Box<dyn Wire>>>,
        to: &mut WriteHalf<Box<dyn Wire>>,
        asks: &mut mpsc::Receiver<Ask>,
        controls: &mut mpsc::Receiver<Control>,
    ) -> String {
        loop {
            let room = self.out.len() < OUT_BYTES_MAX;
            let ping_at = self.heard + PING_AFTER * (self.pings + 1);
            tokio::select! {
                frame = frames.next() => match frame {
                    Ok(Some(frame)) => {
                        if let Err(why) = self.hear(frame).await {
                            return why;
                        }
                    }
                    Ok(None) => return "the daemon has closed the connection".to_owned(),
                    Err(error) => return error.to_string(),
                },
                wrote = write_some(to, &self.out), if self.unflushed || !self.out.is_empty() => match wrote {
                    Ok(count) => {
                        self.unflushed = count > 0;
                        self.out.drain(..count);
                    }
                    Err(error) => return error.to_string(),
                },
                ask = asks.recv(), if room && self.waiting.len() < CALLS_MAX => match ask {
                    Some(ask) => self.ask(ask),
                    None => return "it is no longer needed".to_owned(),
                },
                Some(control) = controls.recv(), if room => self.control(control),
                () = sleep_until(ping_at), if self.keep_alive => {
                    if self.pings >= PINGS_MAX {
                        return format!("the daemon has not answered {PINGS_MAX} pings");
                    }
                    self.pings += 1;
                    self.keepalive(PING);
                }
            }
        }
    }

    fn send(&mut self, head: Head, body: Vec<u8>) -> Result<(), xdr::XdrError> {
        self.out.extend(Frame { head, body }.encode()?);
        Ok(())
    }

    fn keepalive(&mut self, procedure: i32) {
        let head = Head {
            program: PROGRAM_KEEPALIVE,
            version: VERSION,
            procedure,
            kind: Kind::Message,
            serial: 0,
            status: Status::Ok,
        };
        self.send(head, Vec::new()).expect("a frame without a payload is short");
    }

    fn head(procedure: i32, kind: Kind, serial: u32, status: Status) -> Head {
        Head { program: PROGRAM_REMOTE, version: VERSION, procedure, kind, serial, status }
    }

    fn ask(&mut self, ask: Ask) {
        self.serial = self.serial.wrapping_add(1);
        let head = Self::head(ask.procedure, Kind::Call, self.serial, Status::Ok);
        let Ask { procedure, body, reply, stream } = ask;
        match self.send(head, body) {
            Ok(()) => drop(self.waiting.insert(self.serial, Waiting { procedure, reply, stream })),
            Err(error) => drop(reply.send(Err(error.into()))),
        }
    }

    fn control(&mut self, control: Control) {
        let sent = match control {
            Control::KeepAlive => {
                self.keep_alive = true;
                self.heard = Instant::now();
                Ok(())
            }
            Control::Bytes { serial, procedure, bytes } => {
                bytes.chunks(STREAM_BYTES_MAX).try_for_each(|bytes| {
                    let head = Self::head(procedure, Kind::Stream, serial, Status::Continue);
                    self.send(head, bytes.to_vec())
                })
            }
            Control::Abort { serial, procedure } => {
                self.streams.remove(&serial);
                self.send(Self::head(procedure, Kind::Stream, serial, Status::Error), Vec::new())
            }
        };
        sent.expect("pieces of a stream are short");
    }

    /// Handles a frame. An error ends the connection.
    async fn hear(&mut self, frame: Frame) -> Result<(), String> {
        (self.heard, self.pings) = (Instant::now(), 0);
        let Head { program, procedure, kind, serial, status, .. } = frame.head;
        match (program, kind) {
            (PROGRAM_KEEPALIVE, Kind::Message) => {
                if procedure == PING {
                    self.keepalive(PONG);
                }
            }
            (PROGRAM_REMOTE, Kind::Message) => match Event::decode(procedure, &frame.body) {
                // An error means that nobody listens.
                Ok(Some(event)) => drop(self.events.send(event)),
                Ok(None) => {}
                Err(error) => tracing::warn!(procedure, %error, "could not decode an event from libvirt"),
            },
            (PROGRAM_REMOTE, Kind::Reply) => self.answer(serial, procedure, status, frame.body)?,
            (PROGRAM_REMOTE, Kind::Stream) => self.stream(serial, procedure, status, frame.body).await,
            _ => {
                return Err(format!("unexpected message from the daemon: program {program:#x}, {kind:?}"));
            }
        }
        Ok(())
    }

    fn answer(&mut self, serial: u32, procedure: i32, status: Status, body: Vec<u8>) -> Result<(), String> {
        let Some(waiting) = self.waiting.remove(&serial).filter(|waiting| waiting.procedure == procedure)
        else {
            return Err(format!(
                "unexpected response from the daemon: procedure {procedure}, serial {serial}"
            ));
        };
        let answer = match status {
            Status::Ok => {
                if let Some(stream) = waiting.stream {
                    self.streams.insert(serial, stream);
                }
                Ok(Answer { serial, body })
            }
            _ => Err(xdr::decode::<Fault>(&body).map_or_else(ClientError::from, ClientError::from)),
        };
        // The caller may have given up.
        let _ = waiting.reply.send(answer);
        Ok(())
    }

    async fn stream(&mut self, serial: u32, procedure: i32, status: Status, body: Vec<u8>) {
        // Some bytes may still arrive after the stream was aborted.
        let Some(stream) = self.streams.get(&serial) else { return };
        if status == Status::Continue && !body.is_empty() {
            if stream.send(body).await.is_err() {
                self.control(Control::Abort { serial, procedure });
            }
            return;
        }
        // The reader sees the end of the stream, with or without an error, as a closed channel. An end without an error is acknowledged.
        self.streams.remove(&serial);
        if status != Status::Error {
            let head = Self::head(procedure, Kind::Stream, serial, Status::Ok);
            self.send(head, Vec::new()).expect("a frame without a payload is short");
        }
    }
}

/// Writes some of the bytes, or flushes if there are none. Never both, because this may be cancelled at any await,
/// and then nothing may have been written without being counted.
async fn write_some(to: &mut WriteHalf<Box<dyn Wire>>, bytes: &[u8]) -> std::io::Result<usize> {
    if bytes.is_empty() {
        return to.flush().await.map(|()| 0);
    }
    to.write(bytes).await
}
