//! Heartbeats and revocations, in a logical volume of equal slots.
//!
//! ```text
//!  slot 0       the UID of the pool, then that of the host of each other slot; then a block that hosts with open disks change
//!  other slots  a block with the heartbeat, then a ring of blocks with revocations
//! ```

use std::io;

use dunlin_model::{HostId, PoolId};
use uuid::Uuid;

use super::device::{BLOCK_BYTES, Device};
use super::group::{Editor, Group};
use crate::pools::metadata::{Leases, Renewal};

/// The name of the logical volume.
pub(super) const LEASES: &str = "leases";
/// Slots are never reused, so there are many more than an array has hosts.
const SLOTS: usize = 1_024;
/// Consecutive epochs are revoked in different blocks, so that a late witness does not undo a newer revocation.
const RING_BLOCKS: usize = 7;
/// A slot has the heartbeat of its host, and then its ring of revocations.
const SLOT_BYTES: usize = (1 + RING_BLOCKS) * BLOCK_BYTES;
/// Length of a UUID.
const UID_BYTES: usize = size_of::<Uuid>();
/// The hosts in the first slot.
const TABLE_BYTES: usize = SLOTS * UID_BYTES;

#[derive(Debug)]
pub(super) struct LeaseVolume {
    device: Device,
    pool: PoolId,
}

impl LeaseVolume {
    /// Opens the volume, which the agent has activated.
    pub(super) fn open(group: &Group, pool: PoolId) -> io::Result<Self> {
        Ok(Self { device: Device::open(&group.path(LEASES))?, pool })
    }

    /// Creates the volume, or empties that of an earlier pool.
    pub(super) fn format(editor: &mut Editor<'_>, pool: PoolId) -> io::Result<()> {
        let bytes = (SLOTS * SLOT_BYTES) as u64;
        match editor.layout.volumes.contains_key(LEASES) {
            true => editor.group.activate(&editor.layout, LEASES)?,
            false => editor.create(LEASES, bytes, None)?,
        }
        let Self { device, .. } = Self::open(editor.group, pool)?;
        device.zero(0..bytes)?;
        device.write(0, pool.0.as_bytes())
    }

    pub(super) fn has_slot(&self, host: HostId) -> io::Result<bool> {
        Ok(position(&self.table()?, host.0).is_some())
    }

    pub(super) fn add_slot(&self, _locked: &Editor<'_>, host: HostId) -> io::Result<()> {
        let mut table = self.table()?;
        let slot = position(&table, host.0).or_else(|| position(&table, Uuid::nil()));
        let slot =
            slot.ok_or_else(|| io::Error::other("the pool has no room for the lease of another host"))?;
        table[slot * UID_BYTES..][..UID_BYTES].copy_from_slice(host.0.as_bytes());
        self.device.write(0, &table)
    }

    pub(super) fn is_of_pool(&self) -> io::Result<bool> {
        Ok(self.device.read(0, UID_BYTES)? == self.pool.0.as_bytes())
    }

    /// Shows a cluster that would adopt the LUN that it is in use.
    pub(super) fn show_activity(&self) -> io::Result<()> {
        self.table()?;
        self.device.write(TABLE_BYTES as u64, Uuid::new_v4().as_bytes())
    }

    /// Everything that the hosts of the pool write while they have guests.
    pub(super) fn activity(&self) -> io::Result<Vec<u8>> {
        let slots = position(&self.table()?, Uuid::nil()).unwrap_or(SLOTS).max(1);
        self.device.read(TABLE_BYTES as u64, slots * SLOT_BYTES - TABLE_BYTES)
    }

    fn table(&self) -> io::Result<Vec<u8>> {
        let table = self.device.read(0, TABLE_BYTES)?;
        match table.starts_with(self.pool.0.as_bytes()) {
            true => Ok(table),
            false => Err(io::Error::other("the LUN belongs to another pool")),
        }
    }

    fn offset(&self, host: HostId) -> io::Result<Option<u64>> {
        Ok(position(&self.table()?, host.0).map(|slot| (slot * SLOT_BYTES) as u64))
    }

    /// The number in each block of a host's slot. Empty if it has none.
    fn read(&self, host: HostId) -> io::Result<Vec<u64>> {
        let Some(offset) = self.offset(host)? else { return Ok(Vec::new()) };
        let slot = self.device.read(offset, SLOT_BYTES)?;
        Ok(slot
            .chunks(BLOCK_BYTES)
            .filter_map(|block| block.first_chunk().copied())
            .map(u64::from_le_bytes)
            .collect())
    }

    fn write(&self, host: HostId, block: u64, number: u64) -> io::Result<()> {
        let offset =
            self.offset(host)?.ok_or_else(|| io::Error::other("the host has never used the pool"))?;
        self.device.write(offset + block * BLOCK_BYTES as u64, &number.to_le_bytes())
    }
}

fn position(table: &[u8], uid: Uuid) -> Option<usize> {
    table.chunks(UID_BYTES).position(|entry| entry == uid.as_bytes())
}

impl Leases for LeaseVolume {
    fn beat(&self, host: HostId, heartbeat: u64) -> io::Result<()> {
        self.write(host, 0, heartbeat)
    }

    fn heartbeat(&self, host: HostId) -> io::Result<u64> {
        Ok(self.read(host)?.first().copied().unwrap_or(0))
    }

    fn revoke(&self, host: HostId, epoch: u64) -> io::Result<()> {
        // Written even if it is there, since its writer may have died before it was durable.
        let first_valid = self.read(host)?.into_iter().skip(1).fold(epoch + 1, u64::max);
        self.write(host, 1 + first_valid % RING_BLOCKS as u64, first_valid)
    }

    fn is_revoked(&self, host: HostId, epoch: u64) -> io::Result<bool> {
        Ok(self.read(host)?.into_iter().skip(1).any(|first_valid| epoch < first_valid))
    }

    /// A host that is barred cannot write its heartbeat, but still reads its revocation.
    fn renew(&self, host: HostId, epoch: u64, heartbeat: u64) -> io::Result<Renewal> {
        let beaten = self.beat(host, heartbeat);
        if self.is_revoked(host, epoch)? { Ok(Renewal::Revoked) } else { beaten.map(|()| Renewal::Renewed) }
    }
}
