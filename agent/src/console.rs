//! Tunnels between this host and the controller that asked for one. They carry serial consoles and their logs, displays, answers of guests,
//! copies of disks, files from backups, uploads of volumes and images, and images that this host fetches. One also tells whether a storage
//! pool has an image.
//!
//! The agent dials, so a host needs no open port. It does not know who uses the other end.

mod backup_files;
mod cluster_backup;
mod display;
mod image_copy;
mod image_fetch;
mod pool_image;
mod snapshot_disk;
mod staging;
mod volume;

use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::hypervisor::Duplex;
use dunlin_model::guest::{GuestAnswer, GuestQuestion};
use dunlin_model::{ErrorCode, Fault, VmId};
use dunlin_proto::{OrFault as _, v1};
use prost::Message as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::host::Host;
use crate::question::Question;
use crate::serial_log::{Place, SerialLog};
use crate::shared_console::{Client, Consoles, LAGGED};

/// Consoles, logs and questions to guests that are open at the same time. Each holds a connection and two buffers.
const CONSOLES_MAX: usize = 256;

/// Transfers of disks and images that are open at the same time. They are counted apart, so that neither kind locks out the other.
const TRANSFERS_MAX: usize = 64;

/// Bytes carried at a time. A serial console is slow; a log is read faster in larger pieces, but not by much.
const CHUNK_BYTES: usize = 16 << 10;

/// Chunks waiting for the network. Few: a console that is not read must stop, not fill memory.
const CHUNKS_WAITING_MAX: usize = 4;

/// Time for the other end to take in the last bytes and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

const SSH_PORT: u16 = 22;

/// The open tunnels.
#[derive(Debug)]
pub(crate) struct Tunnels {
    console_permits: Arc<Semaphore>,
    transfer_permits: Arc<Semaphore>,
    consoles: Arc<Consoles>,
}

impl Default for Tunnels {
    fn default() -> Self {
        Self {
            console_permits: Arc::new(Semaphore::new(CONSOLES_MAX)),
            transfer_permits: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            consoles: Arc::default(),
        }
    }
}

impl Tunnels {
    /// Opens what the leader at `endpoint` asked for, in a task of its own.
    pub(crate) fn open(&self, host: &Arc<Host>, endpoint: String, asked: v1::OpenTunnel) {
        let (permits, most, what) = match is_transfer(&asked) {
            true => (&self.transfer_permits, TRANSFERS_MAX, "transfers"),
            false => (&self.console_permits, CONSOLES_MAX, "consoles"),
        };
        let permit = Arc::clone(permits).try_acquire_owned();
        let (host_again, consoles) = (Arc::clone(host), Arc::clone(&self.consoles));
        host.spawn(async move {
            let target = match &permit {
                Ok(_) => open(&host_again, &consoles, &asked).await,
                Err(_) => Err(format!("{most} {what} are already open on this host")),
            };
            let vm = asked.vm_uid.clone();
            if let Err(fault) = carry(&host_again, &endpoint, asked.tunnel, target).await {
                tracing::debug!(vm, %fault, "a console has ended");
            }
            drop(permit);
        });
    }
}

fn is_transfer(order: &v1::OpenTunnel) -> bool {
    order.volume_download.is_some()
        || order.volume_upload.is_some()
        || order.image_upload.is_some()
        || order.image_fetch.is_some()
        || order.image_copy.is_some()
        || order.snapshot_disk.is_some()
        || order.backup_files.is_some()
        || order.cluster_backup.is_some()
}

/// What a tunnel was opened for.
enum Target {
    Console(Client),
    /// A display, or the SSH server of a guest.
    Stream(Box<dyn Duplex>),
    Log {
        log: SerialLog,
        from: u64,
        follow: bool,
    },
    Guest(Question),
    DiskCopy(snapshot_disk::Reading),
    Upload(Box<volume::Receiving>),
    Fetch(Box<image_fetch::Fetching>),
    ImageCopy(Box<image_copy::Copying>),
    ClusterBackup(Box<cluster_backup::Receiving>),
    /// A refusal is sent after the first chunk, so that it keeps its code.
    BackupFiles(Result<dunlin_storage::backup_files::Response, Fault>),
    /// The image is in its storage pool as described, and nothing more is sent. Has the size of its disk, bytes.
    PoolImage(u64),
}

/// Finds and opens what was asked for, before the tunnel is dialled: its first chunk says whether that worked.
async fn open(host: &Arc<Host>, consoles: &Consoles, asked: &v1::OpenTunnel) -> Result<Target, String> {
    if let Some(asked) = asked.volume_download.clone() {
        return volume::download(host, asked).await.map(Target::DiskCopy);
    }
    if let Some(asked) = asked.volume_upload.clone() {
        return volume::upload(host, asked).await.map(|receiving| Target::Upload(Box::new(receiving)));
    }
    if let Some(asked) = asked.image_upload.clone() {
        return volume::upload_image(host, *asked).map(|receiving| Target::Upload(Box::new(receiving)));
    }
    if let Some(order) = asked.image_fetch.clone() {
        return image_fetch::open(host, order).await.map(|fetch| Target::Fetch(Box::new(fetch)));
    }
    if let Some(asked) = asked.pool_image.clone() {
        return pool_image::check(host, *asked).await.map(Target::PoolImage);
    }
    if let Some(order) = asked.image_copy.clone() {
        return image_copy::open(host, order).map(|copying| Target::ImageCopy(Box::new(copying)));
    }
    if let Some(order) = asked.foreign_image.clone() {
        return pool_image::check_foreign(host, order).await.map(Target::PoolImage);
    }
    if let Some(order) = asked.backup_files.clone() {
        return Ok(Target::BackupFiles(backup_files::open(host, *order)));
    }
    if let Some(order) = asked.cluster_backup.clone() {
        return cluster_backup::open(host, *order).map(Target::ClusterBackup);
    }
    let vm: VmId = asked.vm_uid.parse().map_err(|e: dunlin_model::Invalid| e.to_string())?;
    let look = host.vms.look(vm).ok_or("this VM is not on this host")?;
    if let Some(disk) = asked.snapshot_disk.clone() {
        return snapshot_disk::open(host, &look, disk).await.map(Target::DiskCopy);
    }
    let driver = host.driver_of(&look).map_err(|trouble| trouble.to_string())?;
    if let Some(question) = asked.question.clone() {
        let question: GuestQuestion =
            question.try_into().map_err(|e: dunlin_model::Invalid| e.to_string())?;
        return Question::new(Arc::clone(driver), &look, question).map(Target::Guest);
    }
    if asked.mode() == v1::ConsoleMode::Interactive {
        let (socket, _) = driver.console(vm).map_err(|error| error.to_string())?;
        return consoles.join(vm, socket).await.map(Target::Console);
    }
    if asked.mode() == v1::ConsoleMode::Display {
        return driver.display(vm).await.map(Target::Stream).map_err(|error| error.to_string());
    }
    if asked.mode() == v1::ConsoleMode::Ssh {
        let stream = host.networks.managed.connect(vm, SSH_PORT).await.map_err(|error| error.to_string())?;
        return Ok(Target::Stream(Box::new(stream)));
    }
    let path = driver.serial_log(vm);
    let log = SerialLog::open(&path, &host.config.name).map_err(|e| match e.kind() {
        std::io::ErrorKind::NotFound => "the VM has no serial console output on this host yet".to_owned(),
        _ => format!("{}: {e}", path.display()),
    })?;
    let place = |place: &v1::LogPlace| Place { log: place.log.clone(), offset: place.offset };
    let from = log.resume(&asked.places.iter().map(place).collect::<Vec<_>>());
    Ok(Target::Log { log, from, follow: asked.mode() == v1::ConsoleMode::LogFollow })
}

type Chunks = mpsc::Sender<v1::TunnelChunk>;

/// Dials the tunnel, sends what was opened or why nothing was, and serves that.
async fn carry(
    host: &Host,
    endpoint: &str,
    tunnel: String,
    target: Result<Target, String>,
) -> Result<(), Fault> {
    let (chunks, waiting) = mpsc::channel(CHUNKS_WAITING_MAX);
    let first = first_chunk(tunnel, &target);
    let _ = chunks.send(first).await;
    let mut gate = v1::agent_gate_client::AgentGateClient::new(host.controllers.dial(endpoint).await?);
    let mut incoming = gate.tunnel(ReceiverStream::new(waiting)).await.or_fault()?.into_inner();
    let done = match target {
        Ok(target) => target.serve(&chunks, &mut incoming).await,
        Err(_) => Ok(()),
    };
    // Nothing more is sent. The last chunks have to arrive before the other end closes.
    drop(chunks);
    let closed = async { while let Ok(Some(_)) = incoming.message().await {} };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    done.map_err(|error| Fault::new(ErrorCode::Unavailable, error.to_string()))
}

fn first_chunk(tunnel: String, target: &Result<Target, String>) -> v1::TunnelChunk {
    let error = target.as_ref().err().cloned().unwrap_or_default();
    let copy = match target {
        Ok(Target::PoolImage(disk_bytes)) => {
            Some(v1::DiskCopy { disk_bytes: *disk_bytes, ..Default::default() })
        }
        _ => None,
    };
    v1::TunnelChunk { tunnel, error, copy, ..Default::default() }
}

impl Target {
    /// Carries data both ways, until all is sent. A target that only sends ends also when the other end closes the tunnel.
    async fn serve(self, chunks: &Chunks, incoming: &mut Streaming<v1::TunnelChunk>) -> std::io::Result<()> {
        match self {
            Self::Console(client) => interactive(client, chunks, incoming).await,
            Self::Stream(stream) => display::relay(stream, chunks, incoming).await?,
            Self::Log { log, mut from, follow: false } => read_log(&log, chunks, &mut from).await?,
            Self::Log { log, from, follow: true } => tokio::select! {
                done = follow(&log, chunks, from) => done?,
                _ = incoming.message() => {}
            },
            Self::Guest(question) => tokio::select! {
                answer = question.answer() => send_answer(chunks, answer).await,
                _ = incoming.message() => {}
            },
            Self::DiskCopy(reading) => tokio::select! {
                () = reading.send(chunks) => {}
                _ = incoming.message() => {}
            },
            Self::Upload(receiving) => receiving.run(chunks, incoming).await,
            Self::ClusterBackup(receiving) => receiving.run(chunks, incoming).await,
            Self::Fetch(fetch) => tokio::select! {
                () = image_fetch::serve(&fetch, chunks) => {}
                _ = incoming.message() => {}
            },
            Self::ImageCopy(copying) => tokio::select! {
                () = copying.serve(chunks) => {}
                _ = incoming.message() => {}
            },
            Self::BackupFiles(response) => tokio::select! {
                () = backup_files::serve(response, chunks) => {}
                _ = incoming.message() => {}
            },
            Self::PoolImage(_) => {}
        }
        Ok(())
    }
}

async fn interactive(mut client: Client, chunks: &Chunks, incoming: &mut Streaming<v1::TunnelChunk>) {
    let input = client.input.clone();
    let outwards = async {
        while let Some(data) = client.read().await {
            if !send(chunks, &data).await {
                return;
            }
        }
        if client.has_lagged() {
            let chunk = v1::TunnelChunk { error: LAGGED.to_owned(), ..Default::default() };
            // The client that did not read may have gone.
            let _ = chunks.send(chunk).await;
        }
    };
    let inwards = async {
        while let Ok(Some(chunk)) = incoming.message().await {
            if input.send(chunk.data).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = outwards => {}
        () = inwards => {}
    }
}

/// Sends the log from offset `at` on, and advances `at`.
async fn read_log(log: &SerialLog, chunks: &Chunks, at: &mut u64) -> std::io::Result<()> {
    loop {
        let (data, end) = log.read(*at).await?;
        *at = end;
        if data.is_empty() {
            return Ok(());
        }
        let Place { log, offset } = log.place(end);
        let place = Some(v1::LogPlace { log, offset });
        let chunk = v1::TunnelChunk { data, place, ..Default::default() };
        if chunks.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}

/// Sends the log and what is added to it, until it is removed: then the VM has left this host, or was deleted.
async fn follow(log: &SerialLog, chunks: &Chunks, mut at: u64) -> std::io::Result<()> {
    let mut changes = log.watch()?;
    loop {
        let removed = log.is_removed()?;
        read_log(log, chunks, &mut at).await?;
        if removed || chunks.is_closed() {
            return Ok(());
        }
        changes.next().await?;
    }
}

/// Sends the answer of a guest, or why there is none.
async fn send_answer(chunks: &Chunks, answer: Result<GuestAnswer, (ErrorCode, String)>) {
    match answer {
        Ok(answer) => {
            for piece in v1::GuestAnswer::from(answer).encode_to_vec().chunks(CHUNK_BYTES) {
                if !send(chunks, piece).await {
                    return;
                }
            }
        }
        Err((code, error)) => refuse(chunks, code, error).await,
    }
}

async fn refuse(chunks: &Chunks, code: ErrorCode, error: String) {
    let chunk = v1::TunnelChunk { error, code: code.as_str().to_owned(), ..Default::default() };
    // The client may have gone.
    let _ = chunks.send(chunk).await;
}

async fn send(chunks: &Chunks, data: &[u8]) -> bool {
    let chunk = v1::TunnelChunk { data: data.to_vec(), ..Default::default() };
    chunks.send(chunk).await.is_ok()
}
