//! Properties of a disk's device that do not depend on when the disk is added: at the start of the guest, or later.

use dunlin_model::fnv::Fnv;
use dunlin_model::vm::DiskBus;
use serde_json::{Value, json};

use super::{caching, halt};
use crate::hypervisor::LaunchDisk;

/// The first four bits of a world wide name that is assigned locally (NAA 3).
const LOCAL_WWN: u64 = 3 << 60;

/// The properties, by QEMU's names.
pub(super) fn properties(disk: &LaunchDisk, has_origin: bool) -> Vec<(&'static str, Value)> {
    let mut told = Vec::new();
    if let Some(is_on) = caching::of_device(disk.cache) {
        told.push(("write-cache", json!(is_on)));
    }
    if let Some(policy) = halt::on_error(disk, has_origin) {
        told.extend([("werror", json!(policy)), ("rerror", json!(policy))]);
    }
    if let Some(bytes) = disk.sector_bytes {
        // QEMU refuses physical sectors that are smaller than logical ones.
        told.extend([("logical_block_size", json!(bytes)), ("physical_block_size", json!(bytes))]);
    }
    if disk.bus.is_scsi() {
        // Without it the disk has no identifier, by which guests tell their disks apart.
        told.push((
            "device_id",
            json!(if disk.serial.is_empty() { disk.name.as_str() } else { &disk.serial }),
        ));
    }
    if !disk.serial.is_empty() {
        told.push(("serial", json!(disk.serial)));
    }
    if disk.bus == DiskBus::Mptsas {
        // The controller gives it as the SAS address, and Linux ignores a disk that has none.
        told.push(("wwn", json!(LOCAL_WWN | Fnv::of(disk.name.as_str().as_bytes()) >> 4)));
    }
    if disk.shareable {
        // The lock on the image then admits other writers, if they have this property too.
        told.push(("share-rw", json!(true)));
    }
    told
}

/// The properties as the end of an option on the command line.
pub(super) fn words(disk: &LaunchDisk, has_origin: bool) -> String {
    let word = |(name, value): (&str, Value)| match value {
        Value::String(text) => format!(",{name}={text}"),
        Value::Bool(is_on) => format!(",{name}={}", if is_on { "on" } else { "off" }),
        other => format!(",{name}={other}"),
    };
    properties(disk, has_origin).into_iter().map(word).collect()
}
