//! Backups in the directory of a storage pool.
//!
//! ```text
//!  backups/<uid>.backup                  the manifest of a backup
//!  backups/pieces/<3 digits>/<digest>    a piece
//!  backups/<uid>.lease                   a backup is being made: `reclaim`
//!  backups/<uid>.incomplete              a check has missed pieces of that backup
//!  backups/damaged                       the damage flag
//! ```
//! A file gets its name only when it is complete and durable.

pub(super) mod collect;
mod files;
mod pieces;
mod reclaim;
mod unsynced;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_model::BackupId;
use rustix::io::Errno;

use super::BackupError;
use super::backend::{Backend, Collector as _, Manifests};
use crate::disks::disk_room::DiskRoom;
use crate::{MARKER, durable, storage_clock};
use files::{make_folder, modified, touch, write_new};

/// The folder of backups in the directory of a pool.
pub(super) const BACKUPS: &str = "backups";
/// Extension of a backup's own file.
pub(super) const BACKUP: &str = "backup";
/// The file whose time says when damage was last met.
const DAMAGED: &str = "damaged";
/// Errors by which storage says that it has lost the content of a file: a sector cannot be read, or a checksum does not match.
const LOSSES: [Errno; 3] = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];

/// The folder of backups in a pool.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) folder: PathBuf,
}

impl Directory {
    pub(super) fn of(pool: &Path) -> Self {
        Self { folder: pool.join(BACKUPS) }
    }

    pub(super) fn pieces(&self) -> PathBuf {
        self.folder.join("pieces")
    }

    pub(super) fn refuse_short(&self, room: DiskRoom) -> Result<(), BackupError> {
        if room.spare_bytes() > 0 {
            return Ok(());
        }
        let (free_mib, reserve_mib) = (room.free_bytes >> 20, room.reserve_bytes >> 20);
        Err(BackupError::Full { free_mib, reserve_mib, folder: self.folder.clone() })
    }

    fn read_if_there(&self, path: &Path) -> Result<Option<Vec<u8>>, BackupError> {
        match std::fs::read(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| self.unreadable(path, error)),
        }
    }

    fn incomplete(&self, backup: BackupId) -> PathBuf {
        self.folder.join(format!("{backup}.incomplete"))
    }

    /// Why a file cannot be read. If its storage has lost the content, the file is damaged. But storage that is away gives the same errors
    /// for every file, and cannot be written to either.
    pub(super) fn unreadable(&self, path: &Path, error: io::Error) -> BackupError {
        let is_loss = |number: i32| LOSSES.iter().any(|loss| loss.raw_os_error() == number);
        if error.raw_os_error().is_some_and(is_loss) && self.now().is_ok() {
            let why = format!("its storage has lost its content: {error}");
            return BackupError::Damaged { path: path.to_owned(), why };
        }
        match error.kind() {
            io::ErrorKind::NotFound => BackupError::Gone { path: path.to_owned() },
            _ => BackupError::at(path)(error),
        }
    }
}

impl Backend for Directory {
    fn refuse_unmarked(&self) -> Result<(), BackupError> {
        let marker = self.folder.with_file_name(MARKER);
        marker.metadata().map(drop).map_err(BackupError::at(&marker))
    }

    fn prepare(&self) -> Result<(), BackupError> {
        for folder in [&self.folder, &self.pieces()] {
            make_folder(folder).map_err(BackupError::at(folder))?;
        }
        Ok(())
    }

    fn refuse_full(&self) -> Result<(), BackupError> {
        self.refuse_short(DiskRoom::of(&self.folder).map_err(BackupError::at(&self.folder))?)
    }

    fn now(&self) -> Result<SystemTime, BackupError> {
        storage_clock::now(&self.folder).map_err(BackupError::at(&self.folder))
    }

    fn write_file(&self, path: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let mut whole = self.folder.with_file_name("");
        for part in Path::new(path).parent().into_iter().flatten() {
            whole.push(part);
            make_folder(&whole).map_err(BackupError::at(&whole))?;
        }
        write_durably(&self.folder.with_file_name(path), &bytes)
    }

    fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.read_if_there(&self.folder.with_file_name(path))
    }

    fn list_files(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        let folder = self.folder.with_file_name(folder);
        // Opening it makes a host forget what it has cached of a folder on a share.
        let name =
            |entry: io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        match std::fs::read_dir(&folder).and_then(|entries| entries.map(name).collect()) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(BackupError::at(&folder)),
        }
    }

    fn remove_file(&self, path: &str) -> Result<(), BackupError> {
        let path = self.folder.with_file_name(path);
        durable::remove(&path).map_err(BackupError::at(&path))
    }

    fn damage_flag(&self) -> Option<SystemTime> {
        modified(&self.folder.join(DAMAGED)).ok()
    }

    fn set_damage_flag(&self, is_set: bool) -> Result<(), BackupError> {
        let path = self.folder.join(DAMAGED);
        if is_set { touch(&path) } else { std::fs::remove_file(&path).map_err(BackupError::at(&path)) }
    }
}

impl Manifests for Directory {
    fn manifest(&self, backup: BackupId) -> PathBuf {
        self.folder.join(format!("{backup}.{BACKUP}"))
    }

    fn backups(&self) -> Result<Vec<BackupId>, BackupError> {
        let files = match self.files(BACKUP) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            files => files.map_err(BackupError::at(&self.folder))?,
        };
        Ok(files.iter().filter_map(|file| file.file_stem()?.to_str()?.parse().ok()).collect())
    }

    /// Opens the file, because what this host has cached of a file on a share may be out of date.
    fn is_deleted(&self, backup: BackupId) -> bool {
        File::open(self.manifest(backup)).is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
    }

    fn read_manifest(&self, backup: BackupId) -> Result<Option<Vec<u8>>, BackupError> {
        self.read_if_there(&self.manifest(backup))
    }

    fn write_manifest(&self, backup: BackupId, bytes: &[u8]) -> Result<(), BackupError> {
        write_durably(&self.manifest(backup), bytes)
    }

    fn remove(&self, backup: BackupId) -> Result<(), BackupError> {
        self.end_lease(backup);
        let paths = [self.manifest(backup), self.incomplete(backup)];
        paths.iter().try_for_each(|path| durable::remove(path).map_err(BackupError::at(path)))
    }

    fn mark_incomplete(&self, backup: BackupId) -> Result<(), BackupError> {
        // A pool that takes no file is checked all the same, and takes no backup either.
        let _ = touch(&self.incomplete(backup));
        Ok(())
    }

    fn vouches_for(&self, backup: BackupId) -> bool {
        File::open(self.incomplete(backup)).is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
    }
}

fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), BackupError> {
    let beside = durable::half_made(path);
    let write = || {
        durable::remove(&beside)?;
        write_new(&beside, bytes)?;
        durable::settle(&beside, path)
    };
    write().map_err(|error| {
        // What is left of it would take the room that was missing.
        let _ = durable::remove(&beside);
        BackupError::at(path)(error)
    })
}
