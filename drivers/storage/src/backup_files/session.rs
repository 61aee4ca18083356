//! One appliance on one backup: serves it the disks, and has it respond to requests one after the other.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::guestfs::{Appliance, GuestfsError};
use dunlin_drivers::nbd;
use dunlin_model::backup_files::{BackupFilesPart, BackupFilesRequest};
use dunlin_model::vm::sector::SECTOR_BYTES;
use dunlin_model::{BackupId, ErrorCode, Fault, Name};
use futures_util::future::try_join_all;
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::backups::{BackupError, Manifest, RandomAccess, Store, in_background};

/// How long a session waits for the next request, or for a client to take more data: longer than a person looks at a folder.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a listing may take. A corrupt folder may have no end.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the pool may take for one read: less than the 300 s after which the appliance gives up on a disk.
const POOL_TIMEOUT: Duration = Duration::from_secs(240);

/// A request, and where its response goes.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) request: BackupFilesRequest,
    pub(super) parts: mpsc::Sender<Result<BackupFilesPart, Fault>>,
    /// Counts towards the load of the session.
    pub(super) load: Arc<()>,
}

impl Job {
    async fn send(&self, part: BackupFilesPart) -> io::Result<()> {
        let sent = self.parts.send_timeout(Ok(part), IDLE_TIMEOUT).await;
        sent.map_err(|_| io::Error::other("the client has stopped reading"))
    }

    async fn finish(self, ending: Result<Vec<BackupFilesPart>, Fault>) {
        // First, so that the client's next request finds the session free.
        drop(self.load);
        let ending =
            ending.map_or_else(|fault| vec![Err(fault)], |parts| parts.into_iter().map(Ok).collect());
        for part in ending {
            // The client may have gone.
            if self.parts.send_timeout(part, IDLE_TIMEOUT).await.is_err() {
                return;
            }
        }
    }
}

/// A session that has yet to be run.
#[derive(Debug)]
pub struct Session {
    pub(super) store: Store,
    pub(super) backup: BackupId,
    pub(super) folder: PathBuf,
    pub(super) appliances: Arc<Semaphore>,
    pub(super) jobs: mpsc::Receiver<Job>,
}

impl Session {
    /// Responds to requests until none has come for a while. A request that breaks the appliance fails alone: the next gets a new one.
    pub async fn run(mut self, has_kvm: bool) {
        let _permit = Arc::clone(&self.appliances).acquire_owned().await;
        while let Some(job) = self.next_job().await {
            let mut current = Some(job);
            if let Err(fault) = self.run_appliance(&mut current, has_kvm).await
                && let Some(job) = current
            {
                self.jobs.close();
                job.finish(Err(fault)).await;
            }
        }
    }

    /// The next job whose client still waits.
    async fn next_job(&mut self) -> Option<Job> {
        loop {
            match timeout(IDLE_TIMEOUT, self.jobs.recv()).await {
                Ok(Some(job)) if job.parts.is_closed() => {}
                Ok(job) => return job,
                Err(_) => self.jobs.close(),
            }
        }
    }

    /// Runs one appliance, beginning with the `current` job. An error belongs to the job that is left there.
    async fn run_appliance(&mut self, current: &mut Option<Job>, has_kvm: bool) -> Result<(), Fault> {
        let manifest = self.open_backup().await?;
        let names = manifest
            .disks
            .iter()
            .map(|disk| (disk.name.clone(), sector_bytes(&manifest, &disk.name)))
            .collect();
        let disks = Arc::new(RandomAccess::new(self.store.clone(), manifest.disks));
        let mut private = tempfile::Builder::new();
        let folder = private
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&self.folder)
            .map_err(GuestfsError::Io)?;
        let (mut appliance, sockets) =
            Appliance::new(folder.path(), names, dunlin_drivers::guestfs::Access::Read)
                .map_err(GuestfsError::Io)?;
        let exports = sockets.into_iter().enumerate().map(|(index, socket)| export(&disks, index, socket));
        // A failed read ends the appliance at once: its kernel might skip what it cannot read, and return the rest as complete.
        let result = tokio::select! {
            biased;
            Err(error) = try_join_all(exports) => Err(error),
            served = self.serve(&mut appliance, current, has_kvm) => Ok(served),
        };
        appliance.close().await;
        match result {
            Ok(served) => Ok(served?),
            // The pieces of a deleted backup are missing too.
            Err(error @ BackupError::Gone { .. }) => self.open_backup().await.and(Err(unreadable(&error))),
            Err(error) => Err(unreadable(&error)),
        }
    }

    async fn open_backup(&self) -> Result<Manifest, Fault> {
        let (store, backup) = (self.store.clone(), self.backup);
        let manifest = in_pool(move || store.find(backup)).await.map_err(|error| unreadable(&error))?;
        let deleted = || Fault::new(ErrorCode::NotFound, "the backup was deleted from its storage pool");
        manifest.ok_or_else(deleted)
    }

    async fn serve(
        &mut self,
        appliance: &mut Appliance,
        current: &mut Option<Job>,
        has_kvm: bool,
    ) -> Result<(), GuestfsError> {
        appliance.launch(has_kvm).await?;
        while let Some(job) = current {
            let ending = match respond(appliance, job).await {
                Err(error) if error.is_fatal() || !appliance.is_alive().await => return Err(error),
                ending => ending.map_err(Fault::from),
            };
            if let Some(job) = current.take() {
                job.finish(ending).await;
            }
            *current = self.next_job().await;
        }
        Ok(())
    }
}

/// A partition table counts in the sectors that the guest saw.
fn sector_bytes(manifest: &Manifest, disk: &Name) -> u32 {
    let mut disks = manifest.backup.status.vm_spec.iter().flat_map(|spec| &spec.disks);
    disks.find(|one| one.name == *disk).and_then(|disk| disk.sector_bytes).unwrap_or(SECTOR_BYTES)
}

/// Sends a response, except for the parts that complete it, which it returns. A client that knows a file's size takes the file's last
/// byte for the end, so that is among them.
async fn respond(appliance: &mut Appliance, job: &Job) -> Result<Vec<BackupFilesPart>, GuestfsError> {
    if !job.request.download {
        let listing = timeout(LISTING_TIMEOUT, appliance.list(&job.request)).await??;
        return Ok(vec![BackupFilesPart::Listing(listing)]);
    }
    let header = appliance.download(&job.request.path).await?;
    job.send(BackupFilesPart::Header(header)).await?;
    let (mut read_bytes, mut last_data) = (0, None);
    while let Some(data) = appliance.data().await? {
        read_bytes += data.len() as u64;
        let part = BackupFilesPart::Data(data.into());
        if header.size_bytes == Some(read_bytes) && last_data.is_none() {
            last_data = Some(part);
        } else if last_data.is_none() {
            job.send(part).await?;
        }
    }
    match header.size_bytes.filter(|size_bytes| *size_bytes != read_bytes) {
        Some(size_bytes) => {
            Err(GuestfsError::Command(format!("it read {read_bytes} bytes of a file of {size_bytes}")))
        }
        None => Ok(last_data.into_iter().chain([BackupFilesPart::End]).collect()),
    }
}

/// Serves a disk to one client after the other: `qemu-img`, which makes the overlay, and then the appliance.
async fn export(disks: &Arc<RandomAccess>, index: usize, socket: UnixListener) -> Result<(), BackupError> {
    let read = |offset, length| {
        let disks = Arc::clone(disks);
        in_pool(move || disks.read(index, offset, length))
    };
    loop {
        let (stream, _) = socket.accept().await.map_err(BackupError::Disk)?;
        nbd::export(stream, disks.disks[index].size_bytes, read).await?;
    }
}

async fn in_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = timeout(POOL_TIMEOUT, in_background(&CancellationToken::new(), &|_| (), |_| work())).await;
    done.unwrap_or_else(|_| Err(BackupError::Missing("its storage pool does not respond".to_owned())))
}

fn unreadable(error: &BackupError) -> Fault {
    match error {
        BackupError::Damaged { .. } | BackupError::Gone { .. } => {
            Fault::new(ErrorCode::WrongState, format!("the backup is damaged: {error}"))
        }
        _ => Fault::new(ErrorCode::Unavailable, format!("the backup cannot be read: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_session_ends() {
        let (folder, (queue, jobs)) = (PathBuf::new(), mpsc::channel(1));
        let (backup, appliances) = (BackupId(uuid::Uuid::nil()), Arc::new(Semaphore::new(1)));
        let session = Session { store: Store::of(&folder), backup, folder, appliances, jobs };
        timeout(2 * IDLE_TIMEOUT, session.run(false)).await.unwrap();
        assert!(queue.is_closed());
    }
}
