//! Images on this host: downloaded once, checked against their hash, and kept in `images/`.
//!
//! Knows nothing of VMs, so the agent decides which images are still needed. A download that was
//! interrupted continues where it stopped; data with another hash than that of the image is thrown away. Images are never written to: disks
//! are copies.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use dunlin_drivers::disk_file::{HEADER_BYTES, disk_bytes_of};
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::{ErrorCode, Fault, Name, hex};
use dunlin_pki::Sha256;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::durable;

/// Images downloaded at the same time. Two keep a 10 Gbit/s link busy; more only share it.
const FETCHES_MAX: usize = 2;

/// Data that is collected in memory before it is written, bytes.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Bytes hashed at a time.
const HASH_BUFFER_BYTES: usize = 64 << 10;

/// How long a download that found the disk full waits until unneeded images are removed: that takes a request to a controller and some
/// unlinks.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an image is not here.
#[derive(Debug, Error)]
pub enum ImageError {
    /// No controller could be asked, or the connection broke. The part that has arrived is kept.
    #[error("image {name} could not be fetched: {source}")]
    Fetch {
        /// The image.
        name: Name,
        /// The most telling answer of the controllers.
        #[source]
        source: Fault,
    },
    /// The data is not that of the image.
    #[error("image {name} was corrupted in transit: its SHA-256 is {found}, not {expected}")]
    Damaged {
        /// The image.
        name: Name,
        /// The hash of the data that has arrived.
        found: String,
        /// The hash of the image.
        expected: String,
    },
    /// The image cannot be written to this host's disk.
    #[error("image {name} could not be stored: {source}")]
    Store {
        /// The image.
        name: Name,
        /// The error of the file system.
        #[source]
        source: io::Error,
    },
    /// Its header does not say how large its disk is.
    #[error("image {name} has no {format} header", format = .format.as_str())]
    Header {
        /// The image.
        name: Name,
        /// The format that it should have.
        format: ImageFormat,
    },
}

impl ImageError {
    /// May trying again help?
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Fetch { source, .. } => source.code.retryable(),
            Self::Damaged { .. } => true,
            Self::Store { .. } | Self::Header { .. } => false,
        }
    }
}

/// The data of an image, as it arrives.
pub type Download = BoxStream<'static, Result<Vec<u8>, Fault>>;

/// Where images are downloaded from.
#[async_trait::async_trait]
pub trait ImageServers: std::fmt::Debug + Send + Sync {
    /// Their addresses, in the order in which to try them.
    fn endpoints(&self) -> Vec<String>;

    /// The image with this hash, from `offset_bytes` on.
    async fn download(&self, endpoint: &str, sha256: &str, offset_bytes: u64) -> Result<Download, Fault>;
}

/// Reports to users what is being done.
pub type Tell<'a> = &'a (dyn Fn(String) + Send + Sync);

/// An image in the folder, complete or partly downloaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cached {
    pub sha256: String,
    pub size_bytes: u64,
    /// When it was last asked for.
    pub used: SystemTime,
}

/// The images of this host.
#[derive(Debug)]
pub struct Images {
    folder: PathBuf,
    servers: Arc<dyn ImageServers>,
    fetches: Semaphore,
    /// One lock for each image, so that two VMs do not download it at the same time.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// For requests for room, which the task answers that knows which images are needed.
    ask_room: mpsc::Sender<RoomRequest>,
    room_requests: tokio::sync::Mutex<mpsc::Receiver<RoomRequest>>,
}

/// A request for room on the disk. The answer is how many bytes were freed.
pub type RoomRequest = oneshot::Sender<u64>;

impl Images {
    pub fn open(folder: PathBuf, servers: Arc<dyn ImageServers>) -> io::Result<Self> {
        std::fs::create_dir_all(&folder)?;
        let (ask_room, requests) = mpsc::channel(FETCHES_MAX);
        let (fetches, locks) = (Semaphore::new(FETCHES_MAX), Mutex::default());
        let room_requests = tokio::sync::Mutex::new(requests);
        Ok(Self { folder, servers, fetches, locks, ask_room, room_requests })
    }

    /// The next request of a download that found the disk full.
    pub async fn next_room_request(&self) -> Option<RoomRequest> {
        self.room_requests.lock().await.recv().await
    }

    /// All images in the folder, including those that are only partly downloaded.
    pub fn cached(&self) -> io::Result<Vec<Cached>> {
        self.listed(|name| name.split('.').next())
    }

    /// The images that are complete.
    pub fn whole(&self) -> io::Result<Vec<Cached>> {
        self.listed(|name| (!name.contains('.')).then_some(name))
    }

    fn listed(&self, image: impl Fn(&str) -> Option<&str>) -> io::Result<Vec<Cached>> {
        let mut cached = Vec::new();
        for entry in std::fs::read_dir(&self.folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(sha256) = name.to_str().and_then(&image) else { continue };
            match entry.metadata().and_then(|meta| Ok((meta.len(), meta.modified()?))) {
                Ok((size_bytes, used)) => cached.push(Cached { sha256: sha256.to_owned(), size_bytes, used }),
                // It was renamed or removed since the folder was read.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
        Ok(cached)
    }

    /// Removes an image, unless somebody has locked it. Returns whether it was removed.
    pub async fn forget(&self, sha256: &str) -> io::Result<bool> {
        let lock = self.lock_of(sha256);
        let Ok(_only_one) = lock.try_lock() else { return Ok(false) };
        let path = self.folder.join(sha256);
        durable::off_thread(move || {
            durable::remove(&durable::half_made(&path))?;
            durable::remove(&path)
        })
        .await?;
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        // These are this reference and that of the map: nobody waits for the lock, and nobody can begin to while the map is locked.
        if Arc::strong_count(&lock) == 2 {
            locks.remove(sha256);
        }
        Ok(true)
    }

    /// The lock of an image, which is held while its file is being made, here or elsewhere.
    pub(crate) fn lock_of(&self, sha256: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(locks.entry(sha256.to_owned()).or_default())
    }

    /// The image's file, which is downloaded if it is not here.
    pub async fn get(&self, name: &Name, spec: &ImageSpec, tell: Tell<'_>) -> Result<PathBuf, ImageError> {
        let path = self.folder.join(&spec.sha256);
        let lock = self.lock_of(&spec.sha256);
        let _only_one = lock.lock().await;
        if path.exists() {
            touch(&path);
            return Ok(path);
        }
        tell(format!("waiting to fetch image {name}"));
        let _permit = self.fetches.acquire().await;
        let part = durable::half_made(&path);
        self.fetch_all(name, spec, &part, tell).await?;
        tell(format!("checking image {name}"));
        check(name, spec, part, path).await
    }

    /// Downloads the image. If the disk is full, tries again once other images were removed.
    async fn fetch_all(
        &self,
        name: &Name,
        spec: &ImageSpec,
        part: &Path,
        tell: Tell<'_>,
    ) -> Result<(), ImageError> {
        let mut fetched = self.fetch(name, spec, part, tell).await;
        if is_full(&fetched) && self.make_room().await > 0 {
            fetched = self.fetch(name, spec, part, tell).await;
        }
        if is_full(&fetched) {
            // What could not be finished must not keep a full disk full.
            let _ = durable::remove(part);
        }
        fetched
    }

    /// Has images removed that nobody needs. Returns the bytes that have become free.
    async fn make_room(&self) -> u64 {
        let (asking, freed) = oneshot::channel();
        if self.ask_room.try_send(asking).is_err() {
            return 0;
        }
        // There is no answer before the first desired set has come, nor while the agent stops.
        tokio::time::timeout(ROOM_TIMEOUT, freed).await.ok().and_then(Result::ok).unwrap_or(0)
    }

    /// Size of the disk in the image, bytes, from its first bytes alone: a destination of a migration needs no more.
    pub async fn disk_bytes(&self, name: &Name, spec: &ImageSpec) -> Result<u64, ImageError> {
        if spec.format == ImageFormat::Raw {
            return Ok(spec.size_bytes.next_multiple_of(512));
        }
        let cached = self.folder.join(&spec.sha256);
        let head = if cached.exists() {
            let mut head = Vec::new();
            let file = std::fs::File::open(&cached);
            file.and_then(|file| file.take(HEADER_BYTES as u64).read_to_end(&mut head))
                .map_err(|source| ImageError::Store { name: name.clone(), source })?;
            head
        } else {
            self.head(name, spec).await?
        };
        disk_bytes_of(&head, spec.format)
            .ok_or_else(|| ImageError::Header { name: name.clone(), format: spec.format })
    }

    async fn head(&self, name: &Name, spec: &ImageSpec) -> Result<Vec<u8>, ImageError> {
        let mut worst = None;
        for endpoint in self.servers.endpoints() {
            let head = async {
                let mut stream = self.servers.download(&endpoint, &spec.sha256, 0).await?;
                let mut head = Vec::new();
                while head.len() < HEADER_BYTES {
                    let Some(chunk) = stream.try_next().await? else { break };
                    head.extend_from_slice(&chunk);
                }
                Ok(head)
            };
            match head.await {
                Ok(head) => return Ok(head),
                Err(fault) => worst = Some(more_telling(worst, fault)),
            }
        }
        Err(ImageError::Fetch { name: name.clone(), source: worst.unwrap_or_else(nobody) })
    }

    /// Asks one controller after the other, the leader first, until the whole image is here.
    async fn fetch(
        &self,
        name: &Name,
        spec: &ImageSpec,
        part: &Path,
        tell: Tell<'_>,
    ) -> Result<(), ImageError> {
        let failed = |source| ImageError::Store { name: name.clone(), source };
        let here = || std::fs::metadata(part).map_or(0, |meta| meta.len());
        if here() > spec.size_bytes {
            durable::remove(part).map_err(failed)?;
        }
        let mut worst = None;
        for endpoint in self.servers.endpoints() {
            if here() == spec.size_bytes {
                break;
            }
            match fetch_from(&*self.servers, &endpoint, name, spec, part, tell).await {
                Ok(()) => return Ok(()),
                Err(FetchError::Disk(source)) => return Err(failed(source)),
                Err(FetchError::Controller(fault)) => worst = Some(more_telling(worst, fault)),
            }
        }
        if here() == spec.size_bytes {
            return Ok(());
        }
        Err(ImageError::Fetch { name: name.clone(), source: worst.unwrap_or_else(nobody) })
    }
}

/// Gives the downloaded file its name if it has the hash of the image. Otherwise it is removed.
async fn check(name: &Name, spec: &ImageSpec, part: PathBuf, path: PathBuf) -> Result<PathBuf, ImageError> {
    let (expected, to) = (spec.sha256.clone(), path.clone());
    let checked = durable::off_thread(move || {
        let found = hash(&part)?;
        if found == expected {
            durable::settle(&part, &to)?;
            return Ok(None);
        }
        durable::remove(&part)?;
        Ok(Some(found))
    });
    match checked.await {
        // An earlier download, which was given up during this check, has renamed the file already.
        Err(e) if e.kind() == io::ErrorKind::NotFound && path.exists() => Ok(path),
        Err(source) => Err(ImageError::Store { name: name.clone(), source }),
        Ok(None) => Ok(path),
        Ok(Some(found)) => {
            Err(ImageError::Damaged { name: name.clone(), found, expected: spec.sha256.clone() })
        }
    }
}

fn is_full<T>(result: &Result<T, ImageError>) -> bool {
    let full = |e: &io::Error| matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    matches!(result, Err(ImageError::Store { source, .. }) if full(source))
}

/// Notes that an image was used. Only the order in which images are removed depends on it.
fn touch(path: &Path) {
    let touched = std::fs::File::open(path).and_then(|file| file.set_modified(SystemTime::now()));
    if let Err(error) = touched {
        tracing::debug!(%error, path = %path.display(), "could not update the time of an image's last use");
    }
}

fn nobody() -> Fault {
    Fault::new(ErrorCode::Unavailable, "no controller is known")
}

/// The more telling one of two failures: that one controller does not have the image says little while another could not be asked.
fn more_telling(worst: Option<Fault>, next: Fault) -> Fault {
    tracing::debug!(%next, "no image from this controller");
    match worst {
        Some(worst) if worst.code.retryable() && !next.code.retryable() => worst,
        _ => next,
    }
}

/// Downloads from one controller what is missing in `part`.
async fn fetch_from(
    servers: &dyn ImageServers,
    endpoint: &str,
    name: &Name,
    spec: &ImageSpec,
    part: &Path,
    tell: Tell<'_>,
) -> Result<(), FetchError> {
    let mut so_far = std::fs::metadata(part).map_or(0, |meta| meta.len());
    let mut stream = servers.download(endpoint, &spec.sha256, so_far).await?;
    let mut file = tokio::fs::OpenOptions::new().append(true).create(true).open(part).await?;
    file.set_max_buf_size(WRITE_BUFFER_BYTES);
    let mut last = None;
    while let Some(chunk) = stream.try_next().await.transpose() {
        // The next attempt continues at the end of the file, so no write may be under way when this one fails.
        file.flush().await?;
        let chunk = chunk?;
        so_far += chunk.len() as u64;
        if so_far > spec.size_bytes {
            let message = format!("received more than {} bytes", spec.size_bytes);
            return Err(Fault::new(ErrorCode::Internal, message).into());
        }
        file.write_all(&chunk).await?;
        let percent = so_far * 100 / spec.size_bytes.max(1);
        if last.replace(percent) != Some(percent) {
            tell(format!("fetching image {name}, {percent} %"));
        }
    }
    file.flush().await?;
    if so_far < spec.size_bytes {
        let message = format!("received only {so_far} of {} bytes", spec.size_bytes);
        return Err(Fault::new(ErrorCode::Unavailable, message).into());
    }
    Ok(())
}

/// Why a download has failed: on the way, or on this host's disk.
enum FetchError {
    Controller(Fault),
    Disk(io::Error),
}

impl From<Fault> for FetchError {
    fn from(fault: Fault) -> Self {
        Self::Controller(fault)
    }
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// The SHA-256 of a file.
pub fn hash(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    let mut hasher = Sha256::default();
    let mut buffer = vec![0; HASH_BUFFER_BYTES];
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok(hex::encode(&hasher.finalize()));
        }
        hasher.update(&buffer[..read]);
    }
}
