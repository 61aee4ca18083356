//! The clock of the storage behind a pool. All hosts see the same one, whatever their own clocks say.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

use uuid::Uuid;

use crate::durable;

/// The present time of the storage, by a file that is written to this folder and removed again.
pub(crate) fn now(folder: &Path) -> io::Result<SystemTime> {
    let probe = durable::half_made(&folder.join(Uuid::new_v4().to_string()));
    let write = || {
        let mut file = File::create_new(&probe)?;
        file.write_all(b"now")?;
        // Then a file on a share has the time of its server, and not that of this host.
        file.sync_all()
    };
    let now = write().and_then(|()| probe.metadata()?.modified());
    // There may be no such file.
    let _ = fs::remove_file(&probe);
    now
}
