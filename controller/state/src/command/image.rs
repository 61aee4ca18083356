//! [`ImageCopy`]: the result of a host's work on the move of an image.

use dunlin_model::{ImageId, Name};
use serde::{Deserialize, Serialize};

/// The data of an image in another storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCopy {
    /// The image.
    pub image: ImageId,
    /// The pool.
    pub pool: Name,
    /// Its size there, which differs between kinds of pools.
    pub size_bytes: u64,
    /// The size of its disk.
    pub disk_bytes: u64,
}
