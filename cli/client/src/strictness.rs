//! With a *strict* context, clients refuse likely mistakes that release 0.5 accepted, such as an empty token. New contexts are strict.
//!
//! The mark is the file `NAME.strict` beside the context's certificates, because older releases refuse a context file with a new field.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

fn marker(contexts: &Path, name: &str) -> PathBuf {
    // A login on a local socket names its context after the socket's path.
    contexts.with_file_name(format!("{}.strict", name.replace('/', "_")))
}

/// Is the context of that name in this file strict?
pub fn is_strict(contexts: &Path, name: &str) -> bool {
    marker(contexts, name).exists()
}

/// Sets or removes the mark.
pub fn set(contexts: &Path, name: &str, is_strict: bool) -> std::io::Result<()> {
    let path = marker(contexts, name);
    if is_strict {
        return dunlin_pki::replace_private(&path, b"");
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
