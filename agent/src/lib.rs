//! The agent, the daemon of one host: runs the VMs that the leader assigns to this host, and reports what it sees.
//!
//! ```text
//!   leader --desired set--> session --> table of VMs --look--> workers --verbs--> drivers (the guests themselves)
//!   leader <----reports---- session <-- table of VMs <-------- workers, notices <--------+
//!                                            ^--- journal: what could not be found out after a restart
//! ```
//! It knows one host only. It does not decide where a VM runs, and it stops no guest when it ends itself: guests outlive the agent, which
//! takes them over when it is back. Entry point: [`run`].

mod barriers;
mod capabilities;
mod cluster_images;
mod config;
mod console;
mod controllers;
mod converge;
mod credentials;
pub mod departure;
mod device_change;
mod guests;
mod host;
mod host_devices;
mod host_shutdown;
mod identity;
mod inspection;
mod journal;
mod keys;
pub mod lease;
mod lease_relay;
mod maintenance;
mod metrics;
mod metrics_server;
mod network;
mod passthrough;
mod pinning;
mod presence;
mod question;
mod restored_spec;
mod sample;
mod serial_log;
mod session;
mod shared_console;
mod storage_tasks;
#[cfg(test)]
mod tests;
mod timed;
mod topology;
mod trouble;
mod unmanaged;
mod vm_table;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_drivers::libvirt::{Libvirt, LibvirtConfig};
use dunlin_drivers::lxc::{self, LxcConfig};
use dunlin_drivers::qemu::{Qemu, QemuConfig};
use dunlin_drivers::simulated::{SimConfig, SimDriver};
use dunlin_drivers::uml::{self, UmlConfig};
use dunlin_drivers::{DriverError, Hypervisor};
use futures_util::future::BoxFuture;
use thiserror::Error;

pub use dunlin_drivers::files;
pub use dunlin_storage::environment;

pub use config::{Config, Network, SimulatedHost};
pub use host_shutdown::stop_guests;
pub use identity::IdentityError;
pub use journal::JournalError;
pub use keys::KeysError;
pub use session::simulation;

use controllers::Controllers;
use environment::Environment;
use host::Host;

/// How long the tasks of the agent may take to end when it stops. They are cancelled at their next await; only a write to the disk that is
/// under way is waited for.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the agent does not run.
#[derive(Debug, Error)]
pub enum Error {
    /// This host has no identity, or another agent uses it.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A folder in the data folder cannot be used.
    #[error("{path}: {source}")]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The error of the file system.
        #[source]
        source: std::io::Error,
    },
    /// A driver cannot be opened.
    #[error("driver: {0}")]
    Driver(#[source] DriverError),
    /// The configured libvirt URI is invalid.
    #[error(transparent)]
    LibvirtUri(#[from] dunlin_model::Invalid),
    /// Metrics cannot be served at the configured address.
    #[error("serve metrics on {address}: {source}")]
    Metrics {
        /// That address.
        address: std::net::SocketAddr,
        /// The error of the system.
        #[source]
        source: std::io::Error,
    },
    /// No driver is enabled, so no guest could run.
    #[error("no driver is enabled: a host needs one of qemu, lxc, uml, libvirt and test")]
    NoDriver,
}

/// How often pages of the program's code that are not in use are released. Most of the time a host needs nothing of what a start or a
/// migration needed; what is still in use is mapped again in some hundred page faults.
const REST_EVERY: Duration = Duration::from_secs(60);

/// Releases unused memory of this process once a minute, for ever. The owner of the process calls it, because one process may hold many
/// agents.
pub async fn rest() {
    loop {
        tokio::time::sleep(REST_EVERY).await;
        if let Err(error) = dunlin_drivers::footprint::release() {
            tracing::debug!(%error, "could not release unused memory");
        }
    }
}

/// Adds the path of the folder to an I/O error.
trait Folder<T> {
    fn folder(self, path: PathBuf) -> Result<T, Error>;
}

impl<T> Folder<T> for std::io::Result<T> {
    fn folder(self, path: PathBuf) -> Result<T, Error> {
        self.map_err(|source| Error::Folder { path, source })
    }
}

/// Joins the cluster with the token in `config`, and runs nothing. A host that has joined keeps its identity if the token is refused.
pub async fn enrol(config: &Config) -> Result<(), IdentityError> {
    let _lock = identity::lock(&config.data_dir)?;
    Box::pin(identity::enrol(config)).await.map(drop)
}

/// Runs the agent of this host until `shutdown` is ready. Joins the cluster first, if the host has no identity yet. Guests keep running
/// when the agent ends or is killed.
pub async fn run(config: Config, shutdown: impl Future<Output = ()> + Send) -> Result<(), Error> {
    run_boxed(config, Box::pin(shutdown)).await
}

/// Runs the agent behind a boxed future. An async function is compiled where it is awaited: so the agent is compiled here, and not again in
/// each program that runs one.
fn run_boxed(config: Config, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let lock = identity::lock(&config.data_dir)?;
        let drivers = open_drivers(&config).await?;
        run_locked(config, lock, drivers, shutdown).await
    })
}

/// Opens the drivers that the configuration enables.
async fn open_drivers(config: &Config) -> Result<Vec<Arc<dyn Hypervisor>>, Error> {
    let mut drivers: Vec<Arc<dyn Hypervisor>> = Vec::new();
    if config.qemu {
        let usual = QemuConfig::new(config.data_dir.join("qemu"));
        let binary = config.qemu_program.clone().unwrap_or(usual.binary);
        drivers.push(Arc::new(Qemu::new(QemuConfig { binary, ..usual })));
    }
    if let Some(uri) = &config.libvirt {
        let mut libvirt = LibvirtConfig::new(config.data_dir.join("libvirt"), uri)?;
        libvirt.peer.clone_from(&config.libvirt_peer);
        drivers.push(Arc::new(Libvirt::open(libvirt).map_err(Error::Driver)?));
    }
    if config.lxc {
        drivers.push(Arc::new(lxc::driver(LxcConfig::new(config.data_dir.join("lxc")))));
    }
    if config.uml {
        drivers.push(Arc::new(uml::driver(UmlConfig::new(config.data_dir.join("uml")))));
    }
    if let Some(simulated) = config.test {
        let sim = SimConfig {
            cpus: simulated.cpus,
            mem_mib: simulated.mem_mib,
            listen: config.migration_address.as_ref().unwrap_or(&config.address).clone(),
            ..SimConfig::new(config.data_dir.join("test"))
        };
        drivers.push(Arc::new(SimDriver::open(sim).await.map_err(Error::Driver)?));
    }
    if drivers.is_empty() { Err(Error::NoDriver) } else { Ok(drivers) }
}

/// Runs the agent with drivers that are open already: for tests that control what happens to guests.
pub async fn run_with(
    config: Config,
    drivers: Vec<Arc<dyn Hypervisor>>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let lock = identity::lock(&config.data_dir)?;
    Box::pin(run_locked(config, lock, drivers, shutdown)).await
}

async fn run_locked(
    config: Config,
    lock: dunlin_storage::DirLock,
    drivers: Vec<Arc<dyn Hypervisor>>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    tokio::pin!(shutdown);
    let metrics = match config.metrics_listen {
        Some(address) => {
            Some(metrics_server::bind(address).await.map_err(|source| Error::Metrics { address, source })?)
        }
        None => None,
    };
    let enrolled = tokio::select! {
        enrolled = identity::enrol(&config) => enrolled?,
        () = &mut shutdown => return Ok(()),
    };
    tracing::info!(host = %enrolled.host, cluster = %enrolled.cluster, "this host");
    let endpoints = enrolled.controllers.iter().chain(&config.controllers).cloned();
    let controllers = Arc::new(Controllers::new(endpoints, enrolled.keys.keyring.dialer()));
    let host = Host::open(config, drivers, controllers, lock, Environment::this_machine())?;
    // Before any worker, which may wait for it.
    let own = Arc::clone(&host);
    host.spawn(async move { own.networks.managed.run().await });
    presence::watch_drivers(&host);
    if let Some(listener) = metrics {
        host.spawn(metrics_server::serve(Arc::clone(&host), listener));
    }
    // Every task ends with this function, also when its future is dropped.
    let _stop = host.stop.clone().drop_guard();
    tokio::select! {
        () = host.settled() => {}
        () = &mut shutdown => return Ok(()),
    }
    begin_tasks(&host);
    let ended = tokio::select! {
        ended = session::attend(Arc::clone(&host), enrolled) => ended.map_err(Error::from),
        () = shutdown => Ok(()),
    };
    host.stop.cancel();
    host.tasks.close();
    if tokio::time::timeout(STOP_TIMEOUT, host.tasks.wait()).await.is_err() {
        tracing::warn!("stopped before all files were written");
    }
    ended
}

/// Starts the tasks that run for as long as the agent does, whether or not it has a session.
fn begin_tasks(host: &Arc<Host>) {
    host.spawn(trouble::run(Arc::clone(host)));
    host.spawn(storage_tasks::pool_watch::run(Arc::clone(host)));
    host.spawn(sample::run(Arc::clone(host)));
    host.spawn(pinning::run(Arc::clone(host)));
    host.spawn(guests::run(Arc::clone(host)));
    host.spawn(storage_tasks::disk_use::run(Arc::clone(host)));
    host.spawn(storage_tasks::filling::run(Arc::clone(host)));
    host.spawn(storage_tasks::sites::run(Arc::clone(host)));
    host.spawn(barriers::run(Arc::clone(host)));
    host.spawn(passthrough::run(Arc::clone(host)));
    host.spawn(maintenance::run(Arc::clone(host)));
    host.spawn(unmanaged::run(Arc::clone(host)));
    host.spawn(storage_tasks::image_cache::run(Arc::clone(host)));
    host.spawn(storage_tasks::backup_collection::run(Arc::clone(host)));
    host.spawn(storage_tasks::record_keeping::run(Arc::clone(host)));
    host.spawn(storage_tasks::base_collection::run(Arc::clone(host)));
    if host.config.qemu || host.config.test.is_some() {
        host.spawn(lease_relay::run(Arc::clone(host)));
    }
}
