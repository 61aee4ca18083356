//! Files that are needed only while an import runs.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use super::ImportError;
use crate::disk_file::{self, Flaw, Kind};

/// A file, or the beginning of one.
#[derive(Debug)]
pub struct LocalFile {
    /// Where it can be opened.
    pub path: PathBuf,
    /// Number of bytes that belong to the image.
    pub bytes_max: u64,
    /// For a temporary file: keeps it as long as this exists.
    _scratch: Option<TemporaryFile>,
}

impl LocalFile {
    /// A file of the user.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self { path: path.to_owned(), bytes_max: u64::MAX, _scratch: None }
    }

    pub(super) fn open(&self) -> io::Result<File> {
        File::open(&self.path)
    }

    /// Number of bytes that belong to the image. Also that of a block device, whose metadata has none.
    pub(super) fn length(&self) -> io::Result<u64> {
        Ok(self.open()?.seek(SeekFrom::End(0))?.min(self.bytes_max))
    }

    /// The kind of the file, and what is wrong with it.
    pub(super) fn look(&self) -> io::Result<(Kind, Option<Flaw>)> {
        let file = self.open()?;
        let kind = Kind::of(&file)?;
        Ok((kind, disk_file::flaw(&file, kind)?))
    }

    pub(super) fn begins_with(&self, marks: &[&[u8]]) -> bool {
        let longest = marks.iter().map(|mark| mark.len()).max().unwrap_or_default();
        let mut head = Vec::new();
        let read = self.open().and_then(|file| file.take(longest as u64).read_to_end(&mut head));
        read.is_ok() && marks.iter().any(|mark| head.starts_with(mark))
    }

    pub(super) fn without_end(self, bytes: u64) -> Self {
        let length = self.open().and_then(|file| file.metadata()).map_or(u64::MAX, |meta| meta.len());
        Self { bytes_max: length.saturating_sub(bytes), ..self }
    }
}

impl From<TemporaryFile> for LocalFile {
    fn from(scratch: TemporaryFile) -> Self {
        Self { path: scratch.path.clone(), bytes_max: u64::MAX, _scratch: Some(scratch) }
    }
}

/// A temporary file without a name, which disappears when the process ends for any reason.
#[derive(Debug)]
pub struct TemporaryFile {
    file: File,
    /// Path to the open file, for this process and its child processes.
    pub(super) path: PathBuf,
}

impl TemporaryFile {
    /// Makes one in this folder.
    pub fn new(folder: &Path) -> Result<Self, ImportError> {
        let failed = || ImportError::io(format!("creating a file in {}", folder.display()));
        let path = folder.join(format!("dunlin-import-{}", uuid::Uuid::new_v4().simple()));
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).open(&path).map_err(failed())?;
        std::fs::remove_file(&path).map_err(failed())?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into();
        Ok(Self { file, path })
    }

    /// The file, for another writer.
    pub fn writer(&self) -> Result<File, ImportError> {
        self.file.try_clone().map_err(ImportError::io("writing a temporary file"))
    }
}
