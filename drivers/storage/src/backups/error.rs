//! Why a backup could not be made, read or restored.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_drivers::DriverError;
use dunlin_model::{Invalid, Name};
use thiserror::Error;

use crate::s3::S3Error;

/// Why a backup could not be made, read or restored.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The work was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The thread of the work has panicked.
    #[error("an internal error of the agent: see its log")]
    Panicked,
    /// Something that the work needs is missing, as the text says.
    #[error("{0}")]
    Missing(String),
    /// The storage pool is away.
    #[error("storage pool {pool} cannot be used on this host: {why}")]
    Pool {
        /// The pool.
        pool: Name,
        /// Why it is away.
        why: String,
    },
    /// The driver cannot read the disk.
    #[error("disk {disk} cannot be read: {source}")]
    Driver {
        /// The name of the disk.
        disk: Name,
        /// The error of the driver.
        #[source]
        source: DriverError,
    },
    /// The driver cannot give a VM its UEFI variables and TPM data from the backup.
    #[error("UEFI variables and TPM: {0}")]
    Firmware(#[source] DriverError),
    /// The disk could not be read or written.
    #[error("the disk: {0}")]
    Disk(#[source] io::Error),
    /// A file in the pool cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the file system.
        #[source]
        source: io::Error,
    },
    /// A request to the pool's bucket has failed.
    #[error(transparent)]
    S3(#[from] S3Error),
    /// The pool's settings cannot be used.
    #[error(transparent)]
    Settings(#[from] Invalid),
    /// The pool's key is not that of the backups in it, as the text says.
    #[error("{0}")]
    WrongKey(&'static str),
    /// The server has ignored the request to lock an object.
    #[error("the S3 server has not locked the backup: the bucket needs object lock")]
    NotLocked,
    /// The pool is followed.
    #[error("the storage pool belongs to another cluster, and is read-only here")]
    ReadOnly,
    /// The backup's lease was removed, so its pieces may have been collected.
    #[error("its lease was removed from the storage pool while it was running; try again")]
    LeaseLost,
    /// The pool has no room for more: the rest is kept free for the disks of VMs.
    #[error(
        "the storage pool is full: {free_mib} MiB are free in {folder}, of which {reserve_mib} MiB are reserved for VMs",
        folder = .folder.display()
    )]
    Full {
        /// Free space, MiB.
        free_mib: u64,
        /// Space that is kept free, MiB.
        reserve_mib: u64,
        /// A folder on the file system that is full.
        folder: PathBuf,
    },
    /// The host has no room for the data that the VM overwrites during the backup: the rest is kept free for the disks of VMs.
    #[error(
        "the host has no space for the data that the VM overwrites during the backup: {free_mib} MiB are free, of which {reserve_mib} MiB are reserved for VMs"
    )]
    HostFull {
        /// Free space, MiB.
        free_mib: u64,
        /// Space that is kept free, MiB.
        reserve_mib: u64,
    },
    /// A file in the pool is damaged.
    #[error("{path} cannot be used: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// A file in the pool is missing.
    #[error("{path} cannot be used: it is missing")]
    Gone {
        /// The file.
        path: PathBuf,
    },
    /// A piece that the backup needs was found damaged meanwhile, or was removed.
    #[error(
        "{path} was found damaged or removed while the backup was running; try again: its data will be stored again"
    )]
    SetAside {
        /// The path that the piece had.
        path: PathBuf,
    },
    /// The backup took so long that pieces it relies on may have been removed.
    #[error("it took longer than 24 hours; try again: data that is already stored will be skipped")]
    TooLong,
}

impl BackupError {
    /// Does it say that the pool has no room?
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        match self {
            Self::Io { source, .. } => matches!(source.kind(), StorageFull | QuotaExceeded),
            other => matches!(other, Self::Full { .. }),
        }
    }

    /// A file or object whose content does not match its name.
    pub(super) fn changed(path: PathBuf) -> Self {
        Self::Damaged { path, why: "its content has changed".to_owned() }
    }

    /// Adds the path of the file to an I/O error.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |source| Self::Io { path, source }
    }
}
