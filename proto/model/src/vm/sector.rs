//! Sector sizes of disks, as guests see them.

use super::{Disk, DiskBus, DiskSource};
use crate::Invalid;

/// Default sector size, bytes.
pub const SECTOR_BYTES: u32 = 512;
/// The other sector size, bytes: that of disks in the format 4Kn.
pub const LARGE_SECTOR_BYTES: u32 = 4_096;

/// Refuses an unsupported sector size.
pub(crate) fn validate(field: &str, bytes: Option<u32>) -> Result<(), Invalid> {
    match bytes {
        None | Some(SECTOR_BYTES | LARGE_SECTOR_BYTES) => Ok(()),
        Some(other) => Err(Invalid::new(field, format!("no sector has {other} bytes"), "512 or 4096")),
    }
}

impl Disk {
    /// Refuses unsupported sector sizes, and large sectors on a bus that does not have them.
    pub(super) fn validate_sectors(&self) -> Result<(), Invalid> {
        validate("sector_bytes", self.sector_bytes)?;
        if self.bus == DiskBus::Virtio || self.bus.is_scsi() || self.sector_bytes != Some(LARGE_SECTOR_BYTES)
        {
            return Ok(());
        }
        let problem = format!("disks on {} have sectors of {SECTOR_BYTES} bytes", self.bus);
        Err(Invalid::new("sector_bytes", problem, "512, or the bus virtio"))
    }

    /// Refuses another sector size for an existing disk that was made for its VM: the partition table counts in the old sectors.
    pub(super) fn refuse_other_sectors(&self, before: &Self) -> Result<(), Invalid> {
        let sectors = |disk: &Self| disk.sector_bytes.unwrap_or(SECTOR_BYTES);
        let is_made = !matches!(self.source, DiskSource::Path(_) | DiskSource::Url(_));
        let is_same = self.sized(before.asked_mib()).source == before.source;
        if !is_made || !is_same || sectors(self) == sectors(before) {
            return Ok(());
        }
        let problem = format!("the disk has sectors of {} bytes, which cannot change", sectors(before));
        Err(Invalid::new("sector_bytes", problem, "that size, or a new disk"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use crate::vm::VmSpec;

    fn spec(source: DiskSource, bus: DiskBus, sector_bytes: Option<u32>) -> VmSpec {
        let disk = Disk { bus, sector_bytes, ..Disk::new("vda".parse().unwrap(), source) };
        VmSpec { disks: vec![disk], ..VmSpec::new(64) }
    }

    /// There are two sector sizes, and the large one only on virtio and SCSI.
    #[test]
    fn sectors_have_one_of_two_sizes() {
        let check = |bus, bytes, is_refused: bool| {
            let spec = spec(DiskSource::EmptyMib(8), bus, bytes);
            let refused = spec.validate().err().map(|e| e.field);
            assert_eq!(refused.as_deref(), is_refused.then_some("spec.disks[0].sector_bytes"), "{spec:?}");
            assert_eq!(spec.level() == Level::SECTORS, bytes.is_some());
        };
        check(DiskBus::Virtio, None, false);
        check(DiskBus::Virtio, Some(512), false);
        check(DiskBus::Virtio, Some(4_096), false);
        check(DiskBus::Virtio, Some(1_000), true);
        check(DiskBus::Sata, Some(512), false);
        check(DiskBus::Sata, Some(4_096), true);
    }

    /// The sector size of a disk that Dunlin has made cannot change. For a file or server that users bring, they can correct it.
    #[test]
    fn a_disk_keeps_its_sectors() {
        let check = |source: fn() -> DiskSource, is_refused: bool| {
            let had = spec(source(), DiskBus::Virtio, None);
            let refused = spec(source(), DiskBus::Virtio, Some(4_096)).can_follow(&had).err();
            let refused = refused.map(|e| e.field);
            assert_eq!(refused.as_deref(), is_refused.then_some("spec.disks[vda].sector_bytes"));
            spec(source(), DiskBus::Virtio, Some(512)).can_follow(&had).unwrap();
        };
        check(|| DiskSource::EmptyMib(8), true);
        check(|| DiskSource::Image("debian".parse().unwrap()), true);
        check(|| DiskSource::Path("/dev/vg1/mail".to_owned()), false);
        let had = spec(DiskSource::EmptyMib(8), DiskBus::Virtio, None);
        let other = spec(DiskSource::Image("debian".parse().unwrap()), DiskBus::Virtio, Some(4_096));
        other.can_follow(&had).unwrap();
    }
}
