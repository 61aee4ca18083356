//! Notices that an NFS server has dropped the locks that QEMU holds on the file of a disk.
//!
//! That happens to a host that is cut off for longer than its lease. Linux then fails all I/O through the open file with EIO (fcntl(2),
//! "Record locking and NFS"), and has no call that tells this from other errors. So it is inferred: the guest keeps failing at once, while
//! the agent can read the same file. QEMU is never told to open the file again, since another host may have written to it meanwhile.

use std::path::Path;

use rustix::fs::{Mode, OFlags, fstatfs, open};
use serde_json::Value;

use super::access;

/// Failed trials in a row after which the locks count as lost. After one, the server may have come back just between the guest's request
/// and ours.
const TRIALS_MAX: u32 = 3;
/// The type of NFS in statfs(2).
const NFS_SUPER_MAGIC: i128 = 0x6969;
/// How much of the file is read, bytes. NFS needs no alignment for direct I/O.
const READ_BYTES: usize = 512;
/// QEMU's text for EIO.
const EIO: &str = "Input/output error";

/// What is known of the errors that keep a guest halted.
#[derive(Debug, Default)]
pub(super) struct LockWatch {
    /// Trials in a row in which a disk failed while its server answered.
    trials: u32,
    /// The last error was another one than EIO, as for a quota or for a share that has become read-only.
    has_other_cause: bool,
}

impl LockWatch {
    /// Notes the data of an event `BLOCK_IO_ERROR`.
    pub(super) fn note_error(&mut self, data: &Value) {
        self.has_other_cause = data["reason"] != EIO;
    }

    /// Notes the result of a trial: whether a disk has failed again whose file is [readable](is_readable_on_nfs).
    pub(super) const fn note_trial(&mut self, failed_while_readable: bool) {
        self.trials = if failed_while_readable { self.trials.saturating_add(1) } else { 0 };
    }

    pub(super) const fn are_lost(&self) -> bool {
        self.trials >= TRIALS_MAX && !self.has_other_cause
    }
}

/// Whether the file is on NFS, and its server answers a read in time.
pub(super) async fn is_readable_on_nfs(path: &Path) -> bool {
    let file = path.to_owned();
    let read = move || -> rustix::io::Result<bool> {
        // The page cache would answer without the server.
        let file = open(&file, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?;
        let is_nfs = i128::from(fstatfs(&file)?.f_type) == NFS_SUPER_MAGIC;
        Ok(is_nfs && rustix::io::read(&file, &mut [0; READ_BYTES]).is_ok())
    };
    matches!(access::in_time(path, read).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Locks count as lost after several trials in a row that failed with EIO while the server answered.
    #[test]
    fn only_lasting_errors_beside_a_working_server_count() {
        let lost = |reason: &str, trials: &[bool]| {
            let mut watch = LockWatch::default();
            watch.note_error(&json!({ "reason": reason }));
            trials.iter().for_each(|readable| watch.note_trial(*readable));
            watch.are_lost()
        };
        assert!(lost(EIO, &[false, true, true, true]));
        assert!(!lost(EIO, &[true, true]));
        assert!(!lost(EIO, &[false; 9]), "the server is away");
        assert!(!lost(EIO, &[true, true, true, false]), "it is away again");
        assert!(!lost("Disk quota exceeded", &[true; 9]));
    }

    /// Other storage has no locks that it could lose, and a URL is no file.
    #[tokio::test]
    async fn other_storage_does_not_count() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert!(!is_readable_on_nfs(file.path()).await);
        assert!(!is_readable_on_nfs(Path::new("nbd://nas/data")).await);
    }
}
