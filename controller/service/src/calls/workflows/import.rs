//! The workflow that imports an image from a URL. A host fetches the file, and its storage pool or the controllers keep the image.

use std::sync::Arc;

use dunlin_model::host::HostPhase;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::rights::Verb;
use dunlin_model::workflow::ImageImport;
use dunlin_model::{ErrorCode, Fault, HostId, ImageId, Kind, Metadata, Name, Object};
use dunlin_state::State;
use dunlin_state::rights::Scope;
use uuid::Uuid;

use super::steps::{Rehearsal, Steps, Stop, new_object};
use crate::calls::names::find;
use crate::calls::upload_quota::Allowance;
use crate::calls::writes::Ask;
use crate::calls::{access, pool_images, snapshot_disks};

fn creation(
    import: &ImageImport,
    project: Option<Name>,
    (format, sha256, size_bytes): (ImageFormat, String, u64),
) -> Ask {
    let ImageImport { name, url: source, pool, labels, .. } = import.clone();
    let spec =
        ImageSpec { format, sha256, size_bytes, source, pool, cloned_from: None, project, arch: import.arch };
    Ask::Create(Object::Image(new_object(Metadata::new(name, ImageId(Uuid::nil()), labels), spec)))
}

/// The host that fetches the file. `seed` spreads imports over the hosts.
fn host_for(state: &State, import: &ImageImport, seed: Uuid) -> Result<(HostId, String), Fault> {
    if let Some(pool) = &import.pool {
        return pool_images::host_of(state, pool);
    }
    let up = state.hosts().filter(|host| host.status.phase == HostPhase::Up);
    let host = up.min_by_key(|host| host.metadata.uid.0.as_u128() ^ seed.as_u128());
    let host = host
        .ok_or_else(|| Fault::new(ErrorCode::Unavailable, "no online host is available to fetch the URL"))?;
    Ok((host.metadata.uid, host.metadata.name.to_string()))
}

pub(super) async fn rehearse(
    rehearsal: &Rehearsal<'_>,
    (kind, owner): (Kind, &str),
    import: &ImageImport,
) -> Result<(), Fault> {
    import.validate()?;
    let project = find(&rehearsal.node.replica.read(), kind, owner)?.name().clone();
    // Format, hash and size are placeholders, because there are no data yet.
    let placeholder = (ImageFormat::Raw, "0".repeat(64), 1);
    rehearsal.write(creation(import, (kind == Kind::Project).then_some(project), placeholder)).await.map(drop)
}

pub(super) async fn run(steps: &Steps, import: &ImageImport) -> Result<(), Stop> {
    let (node, task) = (&steps.node, &steps.task);
    let (host, size_bytes_max) = {
        let view = node.replica.read();
        let grants =
            access::authorise(node, &steps.caller, &view, (Verb::Fetch, Kind::Host, Scope::Fleet), "")?;
        (host_for(&view, import, task.metadata.uid.0)?, Allowance::of(&view, &grants).room_bytes)
    };
    let parts = node.sessions.agent(&host)?.fetch_image(&host.1, import, size_bytes_max).await?;
    let parts = if import.pool.is_none() { snapshot_disks::keep(Arc::clone(node), parts) } else { parts };
    let file = steps.receive(parts, "", (0, 1)).await?;
    node.receipts.note(&steps.caller, &file.sha256);
    let project = (task.spec.kind == Kind::Project).then(|| task.spec.name.clone());
    steps.commit_result(creation(import, project, (file.format, file.sha256, file.size_bytes))).await
}
