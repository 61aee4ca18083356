//! Files that QEMU reads once by a path, and cannot take from a set of descriptors: kernels, RAM disks and files of the firmware. The
//! process inherits a descriptor, and opens it again by /proc.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{MemfdFlags, Mode, memfd_create};

use super::confinement::Grant;

#[derive(Debug)]
pub(super) enum BootFile {
    /// The file itself, which every user may read.
    Original(File),
    /// A copy in memory, for as long as the process runs.
    Copy(File),
}

impl BootFile {
    /// Opens a file, or copies it if a process with a uid of its own could not read it.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let is_public = Mode::from_raw_mode(file.metadata()?.mode()).contains(Mode::ROTH);
        if is_public { Ok(Self::Original(file)) } else { Self::with(file) }
    }

    pub(super) fn with(content: impl Read) -> io::Result<Self> {
        in_memory(content).map(Self::Copy)
    }

    pub(super) fn descriptor(&self) -> RawFd {
        let (Self::Original(file) | Self::Copy(file)) = self;
        file.as_raw_fd()
    }

    /// What the process needs to open it. Landlock does not apply to memory.
    pub(super) fn grant(&self) -> Option<Grant<'_>> {
        match self {
            Self::Original(file) => Some(Grant::Read(file.as_fd())),
            Self::Copy(_) => None,
        }
    }
}

/// A file without a name that has this content.
pub(super) fn in_memory(mut content: impl Read) -> io::Result<File> {
    let mut file = File::from(memfd_create("dunlin", MemfdFlags::CLOEXEC)?);
    io::copy(&mut content, &mut file)?;
    Ok(file)
}

/// The path by which a process opens one of its descriptors again.
pub(super) fn path_of(descriptor: RawFd) -> String {
    format!("/proc/self/fd/{descriptor}")
}
