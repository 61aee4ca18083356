//! What every check uses: two hosts, a VM of its own, and the notices about that.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::migration::{Endpoint, MigrationLimits};
use dunlin_model::{Incarnation, MigrationId, VmId};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, timeout_at};

use super::{Checked, Failed, Fixture, ensure};
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Guest, Hypervisor, Launch, LaunchMode, Notice, Terms};

/// The first incarnation of each check's guest.
pub(super) const FIRST: Incarnation = Incarnation(3);

pub(super) struct World<'f> {
    pub(super) fixture: &'f dyn Fixture,
    hosts: [Option<Arc<dyn Hypervisor>>; 2],
    /// Sets the uids of this suite apart from those of others on the machine: libvirt's driver names links by uid, in one folder.
    suite: u64,
    count: u64,
}

impl<'f> World<'f> {
    pub(super) async fn open(fixture: &'f dyn Fixture) -> DriverResult<Self> {
        let hosts = [Some(fixture.open(0).await?), Some(fixture.open(1).await?)];
        Ok(Self { fixture, hosts, suite: RandomState::new().hash_one(()) >> 32, count: 1 })
    }

    pub(super) fn host(&self, host: usize) -> Arc<dyn Hypervisor> {
        self.hosts[host].clone().expect("both hosts are open except within `reopen`")
    }

    /// Replaces the driver of a host, as if its agent had been killed and restarted.
    pub(super) async fn reopen(&mut self, host: usize) -> DriverResult<Arc<dyn Hypervisor>> {
        self.hosts[host] = None;
        self.hosts[host] = Some(self.fixture.open(host).await?);
        Ok(self.host(host))
    }

    /// The VM of this check.
    pub(super) fn vm(&self) -> VmId {
        let text = format!("{:08x}-0000-4000-8000-{:012x}", self.suite, self.count);
        text.parse().expect("twelve hex digits make a UUID whole")
    }

    /// Removes the guest of this check, and prepares the next one.
    pub(super) async fn next(&mut self) -> DriverResult<()> {
        let vm = self.vm();
        for host in 0..2 {
            self.host(host).destroy(vm).await?;
            self.host(host).forget(vm).await?;
        }
        self.count += 1;
        Ok(())
    }

    pub(super) fn launch(&self, host: usize, incarnation: Incarnation) -> Launch {
        self.fixture.launch(host, self.vm(), incarnation)
    }

    /// Starts the guest of this check on host 0.
    pub(super) async fn start(&self) -> DriverResult<Guest> {
        self.host(0).start(self.launch(0, FIRST)).await
    }

    pub(super) fn notices(&self, host: usize) -> GuestNotices {
        let driver = self.host(host);
        GuestNotices { notices: driver.notices(), driver, vm: self.vm(), deadline: self.fixture.deadline() }
    }

    /// The guest on this host, if it exists there.
    pub(super) async fn find(&self, host: usize) -> DriverResult<Option<Guest>> {
        let vm = self.vm();
        Ok(self.host(host).list().await?.into_iter().find(|guest| guest.vm == vm))
    }

    pub(super) async fn guest(&self, host: usize) -> Result<Guest, Failed> {
        let guest = self.find(host).await?;
        guest.ok_or_else(|| Failed(format!("host {host} does not list the guest")))
    }

    /// The migration of this check's guest.
    pub(super) fn migration(&self) -> MigrationId {
        MigrationId(self.vm().0)
    }

    /// The terms for the source and the destination of the migration.
    pub(super) fn terms(&self, limits: &MigrationLimits) -> [Terms; 2] {
        match self.fixture.credentials(self.migration()) {
            Some(both) => both.map(|tls| Terms { limits: limits.clone(), tls: Some(tls) }),
            None => [limits.clone().into(), limits.clone().into()],
        }
    }

    /// Begins to migrate the guest of this check from host 0.
    pub(super) async fn send(&self, endpoint: &Endpoint, limits: &MigrationLimits) -> DriverResult<()> {
        let [source, _] = self.terms(limits);
        self.host(0).migrate_out(self.vm(), endpoint.clone(), source).await
    }

    /// A launch on host 1 that waits for the guest of host 0.
    pub(super) fn incoming(&self, limits: &MigrationLimits) -> Launch {
        let [_, destination] = self.terms(limits);
        let mode = LaunchMode::Incoming { listen: self.fixture.listen(1), terms: destination };
        Launch { mode, ..self.launch(1, FIRST.next()) }
    }

    /// Starts the guest on host 0, and a process on host 1 that waits for it.
    pub(super) async fn pair(&self, limits: &MigrationLimits) -> Result<Endpoint, Failed> {
        self.start().await?;
        let waiting = self.host(1).start(self.incoming(limits)).await?;
        waiting.endpoint.ok_or_else(|| {
            Failed(format!("a start that takes a migration has no endpoint: {:?}", waiting.run))
        })
    }
}

/// Receives the notices about one guest on one host, from its creation on.
pub(super) struct GuestNotices {
    notices: broadcast::Receiver<Notice>,
    driver: Arc<dyn Hypervisor>,
    vm: VmId,
    deadline: Duration,
}

impl GuestNotices {
    /// Waits for a notice for which `fits` is true.
    pub(super) async fn wait_for(
        &mut self,
        what: &str,
        fits: impl Fn(&Guest) -> bool,
    ) -> Result<Guest, Failed> {
        let until = Instant::now() + self.deadline;
        loop {
            let guests = match timeout_at(until, self.notices.recv()).await {
                Ok(Ok(notice)) => vec![notice.guest],
                Ok(Err(RecvError::Lagged(_))) => self.driver.list().await?,
                Ok(Err(RecvError::Closed)) => return Err(Failed(format!("notices ended before: {what}"))),
                Err(_) => {
                    let now = self.driver.list().await?.into_iter().find(|guest| guest.vm == self.vm);
                    return Err(Failed(format!(
                        "no notice within {:?} of: {what}; it is {now:?}",
                        self.deadline
                    )));
                }
            };
            if let Some(guest) = guests.into_iter().find(|guest| guest.vm == self.vm && fits(guest)) {
                return Ok(guest);
            }
        }
    }
}

/// Checks that a verb has failed with one of these kinds of errors.
pub(super) fn refused<T>(what: &str, result: DriverResult<T>, kinds: &[DriverErrorKind]) -> Checked {
    match result {
        Ok(_) => Err(Failed(format!("{what} was accepted"))),
        Err(error) => {
            ensure!(
                kinds.contains(&error.kind),
                "{what} failed as {:?} instead of {kinds:?}: {error}",
                error.kind
            );
            Ok(())
        }
    }
}
