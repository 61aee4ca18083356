//! Creates the volumes of an import, or finds those of an interrupted one, and removes them if the files are refused.

use dunlin_appliance::{Plan, PlannedDisk};
use dunlin_client::idempotency_key;
use dunlin_model::invalid::shortened;
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::DiskFormat;
use dunlin_model::volume::{Volume, VolumeSpec, VolumeUpload};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Name, Object};

use super::storage::Storage;
use super::transfer::{self, Surveyed};
use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;
use crate::verbs::Session;
use crate::verbs::shared::objects::new_volume;

/// A volume has this label until its VM exists. Without it a guest may have written to it, and no import continues with it.
const LABEL: &str = "importing";
/// Longest name of a file that its volume keeps, bytes.
const NAME_BYTES_MAX: usize = 255;

/// Uploads the disks of a plan, and returns their volumes.
pub(super) async fn upload(
    session: &Session,
    plan: &Plan,
    storage: &Storage,
    sources: &[Surveyed],
    progress: &mut Progress,
) -> Result<Vec<Volume>, Failure> {
    let mut volumes = Vec::new();
    let uploaded = async {
        for source in sources {
            for (disk, file) in &source.disks {
                volumes.push(create(session, (plan, disk), storage, file_of(source, *file), &volumes).await?);
            }
        }
        let mut rest = &volumes[..];
        for source in sources {
            let (own, others) = rest.split_at(source.disks.len());
            transfer::send(session, source, own, progress).await?;
            rest = others;
        }
        Ok::<(), Failure>(())
    };
    let Err(failure) = Box::pin(uploaded).await else { return Ok(volumes) };
    let is_final = [ErrorCode::InvalidArgument, ErrorCode::AlreadyExists, ErrorCode::Forbidden]
        .map(Some)
        .contains(&failure.code());
    if is_final {
        delete(session, &volumes).await;
    } else if !volumes.is_empty() {
        output::remark(&format!(
            "rerun the command to resume the import; `dunlin volume list -l {LABEL}={}` shows the volumes imported so far",
            plan.name
        ));
    }
    Err(failure)
}

/// Deletes the volumes of an import that has failed.
pub(super) async fn delete(session: &Session, volumes: &[Volume]) {
    for volume in volumes {
        // The cluster deletes the one whose file a host has refused.
        let _ = session
            .fleet
            .delete(Kind::Volume, &volume.metadata.uid.to_string(), false, &idempotency_key())
            .await;
    }
}

/// Fails if volumes have the names of the new ones, unless an interrupted import has left them.
pub(super) async fn refuse_taken(session: &Session, plan: &Plan) -> Result<(), Failure> {
    let mut others = Vec::new();
    for disk in &plan.disks {
        others.extend(
            existing(session, plan, disk).await?.filter(|volume| volume.metadata.labels != labels(plan)),
        );
    }
    if others.is_empty() { Ok(()) } else { Err(taken(&others)) }
}

fn labels(plan: &Plan) -> Labels {
    Labels::from([(LABEL.to_owned(), plan.name.to_string())])
}

async fn existing(session: &Session, plan: &Plan, disk: &PlannedDisk) -> Result<Option<Volume>, Fault> {
    let Some(pool) = &disk.pool else { return Ok(None) };
    match session.fleet.get_in(&plan.spec.project, Kind::Volume, &format!("{pool}/{}", disk.volume)).await {
        Ok(Object::Volume(existing)) if existing.spec.pool == *pool => Ok(Some(existing)),
        Err(fault) if fault.code != ErrorCode::NotFound => Err(fault),
        _ => Ok(None),
    }
}

/// The volume for a disk with this file and size. `earlier` are those of the VM's other disks.
pub(super) async fn create(
    session: &Session,
    (plan, disk): (&Plan, &PlannedDisk),
    storage: &Storage,
    file: (VolumeUpload, u64),
    earlier: &[Volume],
) -> Result<Volume, Failure> {
    let pool = disk.pool.clone().ok_or_else(|| Invalid::new("--pool", "is missing", "a storage pool"))?;
    let existing = existing(session, plan, disk).await?;
    let earlier_host = earlier.iter().chain(&existing).find_map(|volume| volume.spec.host.as_ref());
    let host = storage.local_host(earlier_host).filter(|_| is_local(&pool));
    let spec = spec_of(file, plan.spec.project.clone(), pool, host);
    if let Some(existing) = existing {
        let is_left = existing.metadata.labels == labels(plan)
            && (existing.spec.project == spec.project || dunlin_model::project::is_default(&spec.project));
        match existing.spec.upload.as_ref().is_some_and(VolumeUpload::is_streamed) {
            // Nothing can continue a stream.
            true if is_left => delete(session, &[existing]).await,
            false if is_left && is_for(&existing.spec, &spec) => return Ok(existing),
            _ => return Err(taken(&[existing])),
        }
    }
    match session
        .fleet
        .create(new_volume(disk.volume.clone(), labels(plan), spec), &idempotency_key())
        .await?
    {
        Object::Volume(created) => Ok(created),
        _ => Err(Fault::new(ErrorCode::Internal, "the new object is not a volume").into()),
    }
}

/// One of the files that a source gives, and the size of its disk.
fn file_of(source: &Surveyed, file: usize) -> (VolumeUpload, u64) {
    let (survey, file) = (&source.survey, &source.survey.files[file]);
    let upload = VolumeUpload {
        // The file is produced while it is sent, so its hash is not known beforehand.
        sha256: String::new(),
        size_bytes: file.file_bytes,
        format: file.format.into(),
        source: format!("{} CRC-32:{:08x}", shortened(survey.name(), NAME_BYTES_MAX), survey.crc),
    };
    (upload, file.disk_bytes)
}

fn spec_of(
    (upload, disk_bytes): (VolumeUpload, u64),
    project: Name,
    pool: Name,
    host: Option<Name>,
) -> VolumeSpec {
    VolumeSpec {
        project,
        description: String::new(),
        pool,
        host,
        size_mib: disk_bytes.div_ceil(1 << 20),
        format: DiskFormat::Qcow2,
        image: None,
        lun: None,
        upload: Some(upload),
        linked: false,
        sector_bytes: None,
        shareable: false,
    }
}

/// Was the volume created for the same data, wherever their file is now?
fn is_for(existing: &VolumeSpec, wanted: &VolumeSpec) -> bool {
    let identity = |spec: &VolumeSpec| {
        let file = spec
            .upload
            .as_ref()
            .map(|upload| (upload.size_bytes, upload.source.rsplit(' ').next().map(str::to_owned)));
        (file, spec.size_mib, spec.host.clone())
    };
    identity(existing) == identity(wanted)
}

fn taken(volumes: &[Volume]) -> Failure {
    let describe = |volume: &Volume| {
        let (name, pool) = (volume.called(), &volume.spec.pool);
        format!(
            "pool {pool} has a volume called {name}, which `dunlin volume delete {pool}/{name}` deletes; "
        )
    };
    let each: String = volumes.iter().map(describe).collect();
    let message = format!("{each}or give the VM another --name");
    Fault::new(ErrorCode::AlreadyExists, message).into()
}

/// Marks the volumes as those of a VM that exists.
pub(super) async fn finish(session: &Session, volumes: &[Volume]) -> Result<(), Failure> {
    for volume in volumes {
        let unlabel = |object: &mut Object| {
            if let Object::Volume(volume) = object {
                volume.metadata.labels.remove(LABEL);
            }
        };
        session.fleet.update(Kind::Volume, &volume.metadata.uid.to_string(), unlabel).await?;
    }
    Ok(())
}
