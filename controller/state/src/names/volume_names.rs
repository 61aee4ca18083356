//! Names of volumes on hosts. Hosts know a volume by its uid, whatever users call it. So it can be renamed while a guest
//! uses it, or while it belongs to saved memory, and no host has to change anything.

use dunlin_model::vm::{Disk, DiskSource};
use dunlin_model::{Name, VolumeId};

use crate::State;

/// Replaces the names of volumes by their uids, in disks that are sent to a host.
pub fn for_host(state: &State, disks: &mut [Disk]) {
    rename(disks, |name| host_name(state, name));
}

/// The name under which hosts know a volume.
#[must_use]
pub fn host_name(state: &State, volume: &Name) -> Option<Name> {
    state.volume_named(volume)?.metadata.uid.to_string().parse().ok()
}

/// Replaces the uids of volumes by their names, in disks that a host has reported.
pub fn for_people(state: &State, disks: &mut [Disk]) {
    rename(disks, |name| {
        let uid: VolumeId = name.as_str().parse().ok()?;
        Some(state.volume(uid)?.metadata.name.clone())
    });
}

fn rename(disks: &mut [Disk], called: impl Fn(&Name) -> Option<Name>) {
    for disk in disks {
        if let Some(new) = disk.volume().and_then(&called) {
            disk.source = DiskSource::Volume(new);
        }
    }
}
