//! Copies disks of snapshots, and volumes, to a local file, or to the controllers, where they can become images.

use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::{ErrorCode, Fault, Name};
use dunlin_proto::{OrFault as _, v1};
use tonic::Streaming;

use crate::download::Download;
use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;
use crate::verbs::{Session, unless_older};

/// Tries in a row that transfer nothing. In each a controller may fail, and the next one waits for another.
const TRIES_MAX: usize = 3;

#[derive(Debug, Args)]
pub struct DownloadArgs {
    /// Name of the snapshot, or VM/NAME if the name is ambiguous
    snapshot: String,
    /// File to write, or - for standard output; run an interrupted download again to resume it
    file: PathBuf,
    /// Name of the disk [default: the snapshot's only disk]
    #[arg(long, default_value = "", hide_default_value = true)]
    disk: String,
}

/// The request for a disk.
pub(crate) enum Ask {
    SnapshotDisk(v1::DownloadSnapshotDiskRequest),
    Volume(v1::DownloadVolumeRequest),
}

impl Ask {
    /// Continues at `offset` of the copy with this hash.
    fn go_on(&mut self, (sha256, offset): (String, u64)) {
        match self {
            Self::SnapshotDisk(request) => (request.sha256, request.offset) = (sha256, offset),
            Self::Volume(request) => (request.sha256, request.offset) = (sha256, offset),
        }
    }
}

pub(crate) async fn download(session: &Session, args: &DownloadArgs) -> Result<(), Failure> {
    let request = v1::DownloadSnapshotDiskRequest {
        snapshot: args.snapshot.clone(),
        disk: args.disk.clone(),
        ..v1::DownloadSnapshotDiskRequest::default()
    };
    let progress = Progress::new(&format!("snapshot {}", args.snapshot));
    to_file(session, Ask::SnapshotDisk(request), &args.file, progress).await
}

/// Writes a disk to a file, or to standard output.
pub(crate) async fn to_file(
    session: &Session,
    ask: Ask,
    file: &Path,
    progress: Progress,
) -> Result<(), Failure> {
    let size_mib = receive(session, ask, file, progress).await?.div_ceil(1 << 20);
    if file == Path::new("-") {
        return Ok(());
    }
    output::line(&format!("{}: {size_mib} MiB, qcow2", file.display()))
}

/// The same without a report. Returns the size of the file, bytes.
pub(crate) async fn receive(
    session: &Session,
    mut ask: Ask,
    file: &Path,
    mut progress: Progress,
) -> Result<u64, Failure> {
    let mut download = match file == Path::new("-") {
        true => Download::to_stdout(),
        false => Download::to_file(file)?,
    };
    let mut tries = Tries::default();
    let copy = loop {
        let offset = download.here().1;
        ask.go_on(download.here());
        match take(session, &ask, &mut progress, Some(&mut download)).await {
            Err(failure) if tries.go_on(&failure, download.here().1 > offset) => {}
            copied => break copied?,
        }
    };
    drop(progress);
    download.finish()?;
    Ok(copy.size_bytes)
}

/// Copies a disk to the controllers or to a storage pool, and returns that copy.
pub(crate) async fn store(
    session: &Session,
    (snapshot, disk): (&str, &str),
    pool: Option<&Name>,
    progress: &mut Progress,
) -> Result<v1::DiskCopy, Failure> {
    let request = v1::DownloadSnapshotDiskRequest {
        snapshot: snapshot.to_owned(),
        disk: disk.to_owned(),
        store: true,
        pool: pool.map(Name::to_string).unwrap_or_default(),
        ..v1::DownloadSnapshotDiskRequest::default()
    };
    let (mut tries, ask) = (Tries::default(), Ask::SnapshotDisk(request));
    loop {
        match take(session, &ask, progress, None).await {
            Err(failure) if tries.go_on(&failure, false) => {}
            copied => return copied,
        }
    }
}

/// Counts the tries in a row that transferred nothing.
#[derive(Debug, Default)]
pub(crate) struct Tries(usize);

impl Tries {
    /// Should it be tried again? Only after an interruption, which it then reports.
    pub(crate) fn go_on(&mut self, failure: &Failure, has_brought: bool) -> bool {
        self.0 = if has_brought { 1 } else { self.0 + 1 };
        let interrupted = [ErrorCode::Unavailable, ErrorCode::NotLeader, ErrorCode::Deadline];
        let again = self.0 < TRIES_MAX && failure.code().is_some_and(|code| interrupted.contains(&code));
        if again {
            output::remark(&format!("{failure}; continuing"));
        }
        again
    }
}

/// Handles one call to its end, and writes the data to `download`.
async fn take(
    session: &Session,
    ask: &Ask,
    progress: &mut Progress,
    mut download: Option<&mut Download>,
) -> Result<v1::DiskCopy, Failure> {
    let call = async |mut client: v1::fleet_client::FleetClient<_>| match ask {
        Ask::SnapshotDisk(request) => client
            .download_snapshot_disk(request.clone())
            .await
            .map_err(|status| unless_older(status, "export snapshot disks")),
        Ask::Volume(request) => client
            .download_volume(request.clone())
            .await
            .map_err(|status| unless_older(status, "export volumes")),
    };
    let mut chunks: Streaming<v1::SnapshotDiskChunk> = session.fleet.call(call).await?;
    let mut copy = None;
    while let Some(chunk) = chunks.message().await.or_fault()? {
        if let Some(now) = chunk.progress {
            progress.at(now.percent.into(), &now.doing);
        }
        let Some(download) = &mut download else {
            copy = chunk.copy.or(copy);
            continue;
        };
        if let Some(begun) = chunk.copy {
            let had_bytes = download.here().1;
            if !download.begin(&begun.sha256, begun.offset)? && had_bytes > 0 {
                output::remark("the host no longer has the copy that was interrupted; starting again");
            }
            copy = Some(begun);
        }
        if !chunk.data.is_empty() {
            download.write(&chunk.data)?;
            let size_bytes = copy.as_ref().map_or(0, |copy| copy.size_bytes);
            progress.at(download.here().1 * 100 / size_bytes.max(1), "downloading");
        }
    }
    let has_all =
        |copy: &v1::DiskCopy| download.as_ref().is_none_or(|download| download.here().1 == copy.size_bytes);
    copy.filter(has_all)
        .ok_or_else(|| Fault::new(ErrorCode::Unavailable, "the connection closed prematurely").into())
}
