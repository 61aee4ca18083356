//! An async client for a libvirt daemon.
//!
//! It connects ([`transport`]), logs in ([`sasl`]), and has a task that matches answers to calls ([`actor`]). It knows the
//! procedures by their table, but nothing of VMs. A connection that has ended is not made again: the caller opens a new client.

mod actor;
pub mod sasl;
#[cfg(test)]
mod tests;
mod transport;
pub mod uri;

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot};
use tokio::time::timeout;

use self::actor::{Answer, Ask, Control};
pub use self::sasl::Login;
use self::sasl::{SaslError, Scram};
pub use self::uri::{Transport, Uri};
use super::wire::calls::{
    AuthList, AuthPolkit, AuthSaslInit, AuthSaslStart, AuthSaslStep, ConnectOpen, ConnectSupportsFeature,
    SaslStep,
};
use super::wire::events::Event;
use super::wire::xdr::{self, Chars, List, XdrError};
use super::wire::{Call, FEATURE_DUNLIN, Fault};

/// Deadline to connect and log in. libvirtd answers within milliseconds, and ssh may take a few seconds.
const OPEN_DEADLINE: Duration = Duration::from_secs(30);
/// Deadline of an ordinary call. libvirtd answers within a millisecond, unless another job has locked the domain:
/// then it gives up after 30 s.
pub const CALL_DEADLINE: Duration = Duration::from_secs(40);
/// How many calls may wait to be sent. The agent has one or two under way per VM.
const ASKS_MAX: usize = 64;
/// How many events are kept for a slow receiver. One that has missed some asks for all states instead.
const EVENTS_MAX: usize = 1024;
/// How many parts of a stream may wait for their reader.
const PIECES_MAX: usize = 16;
/// How many calls that may take minutes (a save, a migration) are made at one time, so that others are still possible.
const LONG_CALLS_MAX: usize = 3;
/// Maximum number of steps in a SASL exchange. SCRAM has two.
const SASL_STEPS_MAX: u32 = 8;
/// The feature that allows a client to send pings.
const FEATURE_KEEPALIVE: i32 = 10;
/// Methods of authentication, as AUTH_LIST numbers them.
const AUTH_NONE: i32 = 0;
const AUTH_SASL: i32 = 1;
const AUTH_POLKIT: i32 = 2;

/// Why a call has no answer.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The connection cannot be made.
    #[error("cannot connect to {place}: {source}")]
    Connect {
        /// Address or name of the daemon.
        place: String,
        /// The error of the system.
        #[source]
        source: std::io::Error,
    },
    /// The daemon has returned an error.
    #[error("{0}")]
    Fault(Box<Fault>),
    /// The connection has ended.
    #[error("the connection to libvirt has ended: {0}")]
    Gone(String),
    /// The answer cannot be decoded.
    #[error("invalid response from libvirt: {0}")]
    Wire(#[from] XdrError),
    /// There was no answer in time.
    #[error("libvirt has not answered {call} within {} s", .limit.as_secs())]
    Deadline {
        /// The name of the procedure.
        call: &'static str,
        /// The deadline.
        limit: Duration,
    },
    /// The login has failed.
    #[error("the login to libvirt failed: {0}")]
    Login(#[from] SaslError),
    /// The daemon asks for a login, but none is configured, or this client does not support the method.
    #[error("libvirt requires a login: {0}")]
    NoLogin(&'static str),
    /// The cluster would take its own VMs for guests of this host.
    #[error("a Dunlin controller answers at this URI, and not a libvirt daemon")]
    Controller,
}

impl From<Fault> for ClientError {
    fn from(fault: Fault) -> Self {
        Self::Fault(Box::new(fault))
    }
}

impl ClientError {
    /// The error that the daemon has returned, if it has.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Fault(fault) => Some(fault),
            _ => None,
        }
    }

    /// Whether the daemon has returned an error with this code.
    #[must_use]
    pub fn is(&self, code: i32) -> bool {
        self.fault().is_some_and(|fault| fault.code == code)
    }
}

/// Result of a call.
pub type ClientResult<T> = Result<T, ClientError>;

/// A handle to a connection. Clones share it, and it is closed when the last one is dropped.
#[derive(Clone, Debug)]
pub struct Client {
    asks: mpsc::Sender<Ask>,
    controls: mpsc::Sender<Control>,
    long: Arc<Semaphore>,
}

impl Client {
    /// Connects, logs in, and opens the hypervisor. The receiver gets the events for which the caller registers, and
    /// closes when the connection ends.
    ///
    /// # Errors
    /// The daemon refuses, or this is not done within 30 s.
    pub async fn open(uri: &Uri, login: Option<&Login>) -> ClientResult<(Self, broadcast::Receiver<Event>)> {
        let opened = timeout(OPEN_DEADLINE, async {
            let wire = transport::connect(uri).await?;
            let (client, events) = Self::over(wire);
            client.log_in(uri, login).await?;
            let keepalive = ConnectSupportsFeature { feature: FEATURE_KEEPALIVE };
            if client.call(&keepalive).await.is_ok_and(|yes| yes != 0) {
                let _ = client.controls.send(Control::KeepAlive).await;
            }
            if client
                .call(&ConnectSupportsFeature { feature: FEATURE_DUNLIN })
                .await
                .is_ok_and(|yes| yes != 0)
            {
                return Err(ClientError::Controller);
            }
            client.call(&ConnectOpen { name: Some(uri.name()), flags: 0 }).await?;
            Ok((client, events))
        });
        let late = ClientError::Deadline { call: "CONNECT_OPEN", limit: OPEN_DEADLINE };
        opened.await.unwrap_or(Err(late))
    }

    fn over(wire: Box<dyn transport::Wire>) -> (Self, broadcast::Receiver<Event>) {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        let (controls, told) = mpsc::channel(PIECES_MAX);
        let (events, heard) = broadcast::channel(EVENTS_MAX);
        tokio::spawn(actor::serve(wire, asked, told, events));
        (Self { asks, controls, long: Arc::new(Semaphore::new(LONG_CALLS_MAX)) }, heard)
    }

    async fn log_in(&self, uri: &Uri, login: Option<&Login>) -> ClientResult<()> {
        let List(ways) = self.call(&AuthList {}).await?;
        match () {
            () if ways.is_empty() || ways.contains(&AUTH_NONE) => Ok(()),
            () if ways.contains(&AUTH_SASL) => {
                let login = login.ok_or(ClientError::NoLogin("a user and a password"))?;
                self.sasl(login, uri.transport != Transport::Tcp).await
            }
            () if ways.contains(&AUTH_POLKIT) => self.call(&AuthPolkit {}).await.map(drop),
            () => Err(ClientError::NoLogin("of a kind that is not supported")),
        }
    }

    async fn sasl(&self, login: &Login, private: bool) -> ClientResult<()> {
        let offered = self.call(&AuthSaslInit {}).await?;
        let mechanism = sasl::choose(&offered, private)?;
        let nonce: String = std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap_or_default();
        let nonce = nonce.trim();
        if nonce.is_empty() {
            return Err(SaslError::Protocol("no random nonce").into());
        }
        let mut scram = (mechanism == sasl::SCRAM).then(|| Scram::new(login, nonce));
        let first = scram.as_ref().map_or_else(|| sasl::plain(login), Scram::first);
        let start = AuthSaslStart { mechanism: mechanism.to_owned(), nil: 0, data: Chars(first) };
        let mut step: SaslStep = self.call(&start).await?;
        let mut proved = scram.is_none();
        for _ in 0..SASL_STEPS_MAX {
            let mut answer = None;
            if let Some(scram) = scram.as_mut().filter(|_| !proved) {
                answer = scram.answer(&step.data.0)?;
                proved = answer.is_none();
            }
            match (step.complete != 0, proved) {
                (true, true) => return Ok(()),
                (true, false) => return Err(SaslError::Impostor.into()),
                (false, _) => {}
            }
            let data = Chars(answer.unwrap_or_default());
            step = self.call(&AuthSaslStep { nil: 0, data }).await?;
        }
        Err(SaslError::Protocol("it has too many steps").into())
    }

    /// Makes a call and waits up to [`CALL_DEADLINE`] for the answer.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call<C: Call>(&self, call: &C) -> ClientResult<C::Answer> {
        self.call_within(call, CALL_DEADLINE).await
    }

    /// Makes a call that takes long. Only a few of these run at a time, and the others wait for their turn.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call_long<C: Call>(&self, call: &C, limit: Duration) -> ClientResult<C::Answer> {
        let late = |_| ClientError::Deadline { call: C::ENTRY.name, limit };
        let gone = |_| ClientError::Gone("it is closed".to_owned());
        let _turn = timeout(limit, self.long.acquire()).await.map_err(late)?.map_err(gone)?;
        self.call_within(call, limit).await
    }

    /// Makes a call that takes long, but without waiting for a turn.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call_at_once<C: Call>(&self, call: &C, limit: Duration) -> ClientResult<C::Answer> {
        self.call_within(call, limit).await
    }

    async fn call_within<C: Call>(&self, call: &C, limit: Duration) -> ClientResult<C::Answer> {
        let answer = self.ask(call, None, limit).await?;
        Ok(xdr::decode(&answer.body)?)
    }

    async fn ask<C: Call>(
        &self,
        call: &C,
        stream: Option<mpsc::Sender<Vec<u8>>>,
        limit: Duration,
    ) -> ClientResult<Answer> {
        let (reply, answer) = oneshot::channel();
        let ask = Ask { procedure: C::ENTRY.number, body: xdr::encode(call)?, reply, stream };
        let gone = || ClientError::Gone("it is closed".to_owned());
        let told = timeout(limit, async {
            self.asks.send(ask).await.map_err(|_| gone())?;
            answer.await.map_err(|_| gone())?
        });
        told.await.unwrap_or(Err(ClientError::Deadline { call: C::ENTRY.name, limit }))
    }

    /// Opens a stream. It needs a connection of its own: see [`actor`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn stream<C: Call>(&self, call: &C) -> ClientResult<Stream> {
        let (pieces, incoming) = mpsc::channel(PIECES_MAX);
        let Answer { serial, .. } = self.ask(call, Some(pieces), CALL_DEADLINE).await?;
        Ok(Stream { client: self.clone(), serial, procedure: C::ENTRY.number, incoming })
    }

    /// Whether the connection has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.asks.is_closed()
    }
}

/// A stream of bytes in both directions, such as a console.
#[derive(Debug)]
pub struct Stream {
    client: Client,
    serial: u32,
    procedure: i32,
    incoming: mpsc::Receiver<Vec<u8>>,
}

/// The half of a stream that is written to.
#[derive(Debug)]
pub struct Writing<'a> {
    client: &'a Client,
    serial: u32,
    procedure: i32,
}

impl Stream {
    /// Splits the stream in two halves. Both must be served at the same time: if a caller only writes, both ends may
    /// wait for each other. The receiver closes when the stream ends.
    pub fn split(&mut self) -> (&mut mpsc::Receiver<Vec<u8>>, Writing<'_>) {
        let Self { client, serial, procedure, incoming } = self;
        (incoming, Writing { client, serial: *serial, procedure: *procedure })
    }
}

impl Writing<'_> {
    /// Sends bytes.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn write(&self, bytes: Vec<u8>) -> ClientResult<()> {
        let bytes = Control::Bytes { serial: self.serial, procedure: self.procedure, bytes };
        self.client.controls.send(bytes).await.map_err(|_| ClientError::Gone("it is closed".to_owned()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // If the queue is full, the stream ends when the last client is dropped and the connection is closed.
        let _ =
            self.client.controls.try_send(Control::Abort { serial: self.serial, procedure: self.procedure });
    }
}
