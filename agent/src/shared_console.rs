//! Shares the serial console of a guest between any number of clients: all of them get what the guest writes, and all can type.
//!
//! A hypervisor serves one connection to a console at a time, and leaves others waiting without an answer. So the agent has one connection
//! for each guest, from the first client until the last one has left.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::VmId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};

/// Bytes carried at a time: the content of a screen fits in one chunk.
const CHUNK_BYTES: usize = 16 << 10;
/// Chunks that wait for one client, or for the guest. Few: a client that does not read holds the guest up instead of filling memory.
const CHUNKS_WAITING_MAX: usize = 4;
/// How long one client may hold up the others: a short failure of its network is over by then.
const LAG_MAX: Duration = Duration::from_secs(5);

/// The message to a client that was disconnected because it held up the others.
pub(crate) const LAGGED: &str =
    "disconnected, because the output was not read for several seconds; open the console again";

/// The consoles that clients have open.
#[derive(Debug, Default)]
pub(crate) struct Consoles {
    open: Mutex<BTreeMap<VmId, SharedConsole>>,
}

/// The console of one guest.
#[derive(Debug)]
struct SharedConsole {
    /// Input for the guest. The clients hold the senders, so this one is dead once the last client has left.
    input: mpsc::WeakSender<Vec<u8>>,
    readers: Readers,
    connected: watch::Receiver<Option<Result<(), String>>>,
}

/// The clients of a console. None: the console has ended.
type Readers = Arc<Mutex<Option<Vec<Reader>>>>;

#[derive(Clone, Debug)]
struct Reader {
    output: mpsc::Sender<Vec<u8>>,
    lagged: Arc<AtomicBool>,
}

/// A client of a guest's console. Dropped when it leaves.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) input: mpsc::Sender<Vec<u8>>,
    output: mpsc::Receiver<Vec<u8>>,
    lagged: Arc<AtomicBool>,
}

impl Client {
    /// What the guest writes next. None: the console has ended.
    pub(crate) async fn read(&mut self) -> Option<Vec<u8>> {
        self.output.recv().await
    }

    /// Was this client disconnected because it did not read?
    pub(crate) fn has_lagged(&self) -> bool {
        self.lagged.load(Ordering::Relaxed)
    }
}

impl Consoles {
    /// Adds a client to a guest's console, whose Unix socket is `socket`.
    pub(crate) async fn join(&self, vm: VmId, socket: PathBuf) -> Result<Client, String> {
        let (client, mut connected) = self.add_client(vm, socket);
        let outcome = connected.wait_for(Option::is_some).await.map(|outcome| outcome.clone());
        match outcome {
            Ok(Some(Err(error))) => Err(error),
            Ok(_) => Ok(client),
            Err(_) => Err("the console has closed".to_owned()),
        }
    }

    fn add_client(&self, vm: VmId, socket: PathBuf) -> (Client, watch::Receiver<Option<Result<(), String>>>) {
        let (sender, output) = mpsc::channel(CHUNKS_WAITING_MAX);
        let lagged = Arc::new(AtomicBool::new(false));
        let reader = Reader { output: sender, lagged: Arc::clone(&lagged) };
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, console| console.input.upgrade().is_some());
        if let Some(console) = open.get(&vm)
            && let Some(input) = console.input.upgrade()
            && let Some(readers) = &mut *console.readers.lock().unwrap_or_else(PoisonError::into_inner)
        {
            readers.push(reader);
            return (Client { input, output, lagged }, console.connected.clone());
        }
        let (input, to_guest) = mpsc::channel(CHUNKS_WAITING_MAX);
        let readers = Arc::new(Mutex::new(Some(vec![reader])));
        let (outcome, connected) = watch::channel(None);
        let (weak, to_readers) = (input.downgrade(), Arc::clone(&readers));
        open.insert(vm, SharedConsole { input: weak, readers: to_readers, connected: connected.clone() });
        drop(open);
        // The task ends when the last client has left, and a client leaves when its tunnel ends.
        tokio::spawn(async move {
            match UnixStream::connect(&socket).await {
                Ok(stream) => {
                    outcome.send_replace(Some(Ok(())));
                    carry(stream, &readers, to_guest).await;
                }
                Err(e) => drop(outcome.send_replace(Some(Err(format!("{}: {e}", socket.display()))))),
            }
            *readers.lock().unwrap_or_else(PoisonError::into_inner) = None;
        });
        (Client { input, output, lagged }, connected)
    }
}

/// Carries data both ways, until the guest closes its console or the last client has left.
async fn carry(stream: UnixStream, readers: &Readers, mut input: mpsc::Receiver<Vec<u8>>) {
    let (mut guest_out, mut guest_in) = stream.into_split();
    let outwards = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = guest_out.read(&mut buffer).await {
            send_to_all(readers, &buffer[..count]).await;
        }
    };
    let inwards = async {
        while let Some(data) = input.recv().await {
            if guest_in.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = outwards => {}
        () = inwards => {}
    }
}

/// Sends what the guest wrote to every client. One that does not read holds up the guest, but other clients only for [`LAG_MAX`].
async fn send_to_all(readers: &Readers, data: &[u8]) {
    let all = || readers.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default();
    let remove = |gone: &Reader| {
        if let Some(readers) = &mut *readers.lock().unwrap_or_else(PoisonError::into_inner) {
            readers.retain(|reader| !reader.output.same_channel(&gone.output));
        }
    };
    for reader in all() {
        loop {
            match tokio::time::timeout(LAG_MAX, reader.output.reserve()).await {
                Ok(Ok(room)) => room.send(data.to_vec()),
                Ok(Err(_)) => remove(&reader),
                // A single client may let the guest wait for as long as it likes.
                Err(_) if all().len() < 2 => continue,
                Err(_) => {
                    reader.lagged.store(true, Ordering::Relaxed);
                    remove(&reader);
                }
            }
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    const VM: VmId = VmId(uuid::Uuid::from_u128(1));

    async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
        tokio::time::timeout(Duration::from_secs(20), work).await.unwrap_or_else(|_| panic!("never: {what}"))
    }

    /// Two clients share a console whose socket serves only one: both see what the guest writes, and both can type. The connection ends
    /// when both have left, and is opened again for the next client.
    #[tokio::test]
    async fn a_console_is_for_all_who_want_it() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("console");
        let consoles = Consoles::default();
        assert!(consoles.join(VM, socket.clone()).await.unwrap_err().contains("No such file"));
        let listener = UnixListener::bind(&socket).unwrap();
        for _ in 0..2 {
            let mut first = consoles.join(VM, socket.clone()).await.unwrap();
            let mut second = consoles.join(VM, socket.clone()).await.unwrap();
            let (mut guest, _) = soon("the connection", listener.accept()).await.unwrap();
            guest.write_all(b"login: ").await.unwrap();
            for client in [&mut first, &mut second] {
                assert_eq!(soon("what it says", client.read()).await.unwrap(), b"login: ");
            }
            let mut heard = [0; 4];
            for client in [&first, &second] {
                client.input.send(b"root".to_vec()).await.unwrap();
                soon("what is typed", guest.read_exact(&mut heard)).await.unwrap();
                assert_eq!(&heard, b"root");
            }
            drop(first);
            guest.write_all(b"again").await.unwrap();
            assert_eq!(soon("what it says to who stayed", second.read()).await.unwrap(), b"again");
            drop(second);
            assert_eq!(soon("the end", guest.read(&mut heard)).await.unwrap(), 0);
        }
        let mut last = consoles.join(VM, socket).await.unwrap();
        drop(soon("the connection", listener.accept()).await.unwrap());
        assert_eq!(soon("its end", last.read()).await, None);
    }

    /// A client that reads nothing holds up the guest while it is alone, but not a client that comes after it.
    #[tokio::test(start_paused = true)]
    async fn nobody_holds_up_the_others_for_long() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("console");
        let listener = UnixListener::bind(&socket).unwrap();
        let consoles = Consoles::default();
        let mut idle = consoles.join(VM, socket.clone()).await.unwrap();
        let (mut guest, _) = listener.accept().await.unwrap();
        let talks = tokio::spawn(async move { while guest.write_all(&[b'x'; CHUNK_BYTES]).await.is_ok() {} });
        while idle.output.len() < CHUNKS_WAITING_MAX {
            tokio::task::yield_now().await;
        }
        let mut reads = consoles.join(VM, socket).await.unwrap();
        for _ in 0..64 {
            assert!(reads.read().await.is_some());
        }
        while idle.read().await.is_some() {}
        assert!(idle.has_lagged() && !reads.has_lagged());
        talks.abort();
    }
}
