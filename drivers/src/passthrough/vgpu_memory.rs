//! Counts the vGPUs of a card whose SR-IOV functions share its memory. Each function lists a type until the whole card is full.
//!
//! sysfs has no sizes, but NVIDIA ends the name of a type with its GiB and its series, as in `NVIDIA A40-24Q`. The largest type that a
//! function still lists is the least that the card has left.

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_model::passthrough::HostDevice;

use super::sysfs::{Sysfs, entries, number, read};

/// Leaves each type to as many idle functions of a card as its memory has room for.
pub(super) fn limit(sysfs: &Sysfs, devices: &mut [HostDevice]) {
    let mut offered = BTreeMap::<(String, String), u32>::new();
    for function in devices.iter_mut().filter(|one| !one.parent.is_empty() && !one.vgpu_types.is_empty()) {
        let folder = sysfs.pci(&function.address);
        if has_vgpu(&folder) {
            continue;
        }
        let mut sizes = sizes_gib(&folder);
        sizes.retain(|name, _| function.vgpu_types.get(name).is_some_and(|count| *count > 0));
        let left_gib = sizes.values().copied().max().unwrap_or(0);
        for (name, size_gib) in sizes {
            let count = offered.entry((function.parent.clone(), name.clone())).or_default();
            *count += 1;
            if *count > left_gib / size_gib {
                function.vgpu_types.insert(name, 0);
            }
        }
    }
}

pub(super) fn has_vgpu(folder: &Path) -> bool {
    let types = folder.join("mdev_supported_types");
    entries(&types).iter().any(|name| !entries(types.join(name).join("devices")).is_empty())
        || number(folder.join("nvidia/current_vgpu_type")).is_some_and(|id| id > 0)
}

/// The types of a function whose names have a size.
fn sizes_gib(folder: &Path) -> BTreeMap<String, u32> {
    let (types, listed) =
        (folder.join("mdev_supported_types"), read(folder.join("nvidia/creatable_vgpu_types")));
    let mediated = entries(&types).into_iter().map(|id| (read(types.join(&id).join("name")), id));
    let own = listed.lines().filter_map(|line| line.split_once(':'));
    let own = own.map(|(id, name)| (name.to_owned(), format!("nvidia-{}", id.trim())));
    let size =
        |name: &str| name.trim().rsplit_once('-')?.1.trim_end_matches(char::is_alphabetic).parse().ok();
    mediated.chain(own).filter_map(|(name, id)| Some((id, size(&name).filter(|gib| *gib > 0)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many functions of an A40 offer each type, if the first ones are in use and the others list these.
    fn offered(used: usize, listed: &[(u32, &str)]) -> Vec<u32> {
        let root = tempfile::tempdir().unwrap();
        let sysfs = Sysfs(root.path().to_owned());
        let function = |index: usize| {
            let address = format!("0000:41:01.{index}");
            let folder = sysfs.pci(&address).join("nvidia");
            let lines: Vec<_> =
                listed.iter().map(|(id, name)| format!("{id}   : NVIDIA A40-{name}")).collect();
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(
                folder.join("creatable_vgpu_types"),
                format!("ID : vGPU Name\n{}", lines.join("\n")),
            )
            .unwrap();
            std::fs::write(folder.join("current_vgpu_type"), if index < used { "565" } else { "0" }).unwrap();
            let vgpu_types = listed.iter().map(|(id, _)| (format!("nvidia-{id}"), 1)).collect();
            HostDevice { address, parent: "0000:41:00.0".to_owned(), vgpu_types, ..HostDevice::default() }
        };
        let mut devices: Vec<_> = (0..8).map(function).collect();
        limit(&sysfs, &mut devices);
        listed
            .iter()
            .map(|(id, _)| devices.iter().map(|one| one.vgpu_types[&format!("nvidia-{id}")]).sum())
            .collect()
    }

    #[test]
    fn functions_share_the_memory_of_their_card() {
        assert_eq!(offered(0, &[(558, "2Q"), (565, "24Q"), (566, "48Q"), (999, "new")]), [8, 2, 1, 8]);
        assert_eq!(offered(1, &[(565, "24Q")]), [2]);
    }
}
