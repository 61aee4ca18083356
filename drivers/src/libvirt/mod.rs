//! The driver for all hypervisors that a libvirt daemon manages. It speaks libvirt's own RPC.
//!
//! ```text
//!  Hypervisor --verbs--> [`verbs`] --calls--> [`client`] --[`wire`]--> libvirtd
//!                           |                                            |
//!                        guests  <------------- link <----- events ------+
//!                     (records, states)   (keeps the connection up)
//! ```
//! A guest is a persistent domain with the VM's UUID. What libvirt cannot tell later (the incarnation, whether the guest ever ran,
//! how it was to end) is in a record of the driver, which is written before it is acted upon. The incarnation is also in the metadata
//! of the domain. Guests go on when the agent or the daemon ends. While the daemon is away, the state of its guests is unknown, and
//! verbs fail as `Transient`. What the hypervisor can do is found out by asking ([`offers`]); the rest is `Unsupported`.

pub mod client;
mod console;
mod container_start;
mod destination;
mod display;
mod foreign;
mod guests;
mod launch;
mod link;
#[cfg(test)]
mod live;
mod merge;
mod migration;
mod offers;
mod power_button;
mod record;
mod roots;
mod stale_containers;
mod start;
mod states;
mod verbs;

pub use dunlin_libvirt_wire as wire;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower};
use dunlin_model::migration::Endpoint;
use dunlin_model::observed::Sample;
use dunlin_model::{Incarnation, Invalid, VmId};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;

use self::client::{ClientError, Login, Transport, Uri};
use self::guests::Guests;
use self::link::{Link, Site};
use self::record::GuestFiles;
use self::wire::fault;
use crate::DriverError;
use crate::error::DriverErrorKind;
use crate::hypervisor::{
    DriverResult, Duplex, Foreign, Guest, Hypervisor, Launch, Notice, Presence, Run, Terms,
};

/// Which daemon to use, and where the driver keeps its files.
#[derive(Clone, Debug)]
pub struct LibvirtConfig {
    /// Folder for the driver's own files.
    pub dir: PathBuf,
    /// The URI of the daemon.
    pub uri: Uri,
    /// The same URI as text.
    pub uri_text: String,
    /// User and password, if the daemon asks for a login.
    pub login: Option<Login>,
    /// URI at which agents on other hosts reach this daemon for migrations. `ADDRESS` in it stands for the address of
    /// this host. `None`: TLS at that address.
    pub peer: Option<String>,
}

impl LibvirtConfig {
    /// Settings for the daemon at this URI, without a login.
    ///
    /// # Errors
    /// The URI is invalid.
    pub fn new(dir: impl Into<PathBuf>, uri: &str) -> Result<Self, Invalid> {
        Ok(Self { dir: dir.into(), uri: uri.parse()?, uri_text: uri.to_owned(), login: None, peer: None })
    }

    /// URI at which other hosts reach this daemon.
    fn peer_at(&self, address: &str) -> String {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        match &self.peer {
            Some(peer) => peer.replace("ADDRESS", &host),
            None => format!("{}+tls://{host}{}", self.uri.driver, self.uri.path),
        }
    }

    /// Whether the daemon runs on this machine, where its files and processes can be reached.
    fn is_local(&self) -> bool {
        self.uri.transport == Transport::Unix
    }
}

/// The driver for libvirt. If it is dropped, its guests go on, and the next driver with the same folder finds them.
#[derive(Debug)]
pub struct Libvirt {
    site: Arc<Site>,
    /// The task that keeps the connection to the daemon up.
    connection: JoinHandle<()>,
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        self.connection.abort();
        self.site.migrations.clear();
    }
}

fn fail(verb: &'static str, kind: DriverErrorKind, message: impl Into<String>) -> DriverError {
    DriverError::new(DriverName::Libvirt, verb, kind, message)
}

fn fail_io(verb: &'static str, error: &std::io::Error) -> DriverError {
    fail(verb, DriverErrorKind::Transient, format!("cannot use the driver's files: {error}"))
}

/// Converts an error of a call into one of a verb.
fn failed(verb: &'static str, error: &ClientError) -> DriverError {
    let kind = match error {
        ClientError::Fault(fault) if fault.is_unsupported() => DriverErrorKind::Unsupported,
        ClientError::Fault(fault) => match fault.code {
            fault::NO_DOMAIN => DriverErrorKind::NotFound,
            fault::TIMEOUT => DriverErrorKind::Busy,
            _ => DriverErrorKind::Refused,
        },
        ClientError::Deadline { .. } => DriverErrorKind::Deadline,
        ClientError::Connect { .. } | ClientError::Gone(_) => DriverErrorKind::Transient,
        ClientError::Wire(_) | ClientError::Login(_) | ClientError::NoLogin(_) | ClientError::Controller => {
            DriverErrorKind::Refused
        }
    };
    fail(verb, kind, error.to_string())
}

impl Libvirt {
    /// Reads the records that an earlier driver left in the folder, and begins to connect.
    ///
    /// # Errors
    /// The folder cannot be used, or a record in it cannot be read.
    pub fn open(config: LibvirtConfig) -> DriverResult<Self> {
        let guests = Guests::new(GuestFiles::new(config.dir.clone()));
        guests.load("list")?;
        let site = Arc::new(Site::new(config, guests));
        let connection = tokio::spawn(link::keep_connected(Arc::clone(&site)));
        Ok(Self { site, connection })
    }

    /// Refuses the verb if the hypervisor lacks this power, by what it offered at the last connection.
    fn require(&self, verb: &'static str, power: DriverPower) -> DriverResult<()> {
        match &*self.site.link.borrow() {
            Link::Up(_, offers) if !offers.powers.contains(&power) => {
                Err(DriverError::unsupported(DriverName::Libvirt, verb))
            }
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Hypervisor for Libvirt {
    fn name(&self) -> DriverName {
        DriverName::Libvirt
    }

    async fn probe(&self) -> DriverCapabilities {
        match self.site.connected("probe").await {
            Ok((_, offers)) => offers.capabilities(),
            Err(error) => {
                let evidence = format!("{}: {}", self.site.config.uri_text, error.message);
                let accels = vec![AccelProbe { accel: Accel::Tcg, usable: false, evidence }];
                let away = error.message;
                DriverCapabilities { name: DriverName::Libvirt, accels, away, ..Default::default() }
            }
        }
    }

    async fn list(&self) -> DriverResult<Vec<Guest>> {
        if self.site.guests.all().is_empty() {
            return Ok(Vec::new());
        }
        let (client, offers) = self.site.connected("list").await?;
        start::sweep(&self.site, &client).await?;
        // How a container has ended is only told by the event of its end, so this waits for the event.
        let is_told = |vm| {
            let seen = self.site.guests.seen(vm);
            offers.is_lxc() && seen.is_some_and(|seen| seen.state.is_some() && !seen.missed)
        };
        self.site.look_at_all(&client, "list", is_told).await?;
        console::serve_all(&self.site, &offers);
        Ok(self.site.guests.list())
    }

    fn presence(&self) -> watch::Receiver<Presence> {
        self.site.presence.subscribe()
    }

    fn notices(&self) -> broadcast::Receiver<Notice> {
        self.site.guests.notices.subscribe()
    }

    async fn foreign(&self) -> DriverResult<Vec<Foreign>> {
        foreign::foreign(&self.site).await
    }

    async fn adopt(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<Guest> {
        foreign::adopt(&self.site, vm, incarnation).await
    }

    async fn release(&self, vm: VmId) -> DriverResult<()> {
        foreign::release(&self.site, vm).await
    }

    async fn makes_ends(&self) -> DriverResult<bool> {
        Ok(self.site.connected("start").await?.1.are_containers())
    }

    async fn start(&self, launch: Launch) -> DriverResult<Guest> {
        start::start(&self.site, launch).await
    }

    async fn shutdown(&self, vm: VmId) -> DriverResult<()> {
        self.require("shutdown", DriverPower::Shutdown)?;
        verbs::shutdown(&self.site, vm).await
    }

    async fn reboot_on_shutdown(&self, vm: VmId, reboot: bool) -> DriverResult<()> {
        self.require("reboot_on_shutdown", DriverPower::Shutdown)?;
        verbs::reboot_on_shutdown(&self.site, vm, reboot).await
    }

    async fn reset(&self, vm: VmId) -> DriverResult<()> {
        self.require("reset", DriverPower::Reset)?;
        verbs::reset(&self.site, vm).await
    }

    async fn destroy(&self, vm: VmId) -> DriverResult<()> {
        verbs::destroy(&self.site, vm).await
    }

    async fn forget(&self, vm: VmId) -> DriverResult<()> {
        verbs::forget(&self.site, vm).await
    }

    async fn erase(&self, vm: VmId) -> DriverResult<()> {
        self.site.guests.files.erase(vm).map_err(|e| fail_io("erase", &e))
    }

    async fn pause(&self, vm: VmId) -> DriverResult<Guest> {
        self.require("pause", DriverPower::Pause)?;
        verbs::pause(&self.site, vm).await
    }

    async fn resume(&self, vm: VmId) -> DriverResult<Guest> {
        verbs::resume(&self.site, vm).await
    }

    async fn adopt_incarnation(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<()> {
        verbs::adopt_incarnation(&self.site, vm, incarnation).await
    }

    async fn save(&self, vm: VmId, file: PathBuf) -> DriverResult<u64> {
        self.require("save", DriverPower::Save)?;
        verbs::save(&self.site, vm, file).await
    }

    async fn migrate_out(&self, vm: VmId, endpoint: Endpoint, terms: Terms) -> DriverResult<()> {
        self.require("migrate_out", DriverPower::Migrate)?;
        if terms.tls.is_some() {
            return Err(DriverError::unsupported(DriverName::Libvirt, "migrate_out over TLS"));
        }
        migration::migrate_out(&self.site, vm, endpoint, terms.limits).await
    }

    async fn migrate_switch(&self, vm: VmId) -> DriverResult<()> {
        self.require("migrate_switch", DriverPower::Migrate)?;
        migration::migrate_switch(&self.site, vm).await
    }

    async fn migrate_cancel(&self, vm: VmId) -> DriverResult<()> {
        self.require("migrate_cancel", DriverPower::Migrate)?;
        migration::migrate_cancel(&self.site, vm).await
    }

    fn serial_log(&self, vm: VmId) -> PathBuf {
        self.site.guests.files.log(vm)
    }

    async fn trim_logs(&self) -> DriverResult<()> {
        let guests = Arc::clone(&self.site.guests);
        let trimmed = tokio::task::spawn_blocking(move || guests.files.trim()).await;
        trimmed.expect("trimming does not panic").map_err(|e| fail_io("trim_logs", &e))
    }

    async fn display(&self, vm: VmId) -> DriverResult<Box<dyn Duplex>> {
        display::connect(&self.site, vm).await
    }

    fn console(&self, vm: VmId) -> DriverResult<(PathBuf, PathBuf)> {
        self.require("console", DriverPower::Console)?;
        self.site.guests.living(vm, "console")?;
        Ok((self.site.guests.files.console(vm), self.site.guests.files.log(vm)))
    }

    async fn sample(&self) -> DriverResult<Vec<Sample>> {
        if self.site.guests.list().iter().all(|guest| matches!(guest.run, Run::Ended(..))) {
            return Ok(Vec::new());
        }
        verbs::sample(&self.site).await
    }
}
