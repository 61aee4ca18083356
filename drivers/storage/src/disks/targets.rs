//! Files at paths that a user named, made here only to receive a migration into.
//!
//! ```text
//!  nothing --intent journaled--> made under a name of ours --its inode journaled--> at the path --has run--> a disk
//!     ^                                    |                                            |
//!     +----------- called off, at any moment, by a crash too: what is ours is removed --+
//! ```
//! Makes and removes such files. A new file never replaces one that is there, and no file is removed that the agent cannot prove to have
//! made: the journal names the inode before the inode gets the path.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use dunlin_model::{Incarnation, VmId};
use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::durable;

/// A file that is made at a path that a user named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its path.
    pub path: PathBuf,
    /// The incarnation whose process needs it: until that has run, the file is only half a disk.
    pub incarnation: Incarnation,
    /// Which file it is. Written before the file gets its name, so that no other is ever taken for it.
    pub mark: Option<FileId>,
}

/// Identifies a file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    /// Device of its file system.
    pub device: u64,
    /// Its inode.
    pub inode: u64,
}

/// Mode of a disk's file: only the agent's own user may read it, as which the hypervisor runs too.
const PRIVATE: u32 = 0o600;
/// Files of one name that can be set aside. After that somebody has to clear up.
const NAMES_MAX: u32 = 1_000;

/// The path at which the file is made first. No other VM, incarnation or program uses it.
pub fn beside(path: &Path, vm: VmId, incarnation: Incarnation) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".dunlin-{vm}-{incarnation}"));
    durable::half_made(&path.with_file_name(name))
}

/// May a file be made at `path`? If not, why. `own` is the agent's data folder, where nobody else's files belong.
pub fn refusal(path: &Path, own: &Path) -> Option<String> {
    let folder = path.parent().unwrap_or(path);
    let Ok(real) = folder.canonicalize() else {
        return Some(format!("the folder {} is not on this host", folder.display()));
    };
    if own.canonicalize().is_ok_and(|own| real.starts_with(own)) {
        return Some("it is in the agent's own data folder".to_owned());
    }
    // A link that leads nowhere takes the path too.
    if path.symlink_metadata().is_ok() {
        return Some(taken());
    }
    None
}

/// Why a path that has a file is not used.
pub fn taken() -> String {
    "a file already exists there and is not overwritten; move it away, or set `shared` if every host sees the same file"
        .to_owned()
}

/// Makes an empty file at the first path, and removes what an earlier try has left there.
pub fn begin(beside: &Path) -> io::Result<()> {
    durable::remove(beside)?;
    OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(beside).map(drop)
}

/// Makes the file durable, and returns its device and inode.
pub fn finish(beside: &Path) -> io::Result<FileId> {
    let file = File::open(beside)?;
    file.sync_all()?;
    let meta = file.metadata()?;
    Ok(FileId { device: meta.dev(), inode: meta.ino() })
}

/// Gives the file its final path, durably, unless something has come to be there meanwhile.
pub fn claim(beside: &Path, path: &Path) -> io::Result<()> {
    place(beside, path)?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

/// Gives a complete file its final path, durably. If another host was faster, its file stays: two hosts may make the same file, and one may
/// not see yet what the other has made (nfs(5), "Directory entry caching").
pub fn publish(beside: &Path, path: &Path) -> io::Result<()> {
    finish(beside)?;
    match claim(beside, path) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => durable::remove(beside),
        done => done,
    }
}

/// Renames a file to a name that nothing has yet.
fn place(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Not every file system can do that. A hard link also fails if the name is taken.
        Err(Errno::INVAL | Errno::NOSYS) => {
            std::fs::hard_link(from, to)?;
            std::fs::remove_file(from)
        }
        moved => Ok(moved?),
    }
}

/// Is the file that was made still the one at its path?
pub fn is_there(target: &Target) -> bool {
    let found = target.path.symlink_metadata().ok();
    found.is_some_and(|meta| target.mark == Some(FileId { device: meta.dev(), inode: meta.ino() }))
}

/// Removes everything that was made for the target, and nothing else. It is no error if there is nothing.
pub fn unmake(target: &Target, vm: VmId) -> io::Result<()> {
    durable::remove(&beside(&target.path, vm, target.incarnation))?;
    if is_there(target) { durable::remove(&target.path) } else { Ok(()) }
}

/// Renames a file that its guest has left, with a number behind the new name if that is taken: an older VM may have had the same name.
/// Returns the new path. None: the file is gone, or is no regular file.
pub fn set_aside(path: &Path, to: &Path) -> io::Result<Option<PathBuf>> {
    match path.symlink_metadata() {
        Ok(meta) if meta.is_file() || meta.is_symlink() => {}
        // A device stays where it is.
        Ok(_) => return Ok(None),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    }
    let mut aside = to.to_owned();
    for number in 2..=NAMES_MAX {
        match place(path, &aside) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                let mut name = to.file_name().unwrap_or_default().to_owned();
                name.push(format!(".{number}"));
                aside = to.with_file_name(name);
            }
            placed => {
                placed?;
                let folders = [path.parent(), aside.parent()];
                folders.into_iter().flatten().try_for_each(|folder| File::open(folder)?.sync_all())?;
                return Ok(Some(aside));
            }
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
#[path = "targets_tests.rs"]
mod tests;
