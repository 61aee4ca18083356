//! Keeps the data that a project uploads for images within its quota, from their first byte until an image has them or they are deleted.

use std::time::Duration;

use dunlin_model::image::IMAGE_BYTES_MAX;
use dunlin_model::project::Project;
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Kind, ProjectId};
use dunlin_state::State;
use dunlin_state::rights::{Grants, Scope};

use super::node::Node;
use crate::blob::Upload;
use crate::fault;

/// An upload that nobody has used for so long gives way to a new one: time to create its image, or to continue it.
const IDLE_MIN: Duration = Duration::from_secs(60);
/// How long hosts keep data in a storage pool that no image names.
const IN_POOL_MAX: Duration = Duration::from_secs(90 * 60);

/// What a caller may upload: as much as the quota has left in a project where it may create an image.
#[derive(Clone, Copy)]
pub(super) struct Allowance {
    /// None: the uploads are not counted, so each has the whole room.
    project: Option<ProjectId>,
    pub(super) room_bytes: u64,
}

impl Allowance {
    pub(super) fn of(state: &State, grants: &Grants) -> Self {
        let unlimited = Self { project: None, room_bytes: IMAGE_BYTES_MAX };
        if grants.may(Verb::Create, Kind::Image, Scope::Fleet) {
            return unlimited;
        }
        let of = |Project { metadata, spec, .. }: &Project| {
            let Some(most_mib) = spec.quota.storage_mib else { return unlimited };
            let room_mib = most_mib.saturating_sub(state.used(&metadata.name).storage_mib);
            let project = state.isolation(|on| on.full_quotas).then_some(metadata.uid);
            Self { project, room_bytes: room_mib.saturating_mul(1 << 20) }
        };
        let may_create = |project: &&Project| {
            grants.may(Verb::Create, Kind::Image, Scope::Project(&project.metadata.name))
        };
        let largest = state.projects().filter(may_create).map(of).max_by_key(|one| one.room_bytes);
        largest.unwrap_or(Self { project: None, room_bytes: 0 })
    }

    /// Counts an upload at this size, or refuses it.
    pub(super) fn admit(self, node: &Node, upload: &Upload, size_bytes: u64) -> Result<(), Fault> {
        let room_mib = self.room_bytes >> 20;
        // Data beyond the largest image are refused where they are stored.
        if size_bytes > self.room_bytes && self.room_bytes < IMAGE_BYTES_MAX {
            let message = format!("the image is larger than the {room_mib} MiB left in the quota");
            return Err(Fault::new(ErrorCode::QuotaExceeded, message));
        }
        let Some(project) = self.project else { return Ok(()) };
        let count = || node.uploads.count(project, upload, size_bytes, self.room_bytes);
        if count().is_ok() {
            return Ok(());
        }
        forget_ended(node);
        for other in node.uploads.of(project).iter().filter(|other| *other != upload) {
            node.blobs.evict(other, IDLE_MIN).map_err(|e| fault::blob(&e))?;
        }
        forget_ended(node);
        count().map_err(|others_bytes| {
            let message = format!(
                "other uploads take {} of the {room_mib} MiB left in the quota; unused ones count for a minute, or for 90 in a storage pool",
                others_bytes.div_ceil(1 << 20)
            );
            Fault::new(ErrorCode::QuotaExceeded, message)
        })
    }

    /// Goes on counting an upload whose data are `stored` now.
    pub(super) fn finish(self, node: &Node, upload: &Upload, stored: &Upload, size_bytes: u64) {
        node.uploads.forget(|other, _| other == upload);
        if let Some(project) = self.project {
            // The data were admitted while they arrived.
            let _ = node.uploads.count(project, stored, size_bytes, u64::MAX);
        }
    }
}

/// Stops counting the uploads that have become images, or whose data are gone.
pub(super) fn forget_ended(node: &Node) {
    let view = node.replica.read();
    let is_image = |sha256: &str| view.images().any(|image| image.spec.sha256 == sha256);
    node.uploads.forget(|upload, idle| match upload {
        // A request sends more often than that, and its file is made when it is its turn.
        Upload::Stream(_) | Upload::Part(..) => idle >= IDLE_MIN && !node.blobs.has(upload),
        Upload::Blob(digest) => is_image(digest.as_str()) || !node.blobs.has(upload),
        Upload::InPool(sha256) => is_image(sha256) || idle >= IN_POOL_MAX,
    });
}
