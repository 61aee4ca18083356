//! Finds the parts that this build of QEMU and its firmware lack, as those of Enterprise Linux do.

use std::collections::BTreeSet;

use dunlin_model::host_gap::Gap;
use dunlin_model::vm::{Arch, MachineType};
use serde_json::json;

use super::qmp::{Qmp, QmpError};
use super::{command, firmware, probe, secure_boot_keys};

/// How QEMU refuses a block driver that it does not have, or may not write with (`bdrv_open_common` in its block.c).
const REFUSALS: [&str; 4] =
    ["does not accept value", "Unknown driver", "is not whitelisted", "read-only devices"];

pub(super) async fn find(qmp: &Qmp, arch: Arch, boards: &BTreeSet<String>) -> BTreeSet<String> {
    let keys = firmware::find(arch, arch.facts().boards[0], true).map(|firmware| firmware.template);
    let gaps = [
        (Gap::CopyBeforeWrite, lacks(qmp, "copy-before-write").await || lacks(qmp, "snapshot-access").await),
        (Gap::WritableVmdk, lacks(qmp, "vmdk").await),
        (Gap::SecureBoot2023, keys.is_ok_and(|template| !secure_boot_keys::are_current(&template))),
        (Gap::Watchdog, !probe::has_devices(qmp, &["i6300esb"]).await),
        (Gap::Display, !probe::has_devices(qmp, &[arch.facts().display]).await),
        (Gap::UsbHost, !probe::has_devices(qmp, &["usb-host"]).await),
        (Gap::FixedBoard, arch.is_x86() && !boards.contains(command::versioned_board(MachineType::Q35))),
    ];
    gaps.into_iter().filter(|(_, is_missing)| *is_missing).map(|(gap, _)| gap.as_str().to_owned()).collect()
}

/// Opens a node of this driver on QEMU's own program. A driver that is there may object to that, but with another message.
async fn lacks(qmp: &Qmp, driver: &str) -> bool {
    let file =
        || json!({ "driver": "file", "filename": "/proc/self/exe", "read-only": true, "locking": "off" });
    let mut node = json!({ "driver": driver, "node-name": format!("has-{driver}"), "file": file() });
    if driver == "copy-before-write" {
        node["target"] = file();
    }
    let added = qmp.run("blockdev-add", node).await;
    matches!(added, Err(QmpError::Refused { desc, .. }) if REFUSALS.iter().any(|text| desc.contains(text)))
}
