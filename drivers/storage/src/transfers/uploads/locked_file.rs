//! An open file in a storage pool. To close it may block for the storage, as a write does.

use std::fs::File;
use std::io;
use std::sync::Arc;

/// A locked file. If it is dropped, a thread of its own closes it, and it stays locked until then.
#[derive(Debug)]
pub(super) struct LockedFile(Option<File>);

impl LockedFile {
    pub(super) fn new(file: File) -> Arc<Self> {
        Arc::new(Self(Some(file)))
    }

    pub(super) fn file(&self) -> io::Result<&File> {
        self.0.as_ref().ok_or_else(|| io::Error::other("the file is closed"))
    }

    /// Closes the file now, if nobody else uses it, so that others can lock it. Blocks for the storage.
    pub(super) fn close(this: Arc<Self>) {
        drop(Arc::into_inner(this).and_then(|mut locked| locked.0.take()));
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        let Some(file) = self.0.take() else { return };
        if let Err(error) = std::thread::Builder::new().spawn(move || drop(file)) {
            tracing::debug!(%error, "no thread could be started to close a file");
        }
    }
}
