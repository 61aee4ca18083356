//! The lock on a data folder.

use std::fs::File;
use std::sync::Arc;

/// Held by everything that may still write in the folder, including threads that outlive their task.
#[derive(Clone, Debug)]
pub struct DirLock {
    _file: Arc<File>,
}

impl DirLock {
    /// Keeps a locked file open until the last clone is dropped.
    #[must_use]
    pub fn holding(file: File) -> Self {
        Self { _file: Arc::new(file) }
    }
}
