//! Adopts guests that the cluster did not start, and releases them, while they run.

use dunlin_model::observed::EndCause;
use dunlin_model::{Name, VmId};

use super::execute::{Trouble, is_transient};
use crate::host::Host;
use crate::journal::{Ended, Record, Started};
use crate::vm_table::Look;

impl Host {
    /// Adopts the process, or notes why that failed. May be interrupted anywhere: the driver's contract makes a second call complete the
    /// first.
    pub(super) async fn adopt(&self, vm: VmId, look: &Look) -> Result<(), Trouble> {
        let Some(desired) = &look.desired else { return Ok(()) };
        let incarnation = desired.incarnation;
        let driver = self.driver_of(look)?;
        let started = |up| Some(Started { incarnation, receiving: None, up });
        self.amend(vm, |record| {
            (record.started, record.ended, record.ran) = (started(false), None, Some(incarnation));
        })
        .await?;
        match driver.adopt(vm, incarnation).await {
            Ok(guest) => {
                tracing::info!(%vm, name = %guest.name, %incarnation, "adopted a running guest");
                self.amend(vm, |record| record.started = started(true)).await?;
                self.refresh(vm, look).await?;
            }
            Err(error) if is_transient(&error) => return Err(error.into()),
            Err(error) => {
                let (cause, message) = (EndCause::Refused, error.to_string());
                let ended = Ended { incarnation, cause, message, ever_ran: false, receiving: None };
                self.note_end(vm, ended).await?;
            }
        }
        self.unmanaged_changed.notify_one();
        Ok(())
    }

    /// Releases the guest, which keeps running. Refused while it has disks that the cluster made, because their files are removed with the
    /// VM's record.
    pub(super) async fn release(&self, vm: VmId, look: &Look) -> Result<(), Trouble> {
        let built = look.record.built.as_ref();
        let has = |name: &&Name| built.is_none_or(|built| built.disks.iter().any(|disk| disk.name == **name));
        let made: Vec<_> = look.record.volumes.keys().filter(has).map(ToString::to_string).collect();
        if !made.is_empty() {
            return Err(Trouble::NotYet(format!("it has disks made by the cluster: {}", made.join(", "))));
        }
        // Disks that were made for the VM and then taken out of it.
        self.keep_detached(look, self.detached_disks(vm, look).await).await?;
        self.volumes.remove(vm, self.named_by_others(vm, look)).await?;
        self.amend(vm, |record| record.volumes.clear()).await?;
        tracing::info!(%vm, name = %look.record.name, "releasing an adopted VM");
        self.driver_of(look)?.release(vm).await?;
        self.refresh(vm, look).await
    }

    /// Forgets everything about the VM but its incarnation.
    pub(super) async fn make_tombstone(&self, vm: VmId) -> Result<(), Trouble> {
        self.amend(vm, Record::make_tombstone).await?;
        self.unmanaged_changed.notify_one();
        Ok(())
    }
}
