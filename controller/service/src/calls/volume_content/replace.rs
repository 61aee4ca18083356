//! Replaces the data of a volume by an uploaded file. A new volume is made from the file, and takes the place of the old one.

use std::io::SeekFrom;
use std::sync::Arc;

use dunlin_model::image::{HEADER_BYTES, disk_in};
use dunlin_model::meta::LABELS_MAX;
use dunlin_model::vm::DiskFormat;
use dunlin_model::volume::{FIRST_UID_LABEL, Volume, VolumeSpec, VolumeStatus, VolumeUpload};
use dunlin_model::{ErrorCode, Fault, Kind, Metadata, Name, VolumeId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
use uuid::Uuid;

use super::{Becomes, UploadQuery, upload};
use crate::caller::Caller;
use crate::calls::writes::{self, Ask, Deletion, Patched};
use crate::calls::{CALL_DEADLINE, Call, Node, blobs, inventory};
use crate::disk_reserve::IMAGE_RESERVE_BYTES;
use crate::hosts::{UploadData, UploadPart};
use crate::mint;

/// By how much a file may be larger than its volume, MiB and percent: a qcow2 file has tables beside its data.
const OVERHEAD: (u64, u64) = (1, 2);

/// Refuses what [`replace`] would refuse only after the data have arrived: a missing right, or a volume that a VM has.
pub async fn check_replace(node: &Node, caller: &Arc<Caller>, volume: &Volume) -> Result<(), Fault> {
    if volume.spec.lun.is_some() {
        return Err(Fault::new(
            ErrorCode::Unsupported,
            format!("volume {} is a LUN: write to its target", volume.called()),
        ));
    }
    let explained = |fault: Fault| Fault {
        message: format!("an upload or a wipe replaces the volume: {}", fault.message),
        ..fault
    };
    writes::step(node, caller, true, deletion(volume.metadata.uid)).await.map(drop).map_err(explained)
}

/// Replaces the volume by an empty one.
pub async fn wipe(node: &Node, caller: &Arc<Caller>, old: &Volume) -> Result<(), Fault> {
    check_replace(node, caller, old).await?;
    let host = old.spec.host.clone().filter(|_| !old.status.unbound);
    let spec = VolumeSpec { host, image: None, upload: None, linked: false, ..old.spec.clone() };
    // If rights and quotas allow the smallest volume beside the old one, they allow the new one in its place.
    let probe = Name::with_tail("wipe", &mint::suffix())?;
    writes::step(node, caller, true, creation(old, probe, VolumeSpec { size_mib: 1, ..spec.clone() }))
        .await?;
    writes::step(node, caller, false, deletion(old.metadata.uid)).await?;
    writes::step(node, caller, false, creation(old, old.short_name().clone(), spec)).await.map(drop)
}

/// Replaces the data. The volume gets the format of the file, and grows if the disk in it is larger.
///
/// After a failure it is as before, except that an empty volume is deleted if the length was announced: its client has created it for this
/// file, and would take it for the file next time.
pub async fn replace(
    node: &Arc<Node>,
    caller: &Arc<Caller>,
    old: &Volume,
    size_bytes: Option<u64>,
    data: UploadData,
) -> Result<(), Fault> {
    let write = |ask| writes::step(node, caller, false, ask);
    let is_placeholder = size_bytes.is_some() && !old.status.made && old.spec.image.is_none();
    let (size_bytes, mut data) = match size_bytes {
        Some(size_bytes) => (size_bytes, data),
        None => spool(node, old.spec.size_mib, data).await?,
    };
    let head = read_head(&mut data).await;
    if head.is_err() && is_placeholder {
        write(deletion(old.metadata.uid)).await?;
    }
    let head = head?;
    let spec = spec_for(&old.spec, size_bytes, &head);
    let data = Box::pin(stream::iter([Ok(head)]).chain(data));
    if !old.status.made {
        // It has no data to lose, and would count for the quota twice.
        write(deletion(old.metadata.uid)).await?;
        let made = make(node, caller, creation(old, old.short_name().clone(), spec), data).await;
        if made.is_err() && !is_placeholder {
            write(creation(old, old.short_name().clone(), old.spec.clone())).await?;
        }
        return made.map(drop);
    }
    for unfinished in earlier_attempts(node, old) {
        write(deletion(unfinished)).await?;
    }
    let staged = Name::with_tail(old.short_name().as_str(), &format!("upload-{}", mint::suffix()))?;
    let mut new = make(node, caller, creation(old, staged, spec), data).await?;
    if let Err(fault) = write(deletion(old.metadata.uid)).await {
        return write(deletion(new.metadata.uid)).await.and(Err(fault));
    }
    let staged = new.clone().into();
    new.metadata.name = old.short_name().clone();
    write(Ask::Patch(Patched::between(&staged, &new.into()))).await.map(drop)
}

/// The unfinished uploads into this volume. They count for the quota, and only one can succeed.
fn earlier_attempts(node: &Node, old: &Volume) -> Vec<VolumeId> {
    let is_attempt = |other: &&Volume| {
        other.is_unfinished_replacement()
            && other.first_uid() == old.first_uid()
            && other.spec.project == old.spec.project
    };
    node.replica.read().volumes().filter(is_attempt).map(|other| other.metadata.uid).collect()
}

/// The beginning of a file, which shows its format.
async fn read_head(data: &mut UploadData) -> Result<Vec<u8>, Fault> {
    let mut head = Vec::new();
    while head.len() < HEADER_BYTES
        && let Some(chunk) = data.try_next().await?
    {
        head.extend(chunk);
    }
    Ok(head)
}

fn spec_for(old: &VolumeSpec, size_bytes: u64, head: &[u8]) -> VolumeSpec {
    let (format, disk_bytes) = disk_in(head, size_bytes);
    let upload =
        VolumeUpload { sha256: String::new(), size_bytes, format: format.into(), source: String::new() };
    let size_mib = old.size_mib.max(disk_bytes.div_ceil(1 << 20));
    VolumeSpec {
        size_mib,
        format: DiskFormat::from(format.in_pool()),
        upload: Some(upload),
        image: None,
        linked: false,
        ..old.clone()
    }
}

fn creation(old: &Volume, name: Name, spec: VolumeSpec) -> Ask {
    let mut labels = old.metadata.labels.clone();
    if labels.len() < LABELS_MAX {
        labels.insert(FIRST_UID_LABEL.to_owned(), old.first_uid().to_string());
    }
    let metadata = Metadata::new(name, VolumeId(Uuid::nil()), labels);
    Ask::Create(Volume { metadata, spec, status: VolumeStatus::default() }.into())
}

fn deletion(volume: VolumeId) -> Ask {
    Ask::Delete(Deletion::of(Kind::Volume, volume.to_string()))
}

/// Creates a volume and uploads its file. If that fails, the volume is deleted.
async fn make(
    node: &Arc<Node>,
    caller: &Arc<Caller>,
    creation: Ask,
    data: UploadData,
) -> Result<Volume, Fault> {
    let interrupted =
        || Fault::new(ErrorCode::Unavailable, "the upload ended before the whole file had arrived");
    let uid = VolumeId(writes::step(node, caller, false, creation).await?.ok_or_else(interrupted)?.uid());
    let call = || Call::on_behalf_of(Arc::clone(caller), CALL_DEADLINE);
    let uploaded = async {
        let query = UploadQuery { becomes: Becomes::Volume(uid.to_string()), offset: 0 };
        let mut parts = upload(node, &call(), &query, data).await?;
        let is_last = |part| matches!(part, UploadPart::State(state) if state.done);
        while !is_last(parts.try_next().await?.ok_or_else(interrupted)?) {}
        inventory::catch_up(node, &call()).await?;
        node.replica.read().volume(uid).cloned().ok_or_else(interrupted)
    }
    .await;
    if uploaded.is_err() {
        // A file that the host refuses has deleted its volume already.
        let _ = writes::step(node, caller, false, deletion(uid)).await;
    }
    uploaded
}

/// Receives a file into one without a name, because a host has to know the length beforehand.
async fn spool(node: &Node, volume_mib: u64, mut data: UploadData) -> Result<(u64, UploadData), Fault> {
    let failed = |error| {
        Fault::new(
            ErrorCode::NoCapacity,
            format!(
                "the controller cannot store the upload: {error}; give its length, so that it can be forwarded directly"
            ),
        )
    };
    let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(&node.config.data_dir).map_err(failed)?);
    let (mut size_bytes, most_mib) = (0, volume_mib + OVERHEAD.0 + volume_mib * OVERHEAD.1 / 100);
    let room_bytes =
        node.disk_reserve.free_bytes().map_or(u64::MAX, |free| free.saturating_sub(IMAGE_RESERVE_BYTES) / 2);
    while let Some(chunk) = data.try_next().await? {
        size_bytes += chunk.len() as u64;
        if size_bytes > most_mib << 20 {
            return Err(Fault::new(
                ErrorCode::TooLarge,
                format!(
                    "the file is larger than the {volume_mib} MiB of the volume: resize the volume first"
                ),
            ));
        }
        if size_bytes > room_bytes || node.disk_reserve.is_short() {
            return Err(failed(std::io::ErrorKind::StorageFull.into()));
        }
        file.write_all(&chunk).await.map_err(failed)?;
    }
    file.flush().await.and(file.seek(SeekFrom::Start(0)).await).map_err(failed)?;
    Ok((size_bytes, Box::pin(blobs::chunks(file))))
}
