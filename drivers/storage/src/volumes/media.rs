//! Finds the CDs and floppy disks that a restart after a failure has to do without.

use std::time::Duration;

use dunlin_model::vm::{Boot, FileRef, VmSpec};
use futures_util::future::join_all;

use super::{Need, inserted};
use crate::environment::Environment;
use crate::images::Images;

/// How long a restart waits for a medium: enough to find a file, and a small part of the time that the forecast allows for a start.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The spec without the media that are missing or still have to be downloaded. A VM without disks needs all of its media.
pub async fn without_missing_media(need: Need<'_>, images: &Images, environment: &Environment) -> VmSpec {
    let mut spec = need.spec.clone();
    if spec.disks.is_empty() {
        return spec;
    }
    let cd_limit = (spec.boot != Boot::Cdrom).then_some(WAIT_MAX);
    let mut checks = vec![eject_if_missing(need, &mut spec.floppy, Some(WAIT_MAX), images, environment)];
    for drive in &mut spec.cdroms {
        checks.push(eject_if_missing(need, &mut drive.medium, cd_limit, images, environment));
    }
    join_all(checks).await;
    spec
}

/// Without a `limit` a download is waited for.
async fn eject_if_missing(
    need: Need<'_>,
    medium: &mut Option<FileRef>,
    limit: Option<Duration>,
    images: &Images,
    environment: &Environment,
) {
    let Some(file) = medium.as_ref() else { return };
    let found = Box::pin(inserted(need, "a medium", file, images, &|_| {}));
    let found = match limit {
        Some(limit) => environment.within(limit, found).await,
        None => Some(found.await),
    };
    if !matches!(found, Some(Ok(_))) {
        tracing::warn!(vm = %need.vm, ?file, "a medium is not at hand, so the VM restarts without it");
        *medium = None;
    }
}
