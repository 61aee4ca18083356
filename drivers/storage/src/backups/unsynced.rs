//! Pieces that are written, but not durable yet. Storage syncs many files together in little more time than one, so they are collected.
//! A piece gets its name only after its sync: whoever finds the name relies on the content.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use uuid::Uuid;

use super::BackupError;
use super::piece::create_private;
use super::thread::at_once;
use crate::durable::HALF_MADE;
use crate::writeback;

/// So many pieces are worth a sync. Each keeps its file open until then, because NFS reports a failed write only there.
const PIECES_MAX: usize = 128;
/// Threads that sync. They only wait for the storage.
const SYNCED_AT_ONCE: usize = 32;

/// The pieces by the paths that they are to get. Dropping this removes them.
#[derive(Debug, Default)]
pub(super) struct Unsynced(Mutex<BTreeMap<PathBuf, Draft>>);

#[derive(Debug)]
struct Draft {
    file: File,
    path: PathBuf,
}

impl Drop for Draft {
    fn drop(&mut self) {
        // What could not be finished must not keep a full pool full.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Unsynced {
    /// Writes a piece. Returns how many bytes that adds to the pool.
    pub(super) fn add(&self, path: &Path, packed: &[u8]) -> io::Result<u64> {
        let beside = path.with_file_name(format!("{}.{HALF_MADE}", Uuid::new_v4().simple()));
        let mut draft = Draft { file: create_private(&beside)?, path: beside };
        draft.file.write_all(packed)?;
        writeback::start(&draft.file, 0, 0);
        let twin = self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned(), draft);
        Ok(if twin.is_some() { 0 } else { packed.len() as u64 })
    }

    pub(super) fn has(&self, path: &Path) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains_key(path)
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len() >= PIECES_MAX
    }

    /// Syncs the pieces and names them. Another host may have stored the same meanwhile: both files are complete, whichever stays.
    pub(super) fn settle(self) -> Result<(), BackupError> {
        let drafts: Vec<_> =
            self.0.into_inner().unwrap_or_else(PoisonError::into_inner).into_iter().collect();
        let settled = at_once(SYNCED_AT_ONCE, &drafts, |(path, draft)| {
            draft
                .file
                .sync_all()
                .and_then(|()| std::fs::rename(&draft.path, path))
                .map_err(BackupError::at(path))
        });
        settled.into_iter().collect()
    }
}
