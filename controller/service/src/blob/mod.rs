//! The bytes of images, each stored once under the SHA-256 of its content.
//!
//! Owns `<data>/blobs/`. Does not know what an image is, who may read it, or how bytes cross the network.
//!
//! ```text
//!  write -> blobs/tmp-RANDOM --hash, fsync, rename--> blobs/SHA256 --unused for a while--> deleted
//! ```
//! A file is renamed to its hash only when it is complete and has that hash. A crash may leave `tmp-` files, which are removed when the
//! store opens. Uploads that can be continued are `part-` files, which stay for a day.

mod partial;
mod receipts;
mod store;
mod uploads;
mod writing;

#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use dunlin_model::{Invalid, hex};

pub use partial::Part;
pub use receipts::Receipts;
pub use store::BlobStore;
pub use uploads::{Upload, Uploads};
pub use writing::Writing;

/// SHA-256 of a blob: 64 lower-case hex digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(String);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self(dunlin_pki::Sha256::hex(bytes))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Digest {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if hex::is_bytes(text, 32) {
            return Ok(Self(text.to_owned()));
        }
        Err(Invalid::new("sha256", format!("{text:?} is not a SHA-256 hash"), "64 lower-case hex digits"))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A file in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    pub digest: Digest,
    pub size_bytes: u64,
}

/// Why bytes could not be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    #[error("the disk of {} has no room for the image: nothing was stored", dir.display())]
    DiskFull { dir: PathBuf },
    #[error("the image is larger than the limit of {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("the image has SHA-256 {found}, not {wanted}: nothing was stored")]
    Mismatch { wanted: Digest, found: Digest },
    #[error("{0} bytes of the upload have arrived")]
    Incomplete(u64),
    #[error("the data begins at byte {offset}, but only {bytes} bytes of the upload have arrived")]
    Gap { offset: u64, bytes: u64 },
    #[error("an earlier request for this upload has not ended yet")]
    Busy,
    #[error("the image is empty")]
    Empty,
    #[error("this controller does not have image data {0}")]
    Absent(Digest),
    #[error("cannot {act} {}", path.display())]
    Io {
        act: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl BlobError {
    fn io(act: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { dir: path.parent().unwrap_or(&path).to_owned() }
            }
            _ => Self::Io { act, path, source },
        }
    }
}
