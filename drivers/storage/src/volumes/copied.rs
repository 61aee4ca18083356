//! Copies the file of a disk that no process has open. It is copied byte for byte, because its snapshots are in there too.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{SeekFrom, ioctl_ficlone, seek};
use rustix::io::Errno;

use crate::backups::{BackupError, Progress};
use crate::limits::rate_limit::RateLimit;
use crate::zeros::are_zeros;

/// Size of a piece, bytes: large enough for the speed of a share, and small enough to cancel the copy soon.
const PIECE_BYTES: usize = 1 << 20;

/// The offset of the next data. None: only a hole is left. A file system without holes has data everywhere.
pub(crate) fn next_data(file: &File, from: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(from)) {
        Ok(at) => Ok(Some(at)),
        Err(Errno::NXIO) => Ok(None),
        Err(Errno::INVAL) => Ok(Some(from)),
        Err(e) => Err(e.into()),
    }
}

/// Copies `from` to the new file `to`, which takes no more space than that: at most so many MiB/s, or as fast as it can (0). The copy is
/// not durable yet.
pub fn copy(from: &Path, to: &Path, bandwidth_mib_s: u64, progress: &Progress) -> Result<(), BackupError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| BackupError::Io { path, source }
    };
    let source = File::open(from).map_err(at(from))?;
    // A copy that was cancelled may have waited for its source until now, while another one writes to the same path.
    let target = File::create_new(to).map_err(at(to))?;
    if ioctl_ficlone(&target, &source).is_ok() {
        return Ok(());
    }
    let length = source.metadata().map_err(at(from))?.len();
    target.set_len(length).map_err(at(to))?;
    let (mut done, mut piece) = (0, vec![0; PIECE_BYTES]);
    let mut limit = RateLimit::new(bandwidth_mib_s);
    while let Some(data) = next_data(&source, done).map_err(at(from))?.filter(|data| *data < length) {
        let rest = usize::try_from(length - data).unwrap_or(usize::MAX).min(PIECE_BYTES);
        let part = &mut piece[..rest];
        source.read_exact_at(part, data).map_err(at(from))?;
        // Zeros stay a hole, whatever the file system says of them.
        if !are_zeros(part) {
            target.write_all_at(part, data).map_err(at(to))?;
        }
        done = data + rest as u64;
        limit.pace(rest as u64);
        progress.go_on(done, length)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::backups::in_background;

    /// The copy has the same content, including its holes, and can be cancelled.
    #[tokio::test]
    async fn a_disk_is_copied_with_its_holes() {
        let folder = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        let file = File::create(&from).unwrap();
        file.set_len(64 << 20).unwrap();
        file.write_all_at(b"first", 7).unwrap();
        file.write_all_at(&[9; 3 << 20], 33 << 20).unwrap();
        let (cancel, copied) = (CancellationToken::new(), (from.clone(), to.clone()));
        let work = move |progress: &Progress| copy(&copied.0, &copied.1, 0, progress);
        in_background(&cancel, &|_| (), work).await.unwrap();
        assert!(std::fs::read(&from).unwrap() == std::fs::read(&to).unwrap(), "the copy differs");
        assert!(to.metadata().unwrap().blocks() * 512 < 16 << 20, "the holes were filled");

        cancel.cancel();
        let copied = (from.clone(), folder.path().join("other"));
        let work = move |progress: &Progress| {
            progress.refuse_end()?;
            copy(&copied.0, &copied.1, 0, progress)
        };
        let stopped = in_background(&cancel, &|_| (), work).await;
        assert!(matches!(stopped, Err(BackupError::Cancelled)), "{stopped:?}");
    }
}
