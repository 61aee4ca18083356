//! Commands for the serial console of a VM and its log.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::{OrFault as _, v1};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use v1::ConsoleMode;

use crate::failure::Failure;
use crate::output;
use crate::output::terminal::ConsoleFilter;
use crate::verbs::Session;

/// The key that leaves the console: Ctrl-], as in telnet and virsh.
const ESCAPE: u8 = 0x1d;
/// Most messages on their way to the guest. Typing is slow, and pasted text is short.
const CHUNKS_IN_FLIGHT: usize = 16;
/// Shortest pause before a followed log is opened again after its end. If the VM has left its host, the next one has the log immediately.
const FOLLOW_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Longest such pause, so that the output of a VM that returns after hours is shown within a second.
const FOLLOW_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Number of logs whose position is kept. After a hand-back a VM returns to its previous log.
const PLACES_MAX: usize = 4;
/// Size of a message, bytes.
const CHUNK_BYTES: usize = 4 << 10;

/// Connects the terminal with the guest until Ctrl-] is pressed or the connection ends.
pub async fn interactive(session: &Session, vm: String) -> Result<(), Failure> {
    let (send, mut stream) = open(session, vm, ConsoleMode::Interactive, &Places::default()).await?;
    let terminal = RawTerminal::enter()?;
    if terminal.is_some() {
        output::remark("connected; exit with Ctrl-]");
        // A raw terminal does not return to the first column at a line feed.
        let _ = std::io::stderr().write_all(b"\r");
    }
    let typed = async {
        let mut stdin = tokio::io::stdin();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let count = stdin.read(&mut buffer).await.map_err(Failure::io("reading the terminal"))?;
            let escape = buffer[..count].iter().position(|byte| *byte == ESCAPE && terminal.is_some());
            let data = buffer[..escape.unwrap_or(count)].to_vec();
            if count > 0 && send.send(v1::ConsoleChunk { data, ..Default::default() }).await.is_err() {
                return Ok(true);
            }
            if escape.is_some() {
                return Ok(true);
            }
            if count == 0 {
                // Standard input is a pipe that has ended. Everything was sent, but answers may follow.
                return Ok(false);
            }
        }
    };
    let mut nowhere = Places::default();
    let shown = show(&mut stream, &mut nowhere, None);
    tokio::pin!(typed, shown);
    let left: Result<bool, Failure> = tokio::select! {
        left = &mut typed => left,
        end = &mut shown => return end.map(drop),
    };
    if left? { Ok(()) } else { shown.await.map(drop) }
}

/// How far the logs of a VM were read, the latest one last. If a VM returns to a host that still has its log, the output continues there.
#[derive(Clone, Debug, Default, PartialEq)]
struct Places(VecDeque<v1::LogPlace>);

impl Places {
    fn note(&mut self, place: v1::LogPlace) {
        self.0.retain(|known| known.log != place.log);
        self.0.push_back(place);
        if self.0.len() > PLACES_MAX {
            self.0.pop_front();
        }
    }
}

/// Prints the log and, with `follow`, what is added to it, on whatever host the VM is. Each host has a log of its own, which begins when
/// the VM arrives.
pub async fn log(session: &Session, vm: String, follow: bool) -> Result<(), Failure> {
    let mut places = Places::default();
    let mut filter = std::io::stdout().is_terminal().then(ConsoleFilter::default);
    if !follow {
        let (_send, mut stream) = open(session, vm, ConsoleMode::Log, &places).await?;
        return show(&mut stream, &mut places, filter.as_mut()).await.map(drop);
    }
    let (mut held, mut stream) = open(session, vm.clone(), ConsoleMode::LogFollow, &places).await?;
    let mut pause = FOLLOW_PAUSE_MIN;
    loop {
        let before = places.clone();
        match show(&mut stream, &mut places, filter.as_mut()).await {
            Ok(Shown::Ended) => {}
            Ok(Shown::Unwanted) => return Ok(()),
            Err(Failure::Fleet(fault)) if is_passing(&fault) => {}
            Err(failure) => return Err(failure),
        }
        drop(held);
        if places != before {
            pause = FOLLOW_PAUSE_MIN;
        }
        (held, stream) = loop {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(FOLLOW_PAUSE_MAX);
            match open(session, vm.clone(), ConsoleMode::LogFollow, &places).await {
                Ok(opened) => break opened,
                Err(Failure::Fleet(fault)) if fault.code == ErrorCode::NotFound => {
                    output::remark(&format!("vm {vm} was deleted"));
                    return Ok(());
                }
                Err(Failure::Fleet(fault)) if is_passing(&fault) => {}
                Err(failure) => return Err(failure),
            }
        };
    }
}

/// Is this a temporary error of a followed log, because the VM is being migrated or a daemon is restarted?
fn is_passing(fault: &Fault) -> bool {
    fault.code.retryable() || fault.code == ErrorCode::WrongState
}

pub(super) type Opened = (mpsc::Sender<v1::ConsoleChunk>, tonic::Streaming<v1::ConsoleChunk>);

/// Opens a connection to the display or the SSH server of a VM.
pub(super) async fn open_stream(session: &Session, vm: &str, mode: ConsoleMode) -> Result<Opened, Failure> {
    open(session, vm.to_owned(), mode, &Places::default()).await
}

async fn open(session: &Session, vm: String, mode: ConsoleMode, places: &Places) -> Result<Opened, Failure> {
    let first = v1::ConsoleOpen { vm, mode: mode.into(), places: places.0.iter().cloned().collect() };
    let mut sender = None;
    let slot = std::sync::Mutex::new(&mut sender);
    let call = async |mut client: v1::fleet_client::FleetClient<dunlin_client::AuthorizedChannel>| {
        let (send, receive) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let opening = v1::ConsoleChunk { open: Some(first.clone()), ..Default::default() };
        // This cannot fail: the channel is empty, and its receiver exists.
        let _ = send.try_send(opening);
        if let Ok(mut slot) = slot.lock() {
            **slot = Some(send);
        }
        client.console(ReceiverStream::new(receive)).await
    };
    let stream = session.fleet.call(call).await?;
    let send = sender.ok_or_else(|| Failure::Local("the console was closed immediately".into()))?;
    Ok((send, stream))
}

/// Why the output has ended.
enum Shown {
    /// The other side has ended it.
    Ended,
    /// The reader of standard output has closed it.
    Unwanted,
}

/// Prints the output after filtering, and notes the position in the log.
async fn show(
    stream: &mut tonic::Streaming<v1::ConsoleChunk>,
    places: &mut Places,
    mut filter: Option<&mut ConsoleFilter>,
) -> Result<Shown, Failure> {
    let mut stdout = tokio::io::stdout();
    while let Some(chunk) = stream.message().await.or_fault()? {
        let data = match &mut filter {
            Some(filter) => filter.pass(&chunk.data),
            None => chunk.data,
        };
        let write = async {
            stdout.write_all(&data).await?;
            stdout.flush().await
        };
        match write.await {
            Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => return Ok(Shown::Unwanted),
            other => other.map_err(Failure::io("writing to standard output"))?,
        }
        if let Some(place) = chunk.place {
            places.note(place);
        }
    }
    Ok(Shown::Ended)
}

/// The terminal without echo, line editing and signals. Its settings are restored on drop.
#[derive(Debug)]
struct RawTerminal {
    before: Termios,
}

impl RawTerminal {
    /// None if standard input is no terminal.
    fn enter() -> Result<Option<Self>, Failure> {
        let stdin = std::io::stdin();
        if !stdin.is_terminal() {
            return Ok(None);
        }
        let failed =
            |e: rustix::io::Errno| Failure::Io { what: "setting up the terminal".into(), source: e.into() };
        let before = tcgetattr(&stdin).map_err(failed)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(&stdin, OptionalActions::Now, &raw).map_err(failed)?;
        Ok(Some(Self { before }))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.before);
    }
}
