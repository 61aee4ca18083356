//! The migration of a VM that is off: the agents copy its files over one TLS connection.
//!
//! ```text
//!  source:       manifest            files
//!  destination:            has room          has journaled them
//! ```
//! Whatever fails ends the migration, and the destination is then told to discard what it has.

mod manifest;

use std::io;
use std::time::{Duration, Instant};

use dunlin_drivers::hypervisor::Credentials;
use dunlin_model::MigrationId;
use dunlin_model::desired::{Assignment, Role};
use dunlin_model::migration::MigrationFigures;
use dunlin_model::observed::SendProgress;
use dunlin_pki::EndTls;
use dunlin_storage::limits::rate_limit::RateLimit;
use dunlin_storage::transfers::file_stream::FileStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::execute::Trouble;
use crate::host::Host;
use crate::journal::Transfer;
use crate::vm_table::Look;
use manifest::{Folder, Manifest};

/// Longest handshake. The source waits that long for each stranger that has connected before it.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Longest time to connect, which allows for a few such strangers.
const CONNECT_MAX: Duration = Duration::from_secs(50);
/// Interval at which the progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The destination's answer: nothing, or why it does not take the VM.
type Response = Result<(), String>;

impl Host {
    /// Does this host's part, and journals the result.
    pub(super) async fn transfer_files(&self, look: &Look, migration: MigrationId) -> Result<(), Trouble> {
        let Some(desired) = look.desired.as_deref() else { return Ok(()) };
        let ended = if look.record.transfer().is_some() {
            Err(io::Error::other("its agent was restarted"))
        } else {
            let Credentials { authorities, certificate, key, peer, .. } = self.credentials(migration).await?;
            let end = End {
                host: self,
                look,
                desired,
                migration,
                tls: EndTls { authorities, certificate, key, peer },
            };
            match &desired.role {
                Role::SendFiles { address, bandwidth_mib_s, .. } => {
                    Box::pin(end.send(address, *bandwidth_mib_s)).await
                }
                _ => Box::pin(end.receive()).await,
            }
        };
        let ended =
            ended.unwrap_or_else(|error| Transfer::Failed(format!("host {}: {error}", self.config.name)));
        self.amend(desired.vm, |record| record.transfer = Some((migration, ended))).await
    }
}

/// One end of a migration.
struct End<'a> {
    host: &'a Host,
    look: &'a Look,
    desired: &'a Assignment,
    migration: MigrationId,
    tls: EndTls,
}

impl End<'_> {
    async fn send(&self, address: &str, bandwidth_mib_s: u64) -> io::Result<Transfer> {
        let Self { host, look, desired, .. } = *self;
        let (manifest, began) = (Manifest::of(host, look, desired).await?, Instant::now());
        let mut progress = SendProgress { disk_total_bytes: manifest.size_bytes, ..SendProgress::default() };
        host.vms.sent(desired.vm, progress);
        // A VM that never ran has not journaled its volumes yet, and only journaled ones are deleted afterwards.
        host.amend(desired.vm, |record| manifest.note_files(host, record)).await.map_err(io::Error::other)?;
        self.note(Transfer::Sending).await?;
        self.while_wanted(Box::pin(async {
            let connect = Box::pin(async { self.tls.connect(TcpStream::connect(address).await?).await });
            let connected = timeout(CONNECT_MAX, connect).await.unwrap_or_else(|late| Err(late.into()));
            let mut stream = FileStream(
                connected.map_err(|e| io::Error::other(format!("cannot connect to {address}: {e}")))?,
            );
            stream.send_message(&manifest).await?;
            stream.receive_message::<Response>().await?.map_err(io::Error::other)?;
            let (mut limit, mut reported) = (RateLimit::new(bandwidth_mib_s), began);
            let mut count = |bytes: u64| {
                progress.disk_bytes = (progress.disk_bytes + bytes).min(progress.disk_total_bytes);
                if reported.elapsed() >= PROGRESS_INTERVAL {
                    host.vms.sent(desired.vm, progress);
                    reported = Instant::now();
                }
            };
            for file in &manifest.files {
                stream.send_file(&file.path(host, desired.vm), &mut limit, &mut count).await?;
            }
            stream.receive_message::<Response>().await?.map_err(io::Error::other)
        }))
        .await?;
        let total_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(Transfer::Sent(MigrationFigures {
            total_ms,
            disk_bytes: progress.disk_bytes,
            ..MigrationFigures::default()
        }))
    }

    async fn receive(&self) -> io::Result<Transfer> {
        let Self { host, look, desired, .. } = *self;
        let address = host.config.migration_address.as_ref().unwrap_or(&host.config.address);
        let listener = TcpListener::bind((address.trim_matches(['[', ']']), 0)).await?;
        self.note(Transfer::Receiving(listener.local_addr()?.to_string())).await?;
        let mut stream = self.while_wanted(Box::pin(self.accept(listener))).await?;
        let manifest: Manifest = self.while_wanted(stream.receive_message()).await?;
        let admitted: Response = manifest.admit(host, desired);
        stream.send_message(&admitted).await?;
        admitted.map_err(io::Error::other)?;
        for file in &manifest.files {
            let path = file.path(host, desired.vm);
            if matches!(file.folder, Folder::Volume(_)) {
                host.claim_volume_file(look, &path).await.map_err(io::Error::other)?;
            }
            self.while_wanted(stream.receive_file(&path)).await?;
        }
        manifest.take_over(host, look).await.map_err(io::Error::other)?;
        stream.send_message(&Response::Ok(())).await?;
        Ok(Transfer::Received)
    }

    /// The first connection that comes from the source.
    async fn accept(
        &self,
        listener: TcpListener,
    ) -> io::Result<FileStream<impl AsyncRead + AsyncWrite + Unpin + use<>>> {
        loop {
            let (stream, peer) = listener.accept().await?;
            match timeout(HANDSHAKE_MAX, self.tls.accept(stream))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(stream) => return Ok(FileStream(stream)),
                Err(error) => tracing::warn!(%peer, %error, "refused a connection for a migration"),
            }
        }
    }

    async fn note(&self, transfer: Transfer) -> io::Result<()> {
        let noted =
            self.host.amend(self.desired.vm, |record| record.transfer = Some((self.migration, transfer)));
        noted.await.map_err(io::Error::other)
    }

    /// Gives `work` up when the VM gets another role. So it must not write to the journal.
    async fn while_wanted<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let (vms, desired) = (&self.host.vms, self.desired);
        let unwanted = async {
            let woken = vms.woken(desired.vm);
            while vms
                .look(desired.vm)
                .and_then(|look| look.desired)
                .is_some_and(|now| now.role == desired.role)
            {
                woken.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = unwanted => Err(io::Error::other("the migration was cancelled")),
            done = work => done,
        }
    }
}
