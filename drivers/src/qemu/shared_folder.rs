//! The folder through which the driver and a QEMU exchange files that QEMU opens by name: keys of migrations, screenshots, and copies
//! for backups. Only the driver creates files in it, so QEMU cannot leave a link there for the driver to follow.
//!
//! It is the working directory of the process, which may not enter the folders above it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown, fchown};
use std::path::PathBuf;

use super::record::Record;
use crate::run_dir::RunDir;

/// Name of the folder, in that of the guest.
const FOLDER: &str = "shared";

#[derive(Clone, Debug)]
pub(super) struct SharedFolder {
    pub(super) path: PathBuf,
    /// The uid of the process. `None`: it is the agent's.
    uid: Option<u32>,
}

impl SharedFolder {
    pub(super) fn of(dir: &RunDir, record: &Record) -> Self {
        Self { path: dir.file(FOLDER), uid: record.uid }
    }

    /// Makes the folder if it is missing, as for a guest that an older agent has started.
    pub(super) fn make(&self) -> io::Result<()> {
        fs::create_dir_all(&self.path)?;
        fs::set_permissions(&self.path, Permissions::from_mode(0o755))
    }

    /// Creates an empty file that QEMU can read and write.
    pub(super) fn create(&self, name: &str) -> io::Result<File> {
        self.make()?;
        self.remove(name)?;
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(self.path.join(name))?;
        fchown(&file, self.uid, self.uid)?;
        Ok(file)
    }

    /// Creates a socket to which only QEMU can connect.
    pub(super) fn listen(&self, name: &str) -> io::Result<tokio::net::UnixListener> {
        self.make()?;
        self.remove(name)?;
        // The folder's own path may be too long for a socket.
        let folder = File::open(&self.path)?;
        let path = PathBuf::from(super::boot_file::path_of(folder.as_raw_fd())).join(name);
        let listener = tokio::net::UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown(&path, self.uid, self.uid).map(|()| listener)
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    /// The path by which QEMU opens a file. With an empty name, that of the folder.
    pub(super) fn for_qemu(&self, name: &str) -> String {
        let folder = if self.uid.is_some() { "/proc/self/cwd".into() } else { self.path.clone() };
        folder.join(name).display().to_string()
    }
}
