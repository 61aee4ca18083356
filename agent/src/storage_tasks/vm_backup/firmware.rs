//! Stores the firmware state of a VM in its backup, as the snapshot has kept it.

use std::io;

use dunlin_storage::backups::{BackupError, Manifest, Progress, in_background};

use super::making::Making;

/// Name of the state in the backup's own file.
const NAME: &str = "firmware";

impl Making<'_> {
    /// Stores the state, and adds it to the backup. A VM with neither UEFI variables nor a TPM has none.
    pub(super) async fn store_firmware(&self, manifest: &mut Manifest) -> Result<(), BackupError> {
        let (store, path) = (self.store.clone(), self.host.firmware_file(self.order.vm, self.snapshot.uid));
        let work = move |_: &Progress| match std::fs::read(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(BackupError::Io { path, source }),
            Ok(state) => store.store_document(NAME.parse().expect("it is a name"), &state).map(Some),
        };
        if let Some((stored, added)) = in_background(self.cancel, &|_| (), work).await? {
            manifest.firmware = Some(stored);
            manifest.backup.status.stored_bytes += added;
        }
        Ok(())
    }
}
