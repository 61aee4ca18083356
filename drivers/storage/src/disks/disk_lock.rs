//! Whether a guest has the file of a disk open: on this host, or on any other that shares the storage.
//!
//! After a restore the cluster does not know all of its guests, so the storage itself is asked. QEMU locks bytes of each image that it has
//! open ("Disk image file locking" in its manual), and the server of a share knows the locks of every host. Containers lock nothing, and
//! User Mode Linux may let go of its lock.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::vm::DiskFormat;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

/// Extensions of the files that are disks. The files on which linked disks build have none of them: other disks read those too.
const FORMATS: [DiskFormat; 3] = [DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk];

/// Has another process this disk open? False if there is no such file.
pub fn is_open(disk: &Path) -> io::Result<bool> {
    let file = match File::options().read(true).write(true).open(disk) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    // The lock is released when the file is closed, at the end of this function.
    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::ACCESS | Errno::AGAIN) => Ok(true),
        Err(e) => Err(e.into()),
    }
}

/// A disk in that folder which another process has open.
pub(crate) fn find_open(folder: &Path) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        let is_disk =
            FORMATS.iter().any(|format| path.extension().is_some_and(|ending| ending == format.as_str()));
        if is_disk && path.is_file() && is_open(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Opened;

    /// A disk counts as open while a process reads or writes it, and only then.
    #[test]
    fn a_disk_that_is_open_is_found() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(find_open(&folder.path().join("none")).unwrap(), None);
        let [disk, other] = ["vda.raw", "vdb.raw"].map(|name| folder.path().join(name));
        for file in [&disk, &other] {
            fs::write(file, vec![7; 1 << 20]).unwrap();
        }
        for options in [&[] as &[&str], &["-r"]] {
            let guest = Opened::new(&disk, options);
            assert!(is_open(&disk).unwrap() && !is_open(&other).unwrap(), "{options:?}");
            assert_eq!(find_open(folder.path()).unwrap().as_ref(), Some(&disk));
            drop(guest);
            assert_eq!(find_open(folder.path()).unwrap(), None);
        }
        assert!(!is_open(&folder.path().join("vdc.raw")).unwrap());
    }
}
