//! Writes, renames and removes files durably: after a crash a file has its old content or the new one, never a part.
//!
//! New content is written to a file beside the old one, synced, and put in its place by a rename, which POSIX makes atomic; then the folder
//! is synced, so that the rename itself is not lost. No library does it, because simulations replace the file system ([`Files`]).

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_drivers::files::{Files, ThisMachine, rename_durably};
use tokio::time::timeout;

/// Extension of a file that is still being written. One that is found at start is a leftover of a crash.
pub(crate) const HALF_MADE: &str = "half-made";

/// Longest wait for a file on a share: a healthy server answers in milliseconds, and a busy one in a second.
const ANSWER_MAX: Duration = Duration::from_secs(10);

thread_local! {
    /// Is blocking work done on the calling thread? A simulation has one thread, so that its seed alone decides the order of events.
    static IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// The file beside `path` to which its new content is written first.
pub fn half_made(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(HALF_MADE);
    path.with_file_name(name)
}

/// Is this the path of such a file?
pub fn is_half_made(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == HALF_MADE)
}

/// Replaces `path` by `content`, durably.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_in(&ThisMachine, path, content)
}

/// Like [`replace`], in a file system that may be simulated.
pub fn replace_in(files: &dyn Files, path: &Path, content: &[u8]) -> io::Result<()> {
    let beside = half_made(path);
    files.write(&beside, content)?;
    rename_durably(files, &beside, path)
}

/// Renames a complete file to its final name, durably. The file's own bytes are synced first.
pub fn settle(from: &Path, to: &Path) -> io::Result<()> {
    rename_durably(&ThisMachine, from, to)
}

/// Like [`settle`], for an empty disk, which counts only once somebody has written to it. It gets its name before it is synced, so that one
/// write to the log of the file system makes both durable; a power loss before that may leave the name alone.
pub fn settle_empty(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    ThisMachine.sync_data(to)?;
    sync_folder_of(&ThisMachine, to)
}

/// Gives a durable file a second name (a hard link), durably, in place of whatever has that name.
pub fn link(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    std::fs::hard_link(from, to)?;
    sync_folder_of(&ThisMachine, to)
}

/// Removes `path`, durably. It is no error if there is no such file.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_in(&ThisMachine, path)
}

/// Like [`remove`], in a file system that may be simulated.
pub fn remove_in(files: &dyn Files, path: &Path) -> io::Result<()> {
    // Somebody else may remove the folder as soon as it is empty.
    match files.remove(path).and_then(|()| sync_folder_of(files, path)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Removes a folder with its content, durably. If it is missing, the folder around it is synced all the same: an earlier try may have been
/// interrupted before that.
pub fn remove_folder(path: &Path) -> io::Result<()> {
    let missing_is_fine = |done: io::Result<()>| match done {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    };
    missing_is_fine(std::fs::remove_dir_all(path))?;
    missing_is_fine(sync_folder_of(&ThisMachine, path))
}

fn sync_folder_of(files: &dyn Files, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |folder| files.sync_folder(folder))
}

/// Has the functions below do their work on the calling thread from now on.
pub fn stay_on_thread() {
    IN_PLACE.set(true);
}

/// Does `work`, which waits for this host's own disk, on one of Tokio's threads for blocking work, so that the session is not held up.
/// There are few such threads, and every VM needs them: work on files that may be on a share is done [`on_own_thread`].
pub async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if IN_PLACE.get() {
        return work();
    }
    // So that Tokio's task is compiled for each type of result, and not for each caller.
    let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|e| Err(io::Error::other(e)))
}

/// Does `work` on a thread of its own, because it uses files that may be on a share. Whoever touches one whose server is gone waits until
/// that is back, and cannot be interrupted.
pub async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if IN_PLACE.get() {
        return work();
    }
    dunlin_drivers::on_own_thread(work).await
}

/// Like [`on_own_thread`], for work that takes only a moment if the storage answers. After [`ANSWER_MAX`] the thread is left behind, and
/// the error is [`TimedOut`](io::ErrorKind::TimedOut).
pub async fn in_time<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    within(ANSWER_MAX, work).await
}

/// Like [`in_time`], with another limit.
pub async fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if IN_PLACE.get() {
        return work();
    }
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    timeout(limit, on_own_thread(work)).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder is removed with its content, and removing it again is no error.
    #[test]
    fn folders_go_whole() {
        let scratch = tempfile::tempdir().unwrap();
        let folder = scratch.path().join("a");
        std::fs::create_dir_all(folder.join("b")).unwrap();
        std::fs::write(folder.join("b/c"), "d").unwrap();
        remove_folder(&folder).unwrap();
        assert!(!folder.exists());
        remove_folder(&folder).unwrap();
        remove_folder(&folder.join("b")).expect("there is nothing around it");
    }

    /// The wait for a file that does not answer has an end.
    #[tokio::test]
    async fn nobody_waits_for_ever() {
        let (answer, server) = std::sync::mpsc::channel::<()>();
        let silent = within(Duration::from_millis(10), move || Ok(server.recv().is_ok())).await;
        assert_eq!(silent.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(answer);
        assert_eq!(within(ANSWER_MAX, || Ok(7)).await.unwrap(), 7);
    }
}
