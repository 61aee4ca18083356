//! The VM generation id, by which a guest notices that it was rolled back or copied. Domain controllers of Windows depend on it.

use uuid::Uuid;

use super::Vm;
use crate::Timestamp;
use crate::fnv::Fnv;

impl Vm {
    /// The id that the guest sees, if it has one. It is the same on every host and in every boot, until the VM is rolled back.
    #[must_use]
    pub fn generation_id(&self) -> Option<Uuid> {
        let since = self.status.rolled_back.unwrap_or(self.metadata.created);
        let (high, low) = self.metadata.uid.0.as_u64_pair();
        let mix = |half: u64| Fnv::default().with(&since.0.to_le_bytes()).with(&half.to_le_bytes()).0;
        self.spec.generation_id.then(|| Uuid::from_u64_pair(mix(high), mix(low)))
    }

    /// Gives the guest a new generation id, if it has one: its disks have gone back to an earlier state.
    pub fn note_rollback(&mut self, now: Timestamp) {
        if self.spec.generation_id {
            self.status.rolled_back = Some(now);
        }
    }
}
