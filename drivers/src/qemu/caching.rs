//! Translates the cache mode of a disk into settings of QEMU's block nodes and of the device.
//!
//! They are those of `-drive cache=` (QEMU's manual, "Block device options"), with exceptions. A shared disk may
//! migrate at any time, so its nodes bypass the host's cache where possible, and flushes are never ignored. A disk
//! to which other guests write always bypasses the cache, which would hide what is written on other hosts.

use dunlin_model::vm::DiskCache;
use serde::Serialize;
use serde_json::{Value, json};

use crate::hypervisor::LaunchDisk;

/// How QEMU submits requests to a file, by its own names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Aio {
    #[default]
    Threads,
    Native,
    IoUring,
}

impl Aio {
    /// What a disk with direct I/O gets on a host that has this. Native AIO blocks its caller while a file server is silent.
    pub(super) fn for_disk(self, disk: &LaunchDisk) -> Self {
        if self == Self::Native && (disk.shared || disk.is_external) { Self::Threads } else { self }
    }
}

/// `cache` of both block nodes of a disk. With `is_direct` they bypass the host's cache in any case.
pub(super) fn of_nodes(disk: &LaunchDisk, is_direct: bool) -> Value {
    let ignores_flushes = disk.cache == DiskCache::Unsafe && !disk.shared && !disk.shareable;
    json!({ "direct": bypasses(disk, is_direct), "no-flush": ignores_flushes })
}

/// Whether the files of a disk bypass the host's cache. With `is_direct` they do in any case.
pub(super) const fn bypasses(disk: &LaunchDisk, is_direct: bool) -> bool {
    is_direct || disk.shareable || matches!(disk.cache, DiskCache::None | DiskCache::Directsync)
}

/// `write-cache` of the device: whether the guest sees a cache that it has to flush. `None`: QEMU's default, which is `on`.
pub(super) const fn of_device(cache: DiskCache) -> Option<&'static str> {
    match cache {
        DiskCache::Default => None,
        DiskCache::None | DiskCache::Writeback | DiskCache::Unsafe => Some("on"),
        DiskCache::Writethrough | DiskCache::Directsync => Some("off"),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::{DiskBus, DiskFormat};

    use super::*;

    /// Every mode has the same settings as for `-drive`, except what shared disks and disks with several writers need.
    #[test]
    fn modes_are_those_of_a_drive() {
        let check = |cache, [shared, shareable]: [bool; 2], is_direct, nodes: [bool; 2], device| {
            let disk = LaunchDisk {
                name: "vda".parse().expect("name"),
                path: "/d".into(),
                network: None,
                format: DiskFormat::Raw,
                bus: DiskBus::Virtio,
                read_only: false,
                shared,
                cache,
                sector_bytes: None,
                shareable,
                is_external: false,
                port: None,
                serial: String::new(),
            };
            let [direct, no_flush] = nodes;
            let expect = json!({ "direct": direct, "no-flush": no_flush });
            assert_eq!((of_nodes(&disk, is_direct), of_device(cache)), (expect, device), "{cache:?}");
        };
        check(DiskCache::Default, [false, false], false, [false, false], None);
        check(DiskCache::None, [false, false], false, [true, false], Some("on"));
        check(DiskCache::Writeback, [false, false], false, [false, false], Some("on"));
        check(DiskCache::Writethrough, [false, false], false, [false, false], Some("off"));
        check(DiskCache::Directsync, [false, false], false, [true, false], Some("off"));
        check(DiskCache::Unsafe, [false, false], false, [false, true], Some("on"));
        check(DiskCache::Writeback, [true, false], true, [true, false], Some("on"));
        check(DiskCache::Unsafe, [true, false], true, [true, false], Some("on"));
        check(DiskCache::Default, [false, true], false, [true, false], None);
    }
}
