//! The workflow that makes a volume of an RBD image which Dunlin has not made. The volume is created like one that waits for an upload.
//!
//! Ceph cannot rename an image into another namespace. So the volume is a clone, and the image stays as it is.

use dunlin_model::ceph::ForeignImage;
use dunlin_model::project::default_project;
use dunlin_model::vm::DiskFormat;
use dunlin_model::volume::{VolumeSpec, VolumeUpload};
use dunlin_model::workflow::VolumeAdoption;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Metadata, Name, Object, VolumeId};
use dunlin_state::State;
use uuid::Uuid;

use super::steps::{Rehearsal, Steps, Stop, new_object};
use super::volume::{made_by, source_of, until_filled};
use crate::calls::names::find;
use crate::calls::volume_content::{copy, host_with};
use crate::calls::writes::Ask;
use crate::mint;

/// The name of the pool, and the image that a request means. Refuses one that is a disk already.
fn image_of(state: &State, pool: &str, new: &VolumeAdoption) -> Result<(Name, ForeignImage), Fault> {
    let found = find(state, Kind::Pool, pool)?;
    let ceph = if let Object::Pool(pool) = &**found { pool.spec.ceph.as_ref() } else { None };
    let not_ceph = || Fault::new(ErrorCode::Unsupported, format!("pool {} is not in Ceph", found.name()));
    let image = ceph.ok_or_else(not_ceph)?.foreign_image(&new.rbd_image)?;
    let mut pools = state.pools().filter_map(|pool| Some((&pool.metadata.name, pool.spec.ceph.as_ref()?)));
    if let Some((owner, _)) = pools.find(|(_, ceph)| ceph.has_namespace(&image.pool, &image.namespace)) {
        let allowed = "an image in another namespace; see also `dunlin pool recover`";
        return Err(Invalid::new("rbd_image", format!("belongs to pool {owner}"), allowed).into());
    }
    Ok((found.name().clone(), image))
}

pub(in crate::calls) fn creation(pool: Name, new: &VolumeAdoption, size_mib: u64, source: String) -> Ask {
    let format = DiskFormat::Raw;
    let spec = VolumeSpec {
        project: new.project.clone().unwrap_or_else(default_project),
        description: String::new(),
        pool,
        host: None,
        size_mib,
        format,
        image: None,
        lun: None,
        upload: Some(VolumeUpload { sha256: String::new(), size_bytes: 1, format, source }),
        linked: false,
        sector_bytes: None,
        shareable: false,
    };
    let metadata = Metadata::new(new.name.clone(), VolumeId(Uuid::nil()), Labels::new());
    Ask::Create(Object::Volume(new_object(metadata, spec)))
}

pub(super) async fn rehearse(
    rehearsal: &Rehearsal<'_>,
    pool: &str,
    new: &VolumeAdoption,
) -> Result<(), Fault> {
    let (pool, _) = image_of(&rehearsal.node.replica.read(), pool, new)?;
    // The size is not known yet.
    rehearsal.write(creation(pool, new, 1, String::new())).await.map(drop)
}

pub(super) async fn run(steps: &Steps, new: &VolumeAdoption) -> Result<(), Stop> {
    let (node, task) = (&steps.node, &steps.task);
    let own = || made_by(&node.replica.read(), task).cloned();
    if own().is_some_and(|volume| !volume.status.uploading) {
        return Ok(());
    }
    let (pool, image) = image_of(&node.replica.read(), &task.spec.uid.to_string(), new)?;
    let host = host_with(&node.replica.read(), &pool, 0)?;
    if own().is_none() {
        let bytes = node.sessions.agent(&host)?.check_foreign_image(&host.1, &pool, &image).await?;
        let creation = creation(pool, new, bytes.div_ceil(1 << 20), source_of(task).unwrap_or_default());
        steps.write(&steps.caller, mint::secret(), creation).await?;
    }
    let gone = || Fault::new(ErrorCode::NotFound, format!("volume {} was deleted", new.name));
    until_filled(steps, copy::adopt(node, &host, &image, &own().ok_or_else(gone)?).await?).await
}
