//! Measures the space that a disk takes, whether or not its VM is on this host.

use dunlin_model::VmId;
use dunlin_model::disk_usage::{DiskSpace, StoredDisk};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource};

use super::{Volume, VolumeError, Volumes};
use crate::pools::{Pools, VOLUME};

impl Volumes {
    /// A disk without data takes none.
    pub async fn space(&self, pools: &Pools, disk: &StoredDisk) -> Result<DiskSpace, VolumeError> {
        let verbs = self.pool(pools, disk.pool.as_ref());
        for volume in self.candidates(pools, disk)? {
            if verbs.exists(&volume).await? {
                let (size, used) = tokio::join!(verbs.size_bytes(&volume), verbs.used_bytes(&volume));
                // The file of a simulated guest has no header.
                return Ok(DiskSpace { size_bytes: size.ok().flatten(), used_bytes: used? });
            }
        }
        Ok(DiskSpace::default())
    }

    /// The cluster knows neither the format of a kept disk on a host, nor whether a recovered one is linked.
    fn candidates(&self, pools: &Pools, disk: &StoredDisk) -> Result<Vec<Volume>, VolumeError> {
        let name = disk.name.clone().unwrap_or_else(|| VOLUME.parse().expect("it is a name"));
        if let Some(pool) = &disk.pool {
            return self.both_forms(pools, pool, (VmId(disk.owner), name), disk.format).map(Vec::from);
        }
        let on_host = Disk::new(name, DiskSource::EmptyMib(1));
        let formats = [disk.format, DiskFormat::Raw, DiskFormat::Vmdk].into_iter();
        formats
            .map(|format| self.locate(pools, VmId(disk.owner), &Disk { format, ..on_host.clone() }))
            .collect()
    }
}
