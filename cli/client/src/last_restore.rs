//! The last restore of its cluster that a context has seen. Controllers from before it refuse a client that names it.
//!
//! It is in the file `NAME.restored` beside the context's certificates.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use dunlin_model::cluster::RestoreMark;

/// The mark of one context, and its file.
#[derive(Debug)]
pub(crate) struct LastRestore {
    file: PathBuf,
    mark: Mutex<Option<RestoreMark>>,
}

impl LastRestore {
    /// That of the context of this name in this file.
    pub(crate) fn of(contexts: &Path, name: &str) -> Self {
        let file = contexts.with_file_name(format!("{}.restored", name.replace('/', "_")));
        let mark = std::fs::read_to_string(&file).ok().and_then(|text| RestoreMark::parse(text.trim()));
        Self { file, mark: Mutex::new(mark) }
    }

    pub(crate) fn get(&self) -> Option<RestoreMark> {
        *self.mark.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the mark of a controller that has answered.
    pub(crate) fn note(&self, mark: RestoreMark) {
        if self.mark.lock().unwrap_or_else(PoisonError::into_inner).replace(mark) != Some(mark) {
            // With a read-only context it lasts as long as this process.
            let _ = dunlin_pki::replace_private(&self.file, mark.to_string().as_bytes());
        }
    }
}
