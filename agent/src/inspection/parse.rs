//! Reads the output of `lsblk` and `ip`. A field that a release of theirs lacks stays empty.

use dunlin_model::inspection::{BlockDevice, HostInterface};
use serde_json::Value;

pub(super) const DISK_COLUMNS: &str = "NAME,TYPE,SIZE,MODEL,SERIAL,FSTYPE,MOUNTPOINT,FSUSED";

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().trim().to_owned()
}

/// Some releases of `lsblk` write sizes as strings.
fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn disks(json: &[u8]) -> serde_json::Result<Vec<BlockDevice>> {
    let mut all = Vec::new();
    add_devices(&serde_json::from_slice::<Value>(json)?["blockdevices"], "", &mut all);
    Ok(all)
}

/// Devices without a size are unused slots, such as those of NBD.
fn add_devices(devices: &Value, parent: &str, all: &mut Vec<BlockDevice>) {
    for device in items(devices) {
        let Some(size_bytes) = number(&device["size"]).filter(|bytes| *bytes > 0) else { continue };
        let name = text(&device["name"]);
        all.push(BlockDevice {
            name: name.clone(),
            parent: parent.to_owned(),
            kind: text(&device["type"]),
            size_bytes,
            model: text(&device["model"]),
            serial: text(&device["serial"]),
            file_system: text(&device["fstype"]),
            mount_point: text(&device["mountpoint"]),
            used_bytes: number(&device["fsused"]),
        });
        add_devices(&device["children"], &name, all);
    }
}

pub(super) fn interfaces(json: &[u8]) -> serde_json::Result<Vec<HostInterface>> {
    let interface = |link: &Value| HostInterface {
        name: text(&link["ifname"]),
        kind: text(link.pointer("/linkinfo/info_kind").unwrap_or(&link["link_type"])),
        up: items(&link["flags"]).any(|flag| flag == "LOWER_UP"),
        mac: if link["link_type"] == "ether" { text(&link["address"]) } else { String::new() },
        mtu: number(&link["mtu"]).and_then(|mtu| mtu.try_into().ok()).unwrap_or(0),
        speed_mbps: None,
        master: text(&link["master"]),
        addresses: items(&link["addr_info"])
            .map(|one| format!("{}/{}", text(&one["local"]), one["prefixlen"]))
            .collect(),
    };
    Ok(items(&serde_json::from_slice(json)?).map(interface).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_follow_their_disk() {
        let json = br#"{"blockdevices": [{"name": "nbd0", "size": 0}, {"name": "sda", "size": "4096", "model": "X  ", "fsused": null,
            "children": [{"name": "sda1", "size": 2048, "fsused": "7"}]}, {"name": "sdb", "size": 1}]}"#;
        let found = disks(json).unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|one| (&*one.name, &*one.parent, &*one.model, one.size_bytes, one.used_bytes))
            .collect();
        assert_eq!(
            found,
            [("sda", "", "X", 4096, None), ("sda1", "sda", "", 2048, Some(7)), ("sdb", "", "", 1, None)]
        );
    }

    #[test]
    fn a_link_without_a_carrier_is_down() {
        let json = br#"[{"ifname": "eno1", "flags": ["NO-CARRIER", "UP"], "link_type": "ether", "linkinfo": {"info_slave_kind": "bond"}},
            {"ifname": "bond0", "flags": ["UP", "LOWER_UP"], "linkinfo": {"info_kind": "bond"},
            "addr_info": [{"local": "192.0.2.1", "prefixlen": 24}]}]"#;
        let found = interfaces(json).unwrap();
        let found: Vec<_> = found.iter().map(|one| (&*one.kind, one.up, one.addresses.join(" "))).collect();
        assert_eq!(found, [("ether", false, String::new()), ("bond", true, "192.0.2.1/24".to_owned())]);
    }
}
