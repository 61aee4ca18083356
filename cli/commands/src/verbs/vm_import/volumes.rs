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
use crate::output::{self, progress::Progress};
use crate::verbs::Session;
use crate::verbs::volume::new_volume;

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
        create_all(session, plan, storage, sources, &mut volumes).await?;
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
        for volume in &volumes {
            // The cluster deletes the one whose file a host has refused.
            let _ = session
                .fleet
                .delete(Kind::Volume, &volume.metadata.uid.to_string(), false, &idempotency_key())
                .await;
        }
    } else if !volumes.is_empty() {
        output::remark(&format!(
            "the same command continues the import; `dunlin volume list -l {LABEL}={}` shows what is there",
            plan.name
        ));
    }
    Err(failure)
}

/// Adds a volume for each disk of each source, in their order.
async fn create_all(
    session: &Session,
    plan: &Plan,
    storage: &Storage,
    sources: &[Surveyed],
    volumes: &mut Vec<Volume>,
) -> Result<(), Failure> {
    let labels = Labels::from([(LABEL.to_owned(), plan.name.to_string())]);
    for source in sources {
        for (disk, file) in &source.disks {
            let pool =
                disk.pool.clone().ok_or_else(|| Invalid::new("--pool", "is missing", "a storage pool"))?;
            let existing = match session.fleet.get(Kind::Volume, &format!("{pool}/{}", disk.volume)).await {
                Ok(Object::Volume(existing)) => Some(existing),
                Err(fault) if fault.code != ErrorCode::NotFound => return Err(fault.into()),
                _ => None,
            };
            let earlier_host = volumes.iter().chain(&existing).find_map(|volume| volume.spec.host.as_ref());
            let host = storage.local_host(earlier_host).filter(|_| is_local(&pool));
            let spec = spec_of(source, *file, plan.spec.project.clone(), pool, host);
            volumes.push(match existing {
                Some(existing) if existing.metadata.labels == labels && is_for(&existing.spec, &spec) => {
                    existing
                }
                Some(existing) => return Err(taken(disk, &existing)),
                None => match session
                    .fleet
                    .create(new_volume(disk.volume.clone(), labels.clone(), spec), &idempotency_key())
                    .await?
                {
                    Object::Volume(created) => created,
                    _ => return Err(Fault::new(ErrorCode::Internal, "the new object is not a volume").into()),
                },
            });
        }
    }
    Ok(())
}

fn spec_of(source: &Surveyed, file: usize, project: Name, pool: Name, host: Option<Name>) -> VolumeSpec {
    let (survey, file) = (&source.survey, &source.survey.files[file]);
    let upload = VolumeUpload {
        // The file is produced while it is sent, so its hash is not known beforehand.
        sha256: String::new(),
        size_bytes: file.file_bytes,
        format: file.format.into(),
        source: format!("{} CRC-32:{:08x}", shortened(survey.name(), NAME_BYTES_MAX), survey.crc),
    };
    VolumeSpec {
        project,
        description: String::new(),
        pool,
        host,
        size_mib: file.disk_bytes.div_ceil(1 << 20),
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
        (file, spec.size_mib, spec.project.clone(), spec.host.clone())
    };
    identity(existing) == identity(wanted)
}

fn taken(disk: &PlannedDisk, existing: &Volume) -> Failure {
    let (name, pool) = (&disk.volume, &existing.spec.pool);
    let message = format!(
        "pool {pool} has a volume called {name} with other data; delete it, or give the VM another --name"
    );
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
