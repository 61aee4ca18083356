//! Images whose data are in a storage pool. Such an image is created only after a host has seen its data there, and uploaded data are sent
//! to that host.

use std::sync::Arc;

use dunlin_model::image::ImageSpec;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::rights::Verb;
use dunlin_model::{Fault, HostId, Invalid, Kind, Level, Name, hex};
use dunlin_pki::Sha256;
use dunlin_state::State;
use dunlin_state::rights::Scope;
use futures_util::{StreamExt as _, stream};

use super::blobs::SILENCE_MAX;
use super::node::Node;
use super::upload_quota::Allowance;
use super::volume_content::host_with;
use super::{access, image_data};
use crate::blob::Upload;
use crate::caller::Caller;
use crate::hosts::{UploadData, UploadPart, UploadParts, UploadState};
use crate::{fault, mint};

/// Refuses an image whose data are not in the storage pool that it names. Returns the size of the disk in it, bytes.
pub(super) async fn ensure_kept(node: &Node, spec: &ImageSpec, name: &Name) -> Result<u64, Fault> {
    spec.validate()?;
    let host = {
        let view = node.replica.read();
        match spec.host().and_then(|host| view.host(host)) {
            Some(host) => (host.metadata.uid, host.metadata.name.to_string()),
            None => host_of(&view, name)?,
        }
    };
    node.sessions.agent(&host)?.check_image(&host.1, spec).await
}

/// Passes the data of an image on to a host that has its storage pool. Without data, the host says how much it already has.
pub(super) async fn upload(
    node: &Arc<Node>,
    caller: &Caller,
    (image, offset): (&ImageSpec, u64),
    data: UploadData,
) -> Result<UploadParts, Fault> {
    let unhashed = image.sha256.is_empty();
    // Each caller has uploads of its own, so that nobody gets the hash of data that somebody else has sent.
    let upload_name =
        || mint::sha256_hex(&format!("{} {} {}", caller.key_owner(), image.size_bytes, image.source));
    let image =
        &ImageSpec { sha256: if unhashed { upload_name() } else { image.sha256.clone() }, ..image.clone() };
    let (host, allowance, may_use) = {
        let view = node.replica.read();
        if unhashed {
            dunlin_state::reaches(&view, Level::RESUMABLE_UPLOADS).map_err(fault::rejected)?;
        }
        let home = access::grants(node, caller, &view)?.home(Kind::Image).cloned();
        let right = (Verb::Create, Kind::Image, Scope::of(image.project.as_ref().or(home.as_ref())));
        let grants = access::authorise(node, caller, &view, right, "")?;
        image.validate_file()?;
        let missing = || Invalid::new("spec.pool", "is missing", "the storage pool for the image");
        let host = host_of(&view, image.pool.as_ref().ok_or_else(missing)?)?;
        (
            host,
            Allowance::of(&view, &grants),
            unhashed || image_data::may_use(node, caller, &view, &grants, &image.sha256),
        )
    };
    let agent = node.sessions.agent(&host)?;
    let (upload, size_bytes) = (Upload::InPool(image.sha256.clone()), image.size_bytes);
    allowance.admit(node, &upload, size_bytes)?;
    let stored = match may_use {
        true => None,
        false => {
            finished(agent.upload_image(&host.1, image, false, 0, Box::pin(stream::empty())).await?).await?
        }
    };
    let parts: UploadParts = match stored {
        Some(stored) => Box::pin(stream::once(verify(image.clone(), offset, data, stored))),
        None => agent.upload_image(&host.1, image, unhashed, offset, data).await?,
    };
    let (node, caller, sha256) = (Arc::clone(node), caller.clone(), image.sha256.clone());
    Ok(Box::pin(parts.inspect(move |part| {
        if let Ok(UploadPart::State(UploadState { done: true, sha256: found, .. })) = part {
            let sha256 = if unhashed { found } else { &sha256 };
            node.receipts.note(&caller, sha256);
            allowance.finish(&node, &upload, &Upload::InPool(sha256.clone()), size_bytes);
        }
    })))
}

/// The host's last message about an upload, if its pool has the whole image.
pub(super) async fn finished(mut parts: UploadParts) -> Result<Option<UploadState>, Fault> {
    while let Some(part) = parts.next().await.transpose()? {
        if let UploadPart::State(state @ UploadState { done: true, .. }) = part {
            return Ok(Some(state));
        }
    }
    Ok(None)
}

/// Takes an upload of data that the pool already has for somebody else. They are only hashed, which proves that the caller has them too.
/// Such an upload cannot be continued: it begins again.
async fn verify(
    image: ImageSpec,
    offset: u64,
    mut data: UploadData,
    stored: UploadState,
) -> Result<UploadPart, Fault> {
    let (mut hash, mut size_bytes) = (Sha256::default(), 0);
    while offset == 0 && size_bytes < image.size_bytes {
        let Ok(Some(chunk)) = tokio::time::timeout(SILENCE_MAX, data.next()).await else { break };
        let chunk = chunk?;
        hash.update(&chunk);
        size_bytes += chunk.len() as u64;
    }
    if size_bytes < image.size_bytes {
        return Ok(UploadPart::State(UploadState::default()));
    }
    if hex::encode(&hash.finalize()) != image.sha256 {
        return Err(Invalid::new(
            "spec.sha256",
            "is not the hash of the uploaded file",
            "the hash of the file",
        )
        .into());
    }
    Ok(UploadPart::State(stored))
}

/// The host that is asked for the images in a pool, with its name. It is always the same one if possible, because that one sees at once
/// what it has written itself.
pub(super) fn host_of(state: &State, pool: &Name) -> Result<(HostId, String), Fault> {
    let found = state.find::<Pool>(pool).map_err(fault::rejected)?;
    found.spec.refuse_without(PoolVerb::LinkedDisks, "spec.pool", pool)?;
    host_with(state, pool, 0)
}
