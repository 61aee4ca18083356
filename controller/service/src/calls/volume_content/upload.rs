//! Uploads of files, from which hosts make volumes, or images that storage pools keep.
//!
//! A client may break off and continue later, at any controller: the host says how much it has. The leader looks after volumes whose upload
//! nobody continues: it has the volume made if the file is complete, and otherwise deletes the volume after a day.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::image::ImageSpec;
use dunlin_model::rights::Verb;
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault, HostId, Kind, VolumeId};
use dunlin_state::Command;
use futures_util::{StreamExt as _, stream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{find, host_of};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::calls::call::Call;
use crate::calls::node::Node;
use crate::calls::pool_images;
use crate::fault;
use crate::hosts::{UploadData, UploadPart, UploadParts, UploadState};

/// How often the leader looks after uploads. Nobody waits for those that it has to finish.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a host failed to make a volume from a complete file. Each try reads the whole file again, and the cause, such as a full
/// pool, rarely goes away by itself.
const FAILED_PAUSE: Duration = Duration::from_secs(3600);
/// An upload that nobody has continued for so long is given up, s: whoever closes his computer in the evening has all of the next day.
const IDLE_MAX_S: u64 = 24 * 3600;

/// What the uploaded data are for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadQuery {
    pub becomes: Becomes,
    /// Where in the file the data begin.
    pub offset: u64,
}

/// What is made from an uploaded file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Becomes {
    /// The volume with this name or uid.
    Volume(String),
    /// An image in the storage pool that this spec names.
    Image(Box<ImageSpec>),
}

/// Passes uploaded data on to a host that has the storage pool. Any controller can be called. Without data, the host says how much it has.
pub async fn upload(
    node: &Arc<Node>,
    call: &Call,
    asked: &UploadQuery,
    data: UploadData,
) -> Result<UploadParts, Fault> {
    node.wait_for_leader().await;
    let parts = if node.leading().is_some() {
        upload_here(node, &call.caller, asked, data).await?
    } else {
        let endpoint = node.leader_for(call)?;
        call.within(node.others.upload_volume(&endpoint, call, asked, data)).await?
    };
    // As with downloads, the client continues at another controller.
    Ok(Box::pin(parts.take_until(node.closing.clone().cancelled_owned())))
}

async fn upload_here(
    node: &Arc<Node>,
    caller: &Caller,
    asked: &UploadQuery,
    data: UploadData,
) -> Result<UploadParts, Fault> {
    let name = match &asked.becomes {
        Becomes::Volume(name) => name,
        Becomes::Image(image) => {
            return pool_images::upload(node, caller, (image.as_ref(), asked.offset), data).await;
        }
    };
    let view = node.replica.read();
    let right = (Verb::Create, Kind::Volume);
    let volume = find(node, caller, &view, (name, "upload"), right)?;
    let name = &volume.metadata.name;
    if !volume.status.uploading {
        let Some(upload) = &volume.spec.upload else {
            let message =
                format!("volume {name} was not created for an upload; `dunlin volume upload` creates one");
            return Err(Fault::new(ErrorCode::WrongState, message));
        };
        // The upload is complete, but the client may not have heard of it.
        let state = UploadState { received_bytes: upload.size_bytes, done: true, ..UploadState::default() };
        return Ok(Box::pin(stream::iter([Ok::<_, Fault>(UploadPart::State(state))])));
    }
    let host = host_of(&view, volume)?;
    let parts = begin(node, volume, host, asked.offset, data).await;
    let (kind, project) = (Kind::Volume.to_string(), Some(volume.spec.project.to_string()));
    let entry = Entry::of(caller, "upload").about(&kind, name.as_str(), project);
    let outcome = parts.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok");
    node.audit.note(entry.with_outcome(outcome)).await;
    parts
}

/// Has a host receive the data. That the upload has ended is committed before the client hears of it.
async fn begin(
    node: &Arc<Node>,
    volume: &Volume,
    host: (HostId, String),
    offset: u64,
    data: UploadData,
) -> Result<UploadParts, Fault> {
    let (uid, over) = (volume.metadata.uid, CancellationToken::new());
    let agent = node.sessions.agent(&host)?;
    let parts = agent.upload_volume(&host.1, volume, offset, data, &over).await?;
    Ok(settled(node, uid, parts, over))
}

/// Passes the messages of a host on, and commits the end that they report. `over` is cancelled if the volume is deleted meanwhile.
pub(super) fn settled(
    node: &Arc<Node>,
    uid: VolumeId,
    parts: UploadParts,
    over: CancellationToken,
) -> UploadParts {
    tokio::spawn(until_gone(Arc::clone(node), uid, over));
    let own = Arc::clone(node);
    Box::pin(parts.then(move |part| {
        let node = Arc::clone(&own);
        async move { settle(&node, uid, part).await }
    }))
}

/// Ends an upload when its volume is deleted.
async fn until_gone(node: Arc<Node>, volume: VolumeId, over: CancellationToken) {
    let mut views = node.replica.watch();
    let gone = async {
        loop {
            let is_there = views.borrow_and_update().volume(volume).is_some();
            if !is_there || views.changed().await.is_err() {
                return;
            }
        }
    };
    if over.run_until_cancelled(gone).await.is_some() {
        over.cancel();
    }
}

/// Commits that an upload has ended: the volume is made, or the file cannot be its disk.
async fn settle(node: &Node, volume: VolumeId, part: Result<UploadPart, Fault>) -> Result<UploadPart, Fault> {
    match &part {
        Ok(UploadPart::State(UploadState { done: true, .. })) => end(node, volume, "").await?,
        Err(fault) if fault.code == ErrorCode::InvalidArgument => end(node, volume, &fault.message).await?,
        _ => {}
    }
    part
}

async fn end(node: &Node, volume: VolumeId, failure: &str) -> Result<(), Fault> {
    let command = Command::UploadEnded { volume, failure: failure.to_owned() };
    let proposed = node.replica.propose(&command).await.map_err(|e| fault::not_proposed(&e))?;
    proposed.map(drop).map_err(fault::rejected)
}

/// Until the controller stops: looks after all uploads while it leads.
pub async fn keep_uploads(node: Arc<Node>) {
    let mut rounds = tokio::time::interval(LOOK_INTERVAL);
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut looks: BTreeMap<VolumeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        tokio::select! {
            _ = rounds.tick() => {}
            () = node.closing.cancelled() => return,
        }
        looks.retain(|_, look| !look.is_finished());
        if node.leading().is_none() {
            continue;
        }
        let view = node.replica.read();
        for volume in view.volumes().filter(|volume| volume.status.uploading) {
            let look = || tokio::spawn(look_after(Arc::clone(&node), volume.clone()));
            looks.entry(volume.metadata.uid).or_insert_with(look);
        }
    }
}

async fn look_after(node: Arc<Node>, volume: Volume) {
    let looking = async {
        let Err(fault) = look(&node, &volume).await else { return };
        let (name, why) = (&volume.metadata.name, fault.message);
        if fault.code == ErrorCode::Unavailable {
            tracing::debug!(volume = %name, why, "could not look after an upload");
            return;
        }
        tracing::warn!(volume = %name, why, "could not finish an upload");
        tokio::time::sleep(FAILED_PAUSE).await;
    };
    node.closing.run_until_cancelled(looking).await;
}

/// Asks a host how much of the file it has. If it has all of it, it makes the volume now.
async fn look(node: &Arc<Node>, volume: &Volume) -> Result<(), Fault> {
    let host = host_of(&node.replica.read(), volume)?;
    let age_s = node.time.now().millis_since(volume.metadata.created) / 1_000;
    let size_bytes = volume
        .spec
        .upload
        .as_ref()
        .map_or(0, |upload| if upload.is_streamed() { u64::MAX } else { upload.size_bytes });
    let nothing = stream::empty::<Result<Vec<u8>, Fault>>();
    let mut parts = begin(node, volume, host, 0, Box::pin(nothing)).await?;
    while let Some(part) = parts.next().await.transpose()? {
        if let UploadPart::State(state) = part
            && is_given_up(&state, size_bytes, age_s)
        {
            let failure = format!("the upload has been idle for {} hours", IDLE_MAX_S / 3600);
            return end(node, volume.metadata.uid, &failure).await;
        }
    }
    Ok(())
}

/// Whether nobody has sent the rest for too long. If nothing was sent yet, the age of the volume counts.
fn is_given_up(state: &UploadState, size_bytes: u64, age_s: u64) -> bool {
    !state.done && state.received_bytes < size_bytes && state.idle_s.min(age_s) > IDLE_MAX_S
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A complete file is never given up, and neither is an upload that was begun or continued within a day.
    #[test]
    fn an_upload_is_given_up_after_a_day() {
        let check = |received_bytes, idle_s, age_s, expect| {
            let state = UploadState { received_bytes, idle_s, ..UploadState::default() };
            assert_eq!(is_given_up(&state, 10, age_s), expect, "{state:?} after {age_s} s");
        };
        let day_s = IDLE_MAX_S;
        check(5, day_s + 1, 9 * day_s, true);
        check(5, day_s, 9 * day_s, false);
        check(0, u64::MAX, day_s, false);
        check(0, u64::MAX, day_s + 1, true);
        check(10, 9 * day_s, 9 * day_s, false);
    }
}
