//! Makes the firmware state of a VM follow its first disk: one that a restore replaces keeps the state, and brings it back when it returns.

use dunlin_model::desired::{Assignment, DiskMoveOrder};
use dunlin_model::vm::BootDisk;
use dunlin_model::{Name, VmId};
use dunlin_storage::durable;
use dunlin_storage::pools::pool_record::firmware::{FirmwareCopy, save};
use dunlin_storage::volumes::{KeptState, VolumeError};

use super::execute::Trouble;
use crate::host::Host;
use crate::vm_table::Look;

impl Host {
    /// Before the disks of a VM that is off are made or used. A first disk from a backup will bring its own state.
    pub(super) async fn follow_boot_disk(&self, look: &Look) -> Result<(), Trouble> {
        let Some(desired) = look.desired.as_deref() else { return Ok(()) };
        let (vm, disks) = (desired.vm, &desired.spec.disks);
        let Some(first) = BootDisk::of(disks) else { return Ok(()) };
        let returning = match desired.spec.has_local_firmware() {
            true => self.kept_state(vm, &first)?.load().await?,
            false => None,
        };
        if let Some(earlier) =
            desired.earlier_boot_disk.as_ref().filter(|_| returning.is_some() || disks[0].backup().is_some())
        {
            self.keep_state_with(look, desired, earlier).await?;
        }
        let Some(state) = returning else { return Ok(()) };
        tracing::info!(%vm, disk = %first.name, "taking the UEFI variables and the data of the TPM that the first disk has kept");
        self.driver_of(look)?.put_firmware(vm, String::new(), state.clone()).await?;
        self.copy_to_pools(desired, state).await?;
        self.amend(vm, |record| record.firmware = Some(desired.incarnation)).await?;
        Ok(self.kept_state(vm, &first)?.remove().await?)
    }

    /// Before a revert to a snapshot with this first disk. Returns the state that it has kept, which the snapshot's makes obsolete.
    pub(super) async fn before_return(
        &self,
        look: &Look,
        first: Option<BootDisk>,
    ) -> Result<Option<KeptState>, Trouble> {
        let desired = look.desired.as_deref().filter(|desired| desired.spec.has_local_firmware());
        let Some((desired, first)) = desired.zip(first) else { return Ok(None) };
        if self.kept_state(desired.vm, &first)?.load().await?.is_none() {
            return Ok(None);
        }
        if let Some(displaced) =
            desired.earlier_boot_disk.clone().or_else(|| BootDisk::of(&desired.spec.disks))
        {
            self.keep_state_with(look, desired, &displaced).await?;
        }
        Ok(Some(self.kept_state(desired.vm, &first)?))
    }

    /// After a disk has moved: moves the states that it keeps. A volume may keep some for VMs that do not have it now.
    pub(super) async fn carry_kept_state(&self, look: &Look, moving: &DiskMoveOrder) -> Result<(), Trouble> {
        let Some(from) = BootDisk::of(std::slice::from_ref(&moving.disk)) else { return Ok(()) };
        let to = BootDisk { pool: moving.to.clone(), ..from.clone() };
        let own = look.desired.iter().filter(|desired| desired.spec.has_local_firmware());
        let vms = self.volumes.vms_with_kept_state(&self.pools, &from).await?;
        for vm in vms.unwrap_or_else(|| own.map(|desired| desired.vm).collect()) {
            self.kept_state(vm, &from)?.move_to(self.kept_state(vm, &to)?).await?;
        }
        Ok(())
    }

    /// The place for the state of one of the VM's own disks.
    pub(super) fn kept_state_of_own(
        &self,
        vm: VmId,
        disk: &Name,
        pool: Option<&Name>,
    ) -> Result<KeptState, VolumeError> {
        self.kept_state(vm, &BootDisk { name: disk.clone(), is_own: true, pool: pool.cloned() })
    }

    fn kept_state(&self, vm: VmId, disk: &BootDisk) -> Result<KeptState, VolumeError> {
        self.volumes.kept_state(&self.pools, vm, disk)
    }

    async fn keep_state_with(
        &self,
        look: &Look,
        desired: &Assignment,
        disk: &BootDisk,
    ) -> Result<(), Trouble> {
        let has_left_pool = disk.pool.as_ref().is_some_and(|pool| !desired.spec.pools().contains(pool));
        let driver = self.driver_of(look)?;
        match async { self.kept_state(desired.vm, disk)?.keep(&**driver, has_left_pool).await }.await {
            // The loss of that pool may be the reason for the restore. Its last copy of the state stays in it.
            Err(error) if has_left_pool => {
                tracing::warn!(vm = %desired.vm, disk = %disk.name, %error, "could not store the firmware state with the earlier disk");
                Ok(())
            }
            kept => Ok(kept?),
        }
    }

    /// So that the VM has this state on another host too, if this one fails before the next regular copy.
    async fn copy_to_pools(&self, desired: &Assignment, state: Vec<u8>) -> Result<(), Trouble> {
        let (folders, Some(cluster)) = self.copy_folders(desired.vm, &desired.spec)? else { return Ok(()) };
        let copy = FirmwareCopy { cluster, incarnation: desired.incarnation, is_last: false, state };
        let write =
            move || folders.iter().try_for_each(|folder| folder.make().and_then(|()| save(&**folder, &copy)));
        let written = durable::on_own_thread(write).await;
        written.map_err(|e| Trouble::NotYet(format!("cannot copy UEFI variables and TPM state: {e}")))
    }
}
