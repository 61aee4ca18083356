//! Gives a paused guest its disks back after its memory was sent or received.
//!
//! For a migration QEMU makes disks inactive: it releases their locks, and must not write to them. They become active when the guest runs.
//! Before 10.0 a QEMU that had received memory also activated them at once. On an inactive disk snapshots and copies fail, and the deletion
//! of a snapshot aborts the process.

use serde_json::json;

use super::fault::Fault;
use super::owner::Owner;
use super::qmp::QmpError;

impl Owner {
    /// Activates the disks of a paused guest. Does nothing as long as another process may have them, or may get them.
    pub(super) async fn activate_disks(&mut self) -> Result<(), Fault> {
        let is_leaving = self.record.ending.is_some() || self.record.saving.is_some();
        if self.running || is_leaving || self.be_free_to_change().is_err() {
            return Ok(());
        }
        match self.status().await?.as_str() {
            // QEMU leaves this state, in which it refuses to send memory again, only by running. Where an adopted process has sent its
            // memory is not known, so that one must not run.
            "postmigrate" if self.record.adopted.is_none() => self.go_on(false).await,
            "paused" | "prelaunch" => {
                match self.qmp.run("blockdev-set-active", json!({ "active": true })).await {
                    Err(QmpError::Refused { class, .. }) if class == "CommandNotFound" => Ok(()),
                    // Mostly another program has taken the lock, such as one that deletes a snapshot.
                    Err(QmpError::Refused { desc, .. }) => {
                        Err(Fault::Busy(format!("its disks cannot be used yet: {desc}")))
                    }
                    activated => Ok(activated.map(drop)?),
                }
            }
            _ => Ok(()),
        }
    }

    /// The same where a failure is only logged. Every verb that needs the disks tries again.
    pub(super) async fn try_to_activate_disks(&mut self) {
        let activated = self.activate_disks().await;
        self.note(activated);
    }
}
