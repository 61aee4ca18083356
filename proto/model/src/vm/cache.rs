//! Cache modes of disks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the host caches a disk, by QEMU's and libvirt's names. A shared disk bypasses the host's cache in every mode where its
/// file system allows that, and is always flushed, because a live migration needs both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskCache {
    /// As the driver does it: for QEMU like `none` where the file allows that, else like `writeback`.
    #[default]
    Default,
    /// The host caches nothing. What the guest writes is safe once it flushes.
    None,
    /// The host caches reads and writes. What the guest writes is safe once it flushes.
    Writeback,
    /// The host caches reads. Every write is safe at once.
    Writethrough,
    /// The host caches nothing, and every write is safe at once.
    Directsync,
    /// As `writeback`, but the host ignores flushes: if it fails, the disk may be lost.
    Unsafe,
}

impl DiskCache {
    /// Every mode.
    pub const ALL: [Self; 6] =
        [Self::Default, Self::None, Self::Writeback, Self::Writethrough, Self::Directsync, Self::Unsafe];

    /// Is it the default? Then the field is left out of JSON.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::Default
    }

    /// libvirt's name of the mode.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::None => "none",
            Self::Writeback => "writeback",
            Self::Writethrough => "writethrough",
            Self::Directsync => "directsync",
            Self::Unsafe => "unsafe",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use crate::capabilities::DriverName;
    use crate::vm::{Disk, DiskSource, VmSpec};

    /// Modes have libvirt's names in JSON, the default is left out, and only the driver qemu supports the others.
    #[test]
    fn a_mode_is_written_by_its_name() {
        for cache in DiskCache::ALL {
            let disk = Disk { cache, ..Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(1)) };
            let text = serde_json::to_string(&disk).unwrap();
            assert_eq!(
                text.contains(&format!("\"cache\":\"{}\"", cache.as_str())),
                !cache.is_default(),
                "{text}"
            );
            assert_eq!(serde_json::from_str::<Disk>(&text).unwrap(), disk);
            let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
            assert_eq!(spec.level() == Level::MORE_MACHINE, !cache.is_default());
            let refused = spec.suits(DriverName::Libvirt).map_err(|e| e.field).err();
            assert_eq!(refused.as_deref(), (!cache.is_default()).then_some("spec.disks[0].cache"));
        }
    }
}
