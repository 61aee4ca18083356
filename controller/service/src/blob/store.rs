//! The folder of blobs: lists, reads and deletes them, and limits how many are written at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::SeekFrom;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::image::IMAGE_BYTES_MAX;
use tokio::io::AsyncSeekExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::partial::{self, Open};
use super::{Blob, BlobError, Digest, Part, Upload, Writing};

/// Blobs written at once. More would not be faster on one disk, and each may be as large as an image may be.
const WRITES_AT_ONCE: usize = 4;

/// The blobs of one controller.
#[derive(Debug)]
pub struct BlobStore {
    dir: PathBuf,
    writes: Arc<Semaphore>,
    parts: Open,
    /// Blobs that no image names, and when each was last asked for or found to be unused. Empty after a restart.
    unwanted_since: Mutex<BTreeMap<Digest, Instant>>,
}

impl BlobStore {
    /// Opens `<data>/blobs`, and removes what a crash left half-written.
    pub fn open(data_dir: &Path) -> Result<Self, BlobError> {
        let dir = data_dir.join("blobs");
        fs::create_dir_all(&dir).map_err(BlobError::io("create", &dir))?;
        for entry in fs::read_dir(&dir).map_err(BlobError::io("list", &dir))? {
            let path = entry.map_err(BlobError::io("list", &dir))?.path();
            if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("tmp-")) {
                fs::remove_file(&path).map_err(BlobError::io("remove", &path))?;
            }
        }
        let writes = Arc::new(Semaphore::new(WRITES_AT_ONCE));
        Ok(Self { dir, writes, parts: Open::default(), unwanted_since: Mutex::default() })
    }

    /// Begins to write a blob, as soon as fewer than `WRITES_AT_ONCE` are being written.
    pub async fn write(&self) -> Writing {
        Writing::begin(self.dir.clone(), IMAGE_BYTES_MAX, self.turn().await)
    }

    /// Continues an upload of `owner`, or begins it. What is written stays if this is interrupted.
    pub async fn resume(&self, owner: &str, part: &Part) -> Result<Writing, BlobError> {
        if part.size_bytes > IMAGE_BYTES_MAX {
            return Err(BlobError::TooLarge { limit: IMAGE_BYTES_MAX });
        }
        let claim = self.parts.claim(&self.dir, owner, part)?;
        Ok(Writing::resume(self.dir.clone(), (claim, part.clone()), self.turn().await))
    }

    /// Deletes the uploads that nobody has continued for so long.
    pub fn expire_parts(&self, idle_max: Duration) -> Result<(), BlobError> {
        self.parts.expire(&self.dir, partial::PREFIX, idle_max)
    }

    /// Is there a file of this upload?
    pub fn has(&self, upload: &Upload) -> bool {
        match upload {
            Upload::Part(owner, part) => self.dir.join(partial::file_name(owner, part)).exists(),
            Upload::Blob(digest) => self.dir.join(digest.as_str()).exists(),
            Upload::Stream(_) | Upload::InPool(_) => false,
        }
    }

    /// Deletes the file of an upload that no image names, if nobody has used it for so long.
    pub fn evict(&self, upload: &Upload, idle_min: Duration) -> Result<(), BlobError> {
        match upload {
            Upload::Part(owner, part) => {
                self.parts.expire(&self.dir, &partial::file_name(owner, part), idle_min)
            }
            Upload::Blob(digest) => {
                let (mut unwanted, path) = (self.lock(), self.dir.join(digest.as_str()));
                if unwanted.get(digest).is_some_and(|since| since.elapsed() >= idle_min) {
                    fs::remove_file(&path).map_err(BlobError::io("remove", path))?;
                    unwanted.remove(digest);
                }
                Ok(())
            }
            Upload::Stream(_) | Upload::InPool(_) => Ok(()),
        }
    }

    async fn turn(&self) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.writes).acquire_owned().await;
        permit.expect("the semaphore lives as long as the store and is never closed")
    }

    /// Looks for a blob. This counts as a use: if no image names it, the time until it is deleted begins anew.
    pub fn stat(&self, digest: &Digest) -> Result<Option<Blob>, BlobError> {
        if let Some(since) = self.lock().get_mut(digest) {
            *since = Instant::now();
        }
        let path = self.dir.join(digest.as_str());
        match fs::metadata(&path) {
            Ok(found) => Ok(Some(Blob { digest: digest.clone(), size_bytes: found.len() })),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(BlobError::io("stat", path)(error)),
        }
    }

    /// Opens a blob for reading from `offset` on.
    pub async fn read(&self, digest: &Digest, offset: u64) -> Result<tokio::fs::File, BlobError> {
        let path = self.dir.join(digest.as_str());
        let mut file = match tokio::fs::File::open(&path).await {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(BlobError::Absent(digest.clone()));
            }
            Err(error) => return Err(BlobError::io("open", path)(error)),
        };
        file.seek(SeekFrom::Start(offset)).await.map_err(BlobError::io("seek in", path))?;
        Ok(file)
    }

    /// Deletes blobs that are not in `named` and that nobody has asked for during `grace`. Returns which.
    pub fn collect(&self, named: &BTreeSet<Digest>, grace: Duration) -> Result<Vec<Digest>, BlobError> {
        let now = Instant::now();
        let present = self.digests()?;
        let expired: Vec<_> = {
            let mut since = self.lock();
            since.retain(|digest, _| present.contains(digest) && !named.contains(digest));
            for digest in present.difference(named) {
                since.entry(digest.clone()).or_insert(now);
            }
            since.iter().filter(|(_, at)| now.duration_since(**at) >= grace).map(|(d, _)| d.clone()).collect()
        };
        for digest in &expired {
            let path = self.dir.join(digest.as_str());
            fs::remove_file(&path).map_err(BlobError::io("remove", path))?;
            self.lock().remove(digest);
        }
        Ok(expired)
    }

    fn digests(&self) -> Result<BTreeSet<Digest>, BlobError> {
        let mut digests = BTreeSet::new();
        for entry in fs::read_dir(&self.dir).map_err(BlobError::io("list", &self.dir))? {
            let name = entry.map_err(BlobError::io("list", &self.dir))?.file_name();
            digests.extend(name.to_str().and_then(|name| name.parse().ok()));
        }
        Ok(digests)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<Digest, Instant>> {
        self.unwanted_since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
