//! Runs both passes over the files with the disks, each on a thread of its own, and sends what the second one produces.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use dunlin_appliance::{DiskData, PlannedDisk};
use dunlin_drivers::import::{self, ImportError, Package, ReadPercent, Sink, Source, Survey, Workspace};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Fault, Invalid};
use dunlin_proto::{OrFault as _, v1};
use futures_util::future::try_join_all;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;
use crate::verbs::Session;
use crate::verbs::shared::snapshot_disk::Tries;
use crate::verbs::shared::upload::CHUNKS_IN_FLIGHT;

/// How often the progress is shown anew.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// A file after its first pass.
pub(super) struct Surveyed {
    pub(super) survey: Arc<Survey>,
    /// The disks that it has the data of, with their places in [`Survey::files`].
    pub(super) disks: Vec<(PlannedDisk, usize)>,
}

/// Reads the files of these disks, while another thread checks the manifest of `unverified`.
pub(super) async fn survey(
    package: &Package,
    unverified: Option<&Package>,
    disks: &[PlannedDisk],
    progress: &mut Progress,
) -> Result<Vec<Surveyed>, Failure> {
    let sources = locate(package, disks, progress).await?;
    let (hashed, unverified) = (ReadPercent::default(), unverified.cloned());
    let verified =
        on_thread(&hashed, move |percent| unverified.map_or(Ok(()), |package| package.verify(percent)));
    let mut surveyed = Vec::new();
    for (source, disks) in sources {
        let (percent, doing) = (ReadPercent::default(), format!("checking {}", source.name()));
        let survey = on_thread(&percent, move |percent| source.survey(percent));
        let survey = showing(progress, || (percent.get(), doing.clone()), survey).await?;
        for (disk, file) in &disks {
            let has_bytes = survey.files[*file].disk_bytes;
            if let Some(bytes) = disk.size_bytes.filter(|bytes| *bytes >> 30 > has_bytes.div_ceil(1 << 30)) {
                let (has, described) = (output::table::bytes(has_bytes), output::table::bytes(bytes));
                output::remark(&format!(
                    "warning: {} contains a disk of {has}, but the descriptor says {described}",
                    survey.name()
                ));
            }
        }
        surveyed.push(Surveyed { survey: Arc::new(survey), disks });
    }
    showing(progress, || (hashed.get(), "checking the manifest".to_owned()), verified).await?;
    Ok(surveyed)
}

type Located = (Source, Vec<(PlannedDisk, usize)>);

/// Only a backup is the file of several disks. VMware can have disks of the same name in two datastores, of which one may be missing here.
async fn locate(
    package: &Package,
    disks: &[PlannedDisk],
    progress: &mut Progress,
) -> Result<Vec<Located>, Failure> {
    let mut sources: Vec<Located> = Vec::new();
    for disk in disks {
        let workspace =
            Workspace { folder: &std::env::temp_dir(), on_step: &mut |step| progress.at(0, step) };
        let source = Box::pin(import::locate(package, disk, workspace)).await?;
        let file = if let DiskData::Device(device) = &disk.data { source.device(device)? } else { 0 };
        match sources.iter_mut().find(|(earlier, _)| earlier.is_same(&source)) {
            Some((_, disks)) if disks.iter().any(|(_, earlier)| *earlier == file) => {
                let allowed = "a separate file for each disk; put files with the same name in folders named after their datastores";
                return Err(
                    Invalid::new(source.name(), "would be used for two of the VM's disks", allowed).into()
                );
            }
            Some((_, disks)) => disks.push((disk.clone(), file)),
            None => sources.push((source, vec![(disk.clone(), file)])),
        }
    }
    Ok(sources)
}

/// Begins work that blocks. Its thread is not one of the runtime, which would wait for it at the exit.
pub(super) fn on_thread<
    T: Send + 'static,
    F: FnOnce(&ReadPercent) -> Result<T, ImportError> + Send + 'static,
>(
    percent: &ReadPercent,
    work: F,
) -> impl Future<Output = Result<T, Failure>> + use<T, F> {
    let ((sender, receiver), percent) = (oneshot::channel(), percent.clone());
    std::thread::spawn(move || drop(sender.send(work(&percent))));
    async { Ok(receiver.await.map_err(|_| Failure::Local("reading the file failed".to_owned()))??) }
}

pub(super) async fn showing<T>(
    progress: &mut Progress,
    state: impl Fn() -> (u64, String),
    work: impl Future<Output = T>,
) -> T {
    let (mut work, mut ticks) = (std::pin::pin!(work), tokio::time::interval(PROGRESS_INTERVAL));
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            _ = ticks.tick() => {
                let (percent, doing) = state();
                progress.at(percent, &doing);
            }
        }
    }
}

/// What the hosts have reported.
#[derive(Default)]
pub(super) struct Reported {
    has_received: bool,
    /// The progress of a host that has all of a file, and works on it.
    work: Option<(u64, String)>,
}

/// Sends what the hosts lack of these volumes, one for each disk of the source, until all are complete.
pub(super) async fn send(
    session: &Session,
    source: &Surveyed,
    volumes: &[Volume],
    progress: &mut Progress,
) -> Result<(), Failure> {
    let (mut tries, doing) = (Tries::default(), format!("uploading {}", source.survey.name()));
    loop {
        let (percent, reported) = (ReadPercent::default(), RefCell::new(Reported::default()));
        let state = || reported.borrow().work.clone().unwrap_or_else(|| (percent.get(), doing.clone()));
        match Box::pin(showing(progress, state, attempt(session, source, volumes, &percent, &reported))).await
        {
            Err(failure) if tries.go_on(&failure, reported.borrow().has_received) => {}
            sent => return sent,
        }
    }
}

async fn attempt(
    session: &Session,
    source: &Surveyed,
    volumes: &[Volume],
    percent: &ReadPercent,
    reported: &RefCell<Reported>,
) -> Result<(), Failure> {
    let mut sinks: Vec<Option<Sink<'static>>> = source.survey.files.iter().map(|_| None).collect();
    let mut calls = Vec::new();
    for (volume, (_, file)) in volumes.iter().zip(&source.disks) {
        // A call without data asks how much the host has.
        let (responses, _) = open(session, volume, 0).await?;
        let Some(offset) = follow(responses, u64::MAX, reported).await? else { continue };
        let (responses, sink) = open(session, volume, offset).await?;
        sinks[*file] = Some(sink);
        calls.push(follow(responses, offset, reported));
    }
    if calls.is_empty() {
        return Ok(());
    }
    let survey = Arc::clone(&source.survey);
    complete(on_thread(percent, move |percent| survey.produce(sinks, percent)), calls).await
}

/// Waits until the data are produced, and each call has completed its volume.
pub(super) async fn complete<T>(
    produce: impl Future<Output = Result<T, Failure>>,
    calls: Vec<impl Future<Output = Result<Option<u64>, Failure>>>,
) -> Result<T, Failure> {
    let (produced, incomplete) = tokio::join!(produce, try_join_all(calls));
    let produced = produced?;
    if incomplete?.iter().any(Option::is_some) {
        return Err(Fault::new(ErrorCode::Unavailable, "the connection closed prematurely").into());
    }
    Ok(produced)
}

/// Begins a call whose data start at `offset`. They end when the sink is dropped.
pub(super) async fn open(
    session: &Session,
    volume: &Volume,
    offset: u64,
) -> Result<(Streaming<v1::UploadVolumeResponse>, Sink<'static>), Fault> {
    let first =
        v1::UploadVolumeRequest { volume: volume.metadata.uid.to_string(), offset, ..Default::default() };
    let call = async |mut client: v1::fleet_client::FleetClient<_>| {
        let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::once(first.clone()), ReceiverStream::new(receiver));
        Ok(client.upload_volume(requests).await?.map(|responses| (responses, sender)))
    };
    let (responses, requests) = session.fleet.call(call).await?;
    let take =
        move |data| requests.blocking_send(v1::UploadVolumeRequest { data, ..Default::default() }).is_ok();
    Ok((responses, Sink { offset, take: Box::new(take) }))
}

/// Reads a call to its end. Returns how many bytes the host has. None: the volume is complete.
pub(super) async fn follow(
    mut responses: Streaming<v1::UploadVolumeResponse>,
    offset: u64,
    reported: &RefCell<Reported>,
) -> Result<Option<u64>, Failure> {
    let mut received_bytes = 0;
    while let Some(response) = responses.message().await.or_fault()? {
        let mut reported = reported.borrow_mut();
        reported.work = response.progress.map(|work| (work.percent.into(), work.doing));
        if let Some(state) = response.state {
            if state.done {
                return Ok(None);
            }
            received_bytes = state.received_bytes;
            reported.has_received |= received_bytes > offset;
        }
    }
    Ok(Some(received_bytes))
}
