//! What would be lost with a host, if its machine were wiped.

use std::collections::BTreeMap;

use dunlin_model::host::Host;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{HostId, Name, VmId};

use crate::State;

/// Number of losses that are listed; of the rest only the number is given.
const NAMED_MAX: usize = 20;

/// One text for each VM that has something on the host, then for each volume, disk file set aside and unknown guest there.
pub(super) fn of(state: &State, host: &Host) -> Vec<String> {
    let id = host.metadata.uid;
    let mut snapshots: BTreeMap<VmId, Vec<&Name>> = BTreeMap::new();
    let is_here = |one: &&Snapshot| {
        let is_shared =
            one.status.host.is_none() && state.vm(one.spec.vm).is_some_and(|vm| state.is_hostless(vm));
        !is_shared && state.snapshot_host(one) == Some(id)
    };
    for one in state.snapshots().filter(is_here) {
        snapshots.entry(one.spec.vm).or_default().push(&one.metadata.name);
    }
    let with_snapshots = snapshots.keys().filter_map(|vm| state.vm(*vm));
    let vms: BTreeMap<&Name, &Vm> =
        state.vms_touching(id).chain(with_snapshots).map(|vm| (&vm.metadata.name, vm)).collect();
    let of_vm = |(name, vm): (&&Name, &&Vm)| {
        let snapshots = snapshots.get(&vm.metadata.uid).map(Vec::as_slice).unwrap_or_default();
        format!("VM {name} ({})", parts(state, vm, id, snapshots).join(", "))
    };
    let volumes = state.volumes().filter(|volume| volume.status.host == Some(id) && !volume.status.unbound);
    let volumes =
        volumes.map(|volume| format!("volume {} ({} MiB)", volume.metadata.name, volume.spec.size_mib));
    let set_aside = host.status.capabilities.set_aside.iter();
    let set_aside = set_aside.map(|(file, size_mib)| format!("{file}, set aside ({size_mib} MiB)"));
    let unknown = host.status.strangers.iter();
    let unknown = unknown.map(|guest| format!("guest {}, which the cluster does not know", guest.name));
    let unheard = host.status.unheard.then(|| {
        "whatever was started there after the restored backup was made: the host has not connected since"
            .to_owned()
    });
    vms.iter().map(of_vm).chain(volumes).chain(set_aside).chain(unknown).chain(unheard).collect()
}

fn parts(state: &State, vm: &Vm, host: HostId, snapshots: &[&Name]) -> Vec<String> {
    let status = &vm.status;
    let mut parts = Vec::new();
    let mut part = |is_there: bool, what: &str| parts.extend(is_there.then(|| what.to_owned()));
    part(
        status.host == Some(host),
        if status.phase == VmPhase::Deleting { "being deleted" } else { "its guest" },
    );
    let is_firmware = vm.spec.has_local_firmware() && !vm.spec.has_local_disks();
    let what = if is_firmware { "the last UEFI variables or TPM data" } else { "its disks" };
    part(status.volumes_on == Some(host), what);
    part(
        status.saved.as_ref().is_some_and(|saved| saved.host == host) && !state.is_saved_in_pool(vm),
        "its saved memory",
    );
    let taken_out = status.kept_disks.iter().filter(|(_, disk)| disk.host == host);
    parts.extend(taken_out.map(|(name, _)| format!("disk {name}, taken out of it")));
    parts.extend(snapshots.iter().map(|name| format!("snapshot {name}")));
    parts
}

/// The losses as one text of limited length.
pub(super) fn summary(losses: &[String]) -> String {
    let mut text = losses.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join("; ");
    if let Some(more) = losses.len().checked_sub(NAMED_MAX).filter(|more| *more > 0) {
        text.push_str(&format!("; and {more} more"));
    }
    text
}
