//! Tells the leader whether this host has a file, where a path leads, how much space a disk takes, and which files are in the directory of a pool.

use std::sync::Arc;

use dunlin_model::pool_files::PoolFilesRequest;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::{read, v1};
use dunlin_storage::durable;
use dunlin_storage::pools::loose_files;
use dunlin_storage::pools::paths::Follower;
use tokio::sync::{Semaphore, mpsc};

use crate::host::Host;

/// Disks that are measured at a time. Anybody who sees a VM can ask, and in block storage each takes programs.
const MEASUREMENTS_MAX: usize = 16;

static MEASUREMENTS: Semaphore = Semaphore::const_new(MEASUREMENTS_MAX);

/// Responds beside the session, because the file may be on a share that does not answer.
pub(super) fn measure(
    host: &Arc<Host>,
    v1::MeasureFile { id, path }: v1::MeasureFile,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let outgoing = outgoing.downgrade();
    host.spawn(async move {
        let found = durable::in_time(move || std::fs::metadata(path)).await;
        let size_bytes = found.ok().filter(std::fs::Metadata::is_file).map(|file| file.len());
        if let Some(outgoing) = outgoing.upgrade() {
            let message = Some(Up::FileMeasured(v1::FileMeasured { id, size_bytes }));
            // Without a response the file counts as missing.
            let _ = outgoing.send(v1::FromAgent { message }).await;
        }
    });
}

pub(super) fn follow_paths(
    host: &Arc<Host>,
    v1::FollowPaths { id, paths }: v1::FollowPaths,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let follow_all = move || {
        let follower = Follower::new()?;
        let follow = |path: String| {
            let targets =
                follower.targets(path.as_ref())?.iter().map(|one| one.display().to_string()).collect();
            Some(v1::FollowedPath { path, targets })
        };
        Ok(paths.into_iter().filter_map(follow).collect())
    };
    let outgoing = outgoing.downgrade();
    host.spawn(async move {
        let followed = durable::in_time(follow_all).await;
        let (paths, error) =
            followed.map_or_else(|e| (Vec::new(), e.to_string()), |all| (all, String::new()));
        if let Some(outgoing) = outgoing.upgrade() {
            let message = Some(Up::PathsFollowed(v1::PathsFollowed { id, paths, error }));
            // The leader notices the end of the session.
            let _ = outgoing.send(v1::FromAgent { message }).await;
        }
    });
}

pub(super) fn measure_disk(
    host: &Arc<Host>,
    v1::MeasureDisk { id, disk }: v1::MeasureDisk,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let (own, outgoing) = (Arc::clone(host), outgoing.downgrade());
    host.spawn(async move {
        let measured = async {
            let _permit = MEASUREMENTS
                .try_acquire()
                .map_err(|_| "its host is busy measuring other disks".to_owned())?;
            let disk = read(disk, "disk").map_err(|e| e.to_string())?;
            own.volumes.space(&own.pools, &disk).await.map_err(|e| e.to_string())
        };
        let (space, error) =
            measured.await.map_or_else(|error| (None, error), |space| (Some(space.into()), String::new()));
        if let Some(outgoing) = outgoing.upgrade() {
            let message = Some(Up::DiskMeasured(v1::DiskMeasured { id, space, error }));
            // The leader notices the end of the session.
            let _ = outgoing.send(v1::FromAgent { message }).await;
        }
    });
}

pub(super) fn list_pool(
    host: &Arc<Host>,
    v1::ListPool { id, request, used_paths }: v1::ListPool,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let (own, outgoing) = (Arc::clone(host), outgoing.downgrade());
    host.spawn(async move {
        let listed = async {
            let PoolFilesRequest { pool, delete } =
                PoolFilesRequest::try_from(request.unwrap_or_default()).map_err(|e| e.to_string())?;
            let directory = own.pools.marked_directory(&pool)?;
            let data_dir = own.config.data_dir.clone();
            durable::in_time(move || {
                if let Some(name) = delete {
                    loose_files::delete(&directory, &name, &data_dir, &used_paths)?;
                }
                loose_files::list(&directory)
            })
            .await
            .map_err(|e| e.to_string())
        };
        let (response, error) =
            listed.await.map_or_else(|error| (None, error), |files| (Some(files.into()), String::new()));
        if let Some(outgoing) = outgoing.upgrade() {
            let message = Some(Up::PoolListed(v1::PoolListed { id, response, error }));
            // The leader notices the end of the session.
            let _ = outgoing.send(v1::FromAgent { message }).await;
        }
    });
}
