//! A boot order with NICs, which a document gives by kinds of devices in `<os>`, or by a number in each device.

use dunlin_model::vm::VmSpec;
use dunlin_model::vm::addresses::{disk_key, nic_key};

use super::element::Element;

/// As in libvirt, a kind stands for the first device of that kind.
fn first_of(spec: &VmSpec, kind: &str) -> Option<String> {
    match kind {
        "hd" => spec.disks.first().map(|disk| disk_key(&disk.name)),
        "cdrom" => spec.cdroms.first().map(|drive| disk_key(&drive.name)),
        "network" => spec.nics.first().map(|_| nic_key(0)),
        _ => None,
    }
}

/// Completes the order once the devices are read. One without a NIC needs no numbers: the disks and drives are sorted by it.
pub(super) fn read(root: &Element<'_>, spec: &mut VmSpec) {
    if spec.nics.iter().any(|nic| nic.boot_order.is_some()) {
        return;
    }
    let in_os = root.node().children().filter(|node| node.has_tag_name("os")).flat_map(|os| os.children());
    let kinds = in_os.filter(|node| node.has_tag_name("boot")).filter_map(|boot| boot.attribute("dev"));
    let keys: Vec<String> = kinds.filter_map(|kind| first_of(spec, kind)).collect();
    spec.set_boot_order(if keys.contains(&nic_key(0)) { &keys } else { &[] });
}

/// The order by kinds, which is what `virt-install` and `vbmc` look for. None: only numbers can express it.
pub(super) fn kinds(spec: &VmSpec) -> Option<Vec<&'static str>> {
    let kind = |key: &String| {
        ["hd", "cdrom", "network"].into_iter().find(|kind| first_of(spec, kind).as_ref() == Some(key))
    };
    spec.boot_order().iter().map(kind).collect()
}
