//! Downloads of volumes. A host makes a copy of the volume first, and sends that.

use std::sync::Arc;

use dunlin_model::rights::Verb;
use dunlin_model::vm::{Disk, Vm, VmPhase};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault, Kind, Level, VolumeId};
use dunlin_state::State;
use futures_util::StreamExt as _;

use super::{find, host_of};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::calls::call::Call;
use crate::calls::node::Node;
use crate::hosts::{DiskPart, DiskParts, UploadData};

/// Which volume to download.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeQuery {
    /// Its name or uid.
    pub volume: String,
    /// What the caller has already, as in [`DiskQuery`](crate::calls::snapshot_disks::DiskQuery).
    pub sha256: String,
    pub offset: u64,
    /// The disk is sent byte for byte, and not as a qcow2 file.
    pub raw: bool,
}

/// Downloads a volume. Any controller can be called.
pub async fn read(node: &Arc<Node>, call: &Call, asked: &VolumeQuery) -> Result<DiskParts, Fault> {
    if asked.raw {
        // An older leader or agent would send a qcow2 file.
        dunlin_state::reaches(&node.replica.read(), Level::LIBVIRT).map_err(crate::fault::rejected)?;
    }
    node.wait_for_leader().await;
    let parts = if node.leading().is_some() {
        read_here(node, &call.caller, asked).await?
    } else {
        let endpoint = node.leader_for(call)?;
        call.within(node.others.read_volume(&endpoint, call, asked)).await?
    };
    // A controller that stops does not wait for a download, which may take hours. The client continues at another one.
    Ok(Box::pin(parts.take_until(node.closing.clone().cancelled_owned())))
}

/// The data of a whole volume, without the reports of progress. They end with an error unless they are complete.
pub async fn read_data(
    node: &Arc<Node>,
    call: &Call,
    volume: VolumeId,
    raw: bool,
) -> Result<UploadData, Fault> {
    let parts =
        read(node, call, &VolumeQuery { volume: volume.to_string(), raw, ..VolumeQuery::default() }).await?;
    Ok(Box::pin(futures_util::stream::try_unfold(
        (parts, u64::MAX),
        |(mut parts, mut left_bytes)| async move {
            loop {
                match parts.next().await.transpose()? {
                    Some(DiskPart::Making { .. }) => {}
                    Some(DiskPart::Whole(copy)) => left_bytes = copy.size_bytes,
                    Some(DiskPart::Data(data)) => {
                        let left_bytes = left_bytes.saturating_sub(data.len() as u64);
                        return Ok(Some((data, (parts, left_bytes))));
                    }
                    None if left_bytes == 0 => return Ok(None),
                    None => return Err(Fault::new(ErrorCode::Unavailable, "the download was interrupted")),
                }
            }
        },
    )))
}

async fn read_here(node: &Node, caller: &Caller, asked: &VolumeQuery) -> Result<DiskParts, Fault> {
    let view = node.replica.read();
    // With this right, the caller could have a VM boot from the volume, and read everything on it.
    let right = (Verb::Update, Kind::Vm);
    let volume = find(node, caller, &view, (&asked.volume, "download"), right)?;
    refuse_unfit(&view, volume)?;
    let host = host_of(&view, volume)?;
    let had = (asked.sha256.clone(), asked.offset);
    let parts =
        async { node.sessions.agent(&host)?.read_volume(&host.1, volume, had, asked.raw).await }.await;
    let (kind, project) = (Kind::Volume.to_string(), Some(volume.spec.project.to_string()));
    let entry = Entry::of(caller, "download").about(&kind, volume.metadata.name.as_str(), project);
    let outcome = parts.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok");
    node.audit.note(entry.with_outcome(outcome)).await;
    parts
}

/// Refuses LUNs, volumes that are being uploaded, and those that a guest writes to, and says what to do instead.
pub(super) fn refuse_unfit(state: &State, volume: &Volume) -> Result<(), Fault> {
    let name = &volume.metadata.name;
    if volume.spec.lun.is_some() {
        let message = format!("volume {name} is a LUN: read it from its target");
        return Err(Fault::new(ErrorCode::Unsupported, message));
    }
    if volume.status.uploading {
        return Err(Fault::new(ErrorCode::WrongState, format!("volume {name} is being uploaded")));
    }
    state.refuse_volume_access(volume).map_err(crate::fault::rejected)?;
    let Some((vm, disk)) = writer(state, volume) else { return Ok(()) };
    let (vm, disk) = (&vm.metadata.name, &disk.name);
    let cure = match volume.spec.shareable {
        true => "stop all VMs that use it".to_owned(),
        false => format!(
            "stop it, or run `dunlin snapshot create {vm} SNAPSHOT --wait` and `dunlin snapshot download SNAPSHOT FILE --disk {disk}`"
        ),
    };
    Err(Fault::new(ErrorCode::InUse, format!("VM {vm} writes to volume {name}: {cure}")))
}

/// The VM whose guest can write to a volume now, and the disk of the VM that the volume is.
fn writer<'a>(state: &'a State, volume: &Volume) -> Option<(&'a Vm, &'a Disk)> {
    let holders = volume.status.vms.iter().filter_map(|vm| state.vm_named(vm));
    let has_guest = |vm: &&Vm| {
        matches!(vm.status.phase, VmPhase::Starting | VmPhase::Running | VmPhase::Paused | VmPhase::Deleting)
    };
    holders.filter(has_guest).find_map(|vm| {
        let built = vm.status.built.iter().flat_map(|built| &built.disks);
        let writes = |disk: &&Disk| disk.volume() == Some(&volume.metadata.name) && !disk.read_only;
        Some((vm, vm.spec.disks.iter().chain(built).find(writes)?))
    })
}
