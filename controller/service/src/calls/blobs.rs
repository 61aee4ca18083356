//! The data of images: uploads and downloads, and copies between controllers until a majority has them.
//!
//! ```text
//!  upload -> here -> create an image on the leader: asks all -> pulls -> pushes until a majority has it -> commit
//!                                                   the others pull what a committed image names, in the background
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::cluster::Controller;
use dunlin_model::image::{HEADER_BYTES, ImageSpec, disk_bytes_of};
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name};
use dunlin_state::rights::Scope;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _};
use tokio::io::AsyncReadExt as _;

use super::call::Call;
use super::node::Node;
use super::upload_quota::{self, Allowance};
use super::{access, image_data};
use crate::blob::{Blob, BlobError, Digest, Part, Upload};
use crate::{fault, mint};

/// Bytes of one chunk: large enough to spare calls, small enough not to hold other streams up.
const CHUNK_BYTES: usize = 256 << 10;
/// An upload that has sent nothing for so long is given up, and its half-written blob removed.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a controller looks for blobs it lacks.
const PULL_EVERY: Duration = Duration::from_secs(5);
/// How long a blob is kept that no image names: time to upload a large one and to create its image, and to create the image again after a
/// mistaken deletion.
const UNNAMED_GRACE: Duration = Duration::from_secs(3600);

/// The same while the disk is nearly full: time to create the image after the upload.
const UNNAMED_GRACE_SHORT: Duration = Duration::from_secs(60);

/// An upload that nobody has continued for so long is deleted: as for volumes, the next day is enough.
const PART_IDLE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How far an upload is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// So many bytes have arrived. The next part begins there.
    Part(u64),
    Whole(Blob),
}

/// Receives bytes, and stores them under their hash. With `part` they are a part of an upload that can be continued at this controller.
pub async fn upload(
    node: &Node,
    call: &Call,
    part: Option<&Part>,
    chunks: impl Stream<Item = Result<Vec<u8>, Fault>>,
) -> Result<Received, Fault> {
    let allowance = {
        let (view, right) = (node.replica.read(), (Verb::Create, Kind::Image, Scope::Anywhere));
        Allowance::of(&view, &access::authorise(node, &call.caller, &view, right, "")?)
    };
    let upload = match part {
        Some(part) => Upload::Part(call.caller.key_owner(), Part { offset: 0, ..part.clone() }),
        None => Upload::Stream(mint::suffix()),
    };
    let admit =
        |received_bytes| allowance.admit(node, &upload, part.map_or(received_bytes, |part| part.size_bytes));
    let received = receive(node, call, part, chunks, admit).await;
    match &received {
        Ok(Received::Whole(blob)) => {
            tracing::info!(sha256 = %blob.digest, size_bytes = blob.size_bytes, "stored a blob");
            node.receipts.note(&call.caller, blob.digest.as_str());
            allowance.finish(node, &upload, &Upload::Blob(blob.digest.clone()), blob.size_bytes);
        }
        _ if node.blobs.has(&upload) => {}
        _ => node.uploads.forget(|other, _| *other == upload),
    }
    received
}

/// Writes the bytes for as long as `admit` accepts their number.
async fn receive(
    node: &Node,
    call: &Call,
    part: Option<&Part>,
    chunks: impl Stream<Item = Result<Vec<u8>, Fault>>,
    admit: impl Fn(u64) -> Result<(), Fault>,
) -> Result<Received, Fault> {
    let (mut chunks, mut size_bytes) = (std::pin::pin!(chunks), 0);
    admit(0)?;
    let (mut writing, stalled) = match part {
        Some(part) => {
            let writing = node.blobs.resume(&call.caller.key_owner(), part).await;
            (writing.map_err(|e| fault::blob(&e))?, "the upload stalled; it can be resumed")
        }
        None => (node.blobs.write().await, "the upload stalled; nothing was stored"),
    };
    loop {
        let next = tokio::time::timeout(SILENCE_MAX, chunks.next()).await;
        let Some(chunk) = next.map_err(|_| Fault::new(ErrorCode::Deadline, stalled))?.transpose()? else {
            break;
        };
        size_bytes += chunk.len() as u64;
        admit(size_bytes)?;
        if !writing.push(chunk).await {
            break;
        }
    }
    match writing.finish(None).await {
        Err(BlobError::Incomplete(bytes)) => Ok(Received::Part(bytes)),
        stored => stored.map(Received::Whole).map_err(|e| fault::blob(&e)),
    }
}

/// Looks for a blob on this controller. Returns its hash, and the blob if it is here and the caller may use it.
pub fn stat(node: &Node, call: &Call, sha256: &str) -> Result<(Digest, Option<Blob>), Fault> {
    let view = node.replica.read();
    let grants =
        access::authorise(node, &call.caller, &view, (Verb::Read, Kind::Image, Scope::Anywhere), sha256)?;
    let digest: Digest = sha256.parse()?;
    if !image_data::may_use(node, &call.caller, &view, &grants, sha256) {
        return Ok((digest, None));
    }
    let found = node.blobs.stat(&digest).map_err(|e| fault::blob(&e))?;
    Ok((digest, found))
}

/// Sends a blob, from an offset on.
pub async fn download(
    node: &Node,
    call: &Call,
    sha256: &str,
    offset: u64,
) -> Result<impl Stream<Item = Result<Vec<u8>, Fault>> + Send + use<>, Fault> {
    let (digest, found) = stat(node, call, sha256)?;
    let Some(Blob { size_bytes, .. }) = found else { return Err(fault::blob(&BlobError::Absent(digest))) };
    if offset > size_bytes {
        let problem = format!("{offset} is beyond the end");
        return Err(Invalid::new("offset", problem, format!("0 to {size_bytes}")).into());
    }
    let file = node.blobs.read(&digest, offset).await.map_err(|e| fault::blob(&e))?;
    Ok(chunks(file))
}

/// A stored file, in chunks.
pub fn chunks(file: tokio::fs::File) -> impl Stream<Item = Result<Vec<u8>, Fault>> + Send + 'static {
    futures_util::stream::try_unfold(file, |mut file| async move {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut data).await;
        match read {
            Ok(0) => Ok(None),
            Ok(_) => Ok(Some((data, file))),
            Err(error) => Err(Fault::new(ErrorCode::Internal, format!("cannot read a stored blob: {error}"))),
        }
    })
}

/// Makes sure that a majority of the controllers, this one among them, has the data of an image.
pub(super) async fn ensure_stored(node: &Node, spec: &ImageSpec) -> Result<(), Fault> {
    let digest: Digest = spec.sha256.parse()?;
    let controllers = node.controllers();
    let asked = join_all(controllers.iter().map(|controller| size_at(node, controller, &digest))).await;
    let (mut have, lack): (Vec<_>, Vec<_>) =
        controllers.iter().zip(asked).partition(|(_, size)| size.is_some());
    let Some(size_bytes) = have.iter().find_map(|(_, size)| *size) else {
        let problem = format!("no reachable controller has the data for {digest}");
        return Err(Invalid::new("spec.sha256", problem, "the hash of previously uploaded data").into());
    };
    if size_bytes != spec.size_bytes {
        let problem = format!("{} does not match the size of the data", spec.size_bytes);
        return Err(Invalid::new("spec.size_bytes", problem, size_bytes.to_string()).into());
    }
    let mut lack: Vec<&Controller> = lack.into_iter().map(|(controller, _)| controller).collect();
    if let Some(here) = lack.iter().position(|controller| controller.id == node.config.id) {
        node.others.pull_blob(&have[0].0.endpoint, &digest, &node.blobs).await?;
        have.push((lack.remove(here), Some(size_bytes)));
    }
    let (mut count, needed) = (have.len(), controllers.len() / 2 + 1);
    let mut why = None;
    for controller in lack {
        if count >= needed {
            break;
        }
        match node.others.push_blob(&controller.endpoint, &digest, &node.blobs).await {
            Ok(()) => count += 1,
            Err(fault) => {
                tracing::warn!(controller = %controller.id, fault = fault.message, "could not push a blob");
                why = Some((fault.code, format!("; controller {}: {}", controller.id, fault.message)));
            }
        }
    }
    if count < needed {
        let (code, why) = why.unwrap_or((ErrorCode::Unavailable, String::new()));
        let message = format!("only {count} of {} controllers hold the image data", controllers.len());
        return Err(Fault::new(code, format!("{message}; {needed} are needed{why}")));
    }
    Ok(())
}

/// Size of the disk in an image, bytes, as the header of its data on this controller says. None: the header does not say it.
pub(super) async fn disk_bytes(node: &Node, spec: &ImageSpec) -> Result<Option<u64>, Fault> {
    let digest: Digest = spec.sha256.parse()?;
    let file = node.blobs.read(&digest, 0).await.map_err(|e| fault::blob(&e))?;
    let mut head = Vec::new();
    let read = file.take(HEADER_BYTES as u64).read_to_end(&mut head).await;
    read.map_err(|e| Fault::new(ErrorCode::Internal, format!("cannot read a stored blob: {e}")))?;
    Ok(disk_bytes_of(&head, spec.format))
}

/// The size of a blob on a controller, bytes; none if it is not there, or the controller does not answer.
async fn size_at(node: &Node, controller: &Controller, digest: &Digest) -> Option<u64> {
    if controller.id == node.config.id {
        return node.blobs.stat(digest).ok()?.map(|blob| blob.size_bytes);
    }
    node.others.blob_size(&controller.endpoint, digest).await
}

/// Until the controller stops: fetches data that images need and this controller lacks, and deletes data that none needs.
pub async fn keep_blobs(node: Arc<Node>) {
    let mut rounds = tokio::time::interval(PULL_EVERY);
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = rounds.tick() => keep_once(&node).await,
            () = node.closing.cancelled() => return,
        }
    }
}

/// Up to `most` images whose data no controller has that responds, as after a restore.
pub(super) async fn lost_images(node: &Node, most: usize) -> Vec<Name> {
    let view = node.replica.read();
    let own = view.images().filter(|image| image.spec.pool.is_none());
    let digests =
        own.filter_map(|image| Some((&image.metadata.name, image.spec.sha256.parse::<Digest>().ok()?)));
    let absent: Vec<_> =
        digests.filter(|(_, digest)| matches!(node.blobs.stat(digest), Ok(None))).take(most).collect();
    let (controllers, mut lost) = (node.controllers(), Vec::new());
    let mut sizes = Vec::new();
    for (_, digest) in &absent {
        sizes.push(join_all(
            controllers.iter().map(|controller| size_at(node, controller, digest)).collect::<Vec<_>>(),
        ));
    }
    for ((name, _), sizes) in absent.iter().zip(join_all(sizes).await) {
        lost.extend(sizes.iter().all(Option::is_none).then(|| (*name).clone()));
    }
    lost
}

async fn keep_once(node: &Node) {
    upload_quota::forget_ended(node);
    let view = node.replica.read();
    let images = view.images().map(|image| &image.spec);
    // VMs whose disks are yet to be made from copies need the data of those, although no image names them.
    let all = images.chain(view.vms().flat_map(|vm| vm.status.disk_copies.values()));
    let here = all.filter(|spec| spec.pool.is_none());
    let named: BTreeSet<Digest> = here.filter_map(|spec| spec.sha256.parse().ok()).collect();
    drop(view);
    for digest in &named {
        if !matches!(node.blobs.stat(digest), Ok(None)) {
            continue;
        }
        for controller in node.controllers() {
            if controller.id == node.config.id || size_at(node, &controller, digest).await.is_none() {
                continue;
            }
            match node.others.pull_blob(&controller.endpoint, digest, &node.blobs).await {
                Ok(()) => break,
                Err(fault) => {
                    tracing::warn!(sha256 = %digest, controller = %controller.id, fault = fault.message, "could not pull a blob");
                }
            }
        }
    }
    let (grace, idle_max) = match node.disk_reserve.is_short() {
        true => (UNNAMED_GRACE_SHORT, UNNAMED_GRACE_SHORT),
        false => (UNNAMED_GRACE, PART_IDLE_MAX),
    };
    match node.blobs.expire_parts(idle_max).and_then(|()| node.blobs.collect(&named, grace)) {
        Ok(gone) => {
            for digest in gone {
                tracing::info!(sha256 = %digest, "deleted a blob that no image uses");
            }
        }
        Err(error) => tracing::warn!(%error, "could not delete unused blobs"),
    }
}
