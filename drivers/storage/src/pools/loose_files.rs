//! Lists and deletes the [files that people have put](dunlin_model::pool_files) into the directory of a pool.

use std::fs::{DirEntry, File};
use std::io::{self, Read as _};
use std::path::Path;

use dunlin_model::document::is_unprintable;
use dunlin_model::image::{HEADER_BYTES, disk_in};
use dunlin_model::pool_files::{PoolFile, PoolFiles};
use rustix::fs::{FlockOperation, fcntl_lock};

use super::paths::Follower;

/// Most files that are listed: each is opened, and all go into one message.
const FILES_MAX: usize = 1_000;

/// Lists the files.
pub fn list(directory: &Path) -> io::Result<PoolFiles> {
    let entries = std::fs::read_dir(directory)?;
    Ok(PoolFiles { files: entries.filter_map(|entry| describe(&entry.ok()?)).take(FILES_MAX).collect() })
}

/// Deletes a listed file, unless it is in the agent's `data_dir`, or a file beside it or one of the `used_paths` depends on it.
pub fn delete(directory: &Path, name: &str, data_dir: &Path, used_paths: &[String]) -> io::Result<()> {
    list(directory)?.files.iter().find(|file| file.name == name).ok_or(io::ErrorKind::NotFound)?;
    let directory = directory.canonicalize()?;
    refuse_managed(&directory, data_dir)?;
    let (file, follower) = (directory.join(name), Follower::new()?);
    let needs_it = |path: &Path| follower.targets(path).is_some_and(|targets| targets.contains(&file));
    for entry in std::fs::read_dir(&directory)? {
        let entry = entry?;
        if entry.path().canonicalize().is_ok_and(|other| other != file) && needs_it(&entry.path()) {
            return Err(io::Error::other(format!(
                "{name} is the backing file of {}",
                entry.file_name().display()
            )));
        }
    }
    if let Some(path) = used_paths.iter().find(|path| Path::new(path) == file || needs_it(path.as_ref())) {
        return Err(io::Error::other(format!("{name} is in use by the VM that has {path}")));
    }
    remove_unless_locked(&file)
}

/// Refuses a directory in which Dunlin may keep disks itself.
fn refuse_managed(directory: &Path, data_dir: &Path) -> io::Result<()> {
    let is_in_pool = directory.ancestors().skip(1).any(|above| above.join(crate::MARKER).exists());
    if is_in_pool || directory.starts_with(data_dir.canonicalize()?) {
        return Err(io::Error::other(format!(
            "{} is inside another pool or the agent's data",
            directory.display()
        )));
    }
    Ok(())
}

/// QEMU locks every image that it has open, by whichever path.
fn remove_unless_locked(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| io::Error::other(format!("{} is in use: {error}", path.display())))?;
    crate::durable::remove(path)
}

fn describe(entry: &DirEntry) -> Option<PoolFile> {
    let is_shown = |name: &String| !name.starts_with('.') && !name.contains(is_unprintable);
    let name = entry.file_name().into_string().ok().filter(is_shown)?;
    let size_bytes = entry.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    let mut head = Vec::new();
    File::open(entry.path()).ok()?.take(HEADER_BYTES as u64).read_to_end(&mut head).ok()?;
    let (format, disk_bytes) = disk_in(&head, size_bytes);
    Some(PoolFile { name, format: format.into(), disk_bytes })
}
