//! The lease daemon: its threads, its socket, and the file by which it finds its guests again.
//!
//! One thread enforces the leases, one serves the agent, one stores the table, and each storage pool has one, since a pool may hang.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::ha::lease::LeaseReport;
use rustix::fs::{FlockOperation, flock};
use rustix::mm::{MlockAllFlags, mlockall};
use thiserror::Error;

use super::files::{LeaseFolder, Renewal};
use super::guard::{Guard, Stored};
use super::link::{FOLDER, socket_in};
use super::now_ms;
use super::order::Request;

/// Longest pause of the enforcing thread while all guests run. Its timer does not count the time in which the machine is suspended.
const ENFORCE_EVERY: Duration = Duration::from_secs(1);
/// The same while a guest has no lease: it has to be seen frozen before the watchdog is fed.
const FROZEN_EVERY: Duration = Duration::from_millis(50);
/// How often the table is stored, ms. A daemon that restarts loses so much of the lease, which has to be well below the shortest one.
const STORE_EVERY: Duration = Duration::from_secs(2);
/// How long the agent may take to send a request or to read the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest request, bytes: an order for 10,000 VMs.
const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// Stack of each thread, bytes. No call is deep.
const STACK_BYTES: usize = 256 << 10;

/// The configuration of the daemon.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data folder of the agent.
    pub data_dir: PathBuf,
    /// The watchdog of this machine. A device that does not exist counts as none.
    pub watchdog: Option<PathBuf>,
}

/// Why the daemon does not start.
#[derive(Debug, Error)]
pub enum Error {
    /// Another one has the lock.
    #[error("another lease daemon uses {0}")]
    InUse(PathBuf),
    /// Its folder, its socket or a thread cannot be made, or its table cannot be read.
    #[error("{path}: {source}")]
    Io {
        /// Its folder.
        path: PathBuf,
        /// The error of the system.
        #[source]
        source: io::Error,
    },
}

/// A running daemon. Its threads end with the process.
#[derive(Debug)]
pub struct Daemon {
    folder: PathBuf,
    guard: Mutex<Guard>,
    /// Notified when the table has changed in a way that has to be enforced now.
    changed: Condvar,
    /// The pools that have a thread.
    renewed: Mutex<BTreeSet<Name>>,
    /// The report of the table that is stored. Held while the table is written.
    stored: Mutex<Option<LeaseReport>>,
    /// The folder, locked.
    anchor: File,
}

impl Daemon {
    /// Takes over the guests of an earlier daemon, and starts the threads.
    pub fn start(config: Config) -> Result<Arc<Self>, Error> {
        let folder = config.data_dir.join(FOLDER);
        let failed = |source| Error::Io { path: folder.clone(), source };
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(failed)?;
        let anchor = File::open(&folder).map_err(failed)?;
        flock(&anchor, FlockOperation::NonBlockingLockExclusive).map_err(|_| Error::InUse(folder.clone()))?;
        // Only pages that are in use: the program is large, and this daemon needs little of it.
        if let Err(error) = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        {
            tracing::warn!(%error, "cannot lock memory: on a host that swaps, guests may be frozen late");
        }
        let socket = socket_in(&anchor);
        // It is left over, or missing.
        let _ = std::fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket).map_err(failed)?;
        let guard = Mutex::new(Guard::resume(load(&folder).map_err(failed)?, config.watchdog));
        let (changed, renewed, stored) = Default::default();
        let daemon = Arc::new(Self { folder: folder.clone(), guard, changed, renewed, stored, anchor });
        daemon.spawn("enforce", Self::enforce).map_err(failed)?;
        daemon.spawn("store", Self::keep_stored).map_err(failed)?;
        daemon.spawn("serve", move |daemon| daemon.serve(&listener)).map_err(failed)?;
        Ok(daemon)
    }

    /// Prepares for the end of the process. Guests stay as they are.
    pub fn stop(&self) {
        let _ = std::fs::remove_file(socket_in(&self.anchor));
        self.guard().stop();
    }

    fn guard(&self) -> MutexGuard<'_, Guard> {
        self.guard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: &Arc<Self>, name: &str, work: impl FnOnce(&Arc<Self>) + Send + 'static) -> io::Result<()> {
        let daemon = Arc::clone(self);
        let work = move || {
            // A daemon that lacks a thread must not go on answering as if it worked.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&daemon))).is_err() {
                std::process::abort();
            }
        };
        std::thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(work).map(drop)
    }

    fn enforce(self: &Arc<Self>) {
        let mut guard = self.guard();
        loop {
            let now_ms = now_ms();
            let next_ms = guard.enforce(now_ms);
            self.start_renewals(&guard);
            let all_run = guard
                .table
                .guests()
                .values()
                .all(|guest| matches!(guest.verdict(now_ms), super::table::Verdict::Run { .. }));
            let pause = if all_run { ENFORCE_EVERY } else { FROZEN_EVERY };
            let pause = next_ms.map_or(pause, |next_ms| pause.min(Duration::from_millis(next_ms - now_ms)));
            guard = self.changed.wait_timeout(guard, pause).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Starts a thread for each pool that has guests and none yet.
    fn start_renewals(self: &Arc<Self>, guard: &Guard) {
        let mut renewed = self.renewed.lock().unwrap_or_else(PoisonError::into_inner);
        for pool in guard.table.guests().values().map(|guest| &guest.terms.lease.pool) {
            if !renewed.contains(pool) {
                let own = pool.clone();
                // If it cannot be started, that is tried again with the next round.
                renewed.extend(
                    self.spawn("renew", move |daemon| daemon.keep_renewed(&own)).ok().map(|()| pool.clone()),
                );
            }
        }
    }

    /// Renews the lease through a pool for as long as that has guests.
    fn keep_renewed(&self, pool: &Name) {
        let mut has_failed = false;
        loop {
            let guard = self.guard();
            let Some(((terms, root), epoch)) = guard.guest_in(pool).zip(guard.table.epoch()) else { break };
            // Through the guest's own mounts, so that this daemon need not be in the mount namespace of the agent.
            let (directory, uid) = (root.join(terms.path.trim_start_matches('/')), terms.pool_uid);
            let (host, number, every_ms) = (epoch.host, epoch.number, epoch.timing.renew_every_ms());
            drop(guard);
            let begun_ms = now_ms();
            let renewal =
                LeaseFolder::open(&directory, uid).and_then(|folder| folder.renew(host, number, begun_ms));
            match &renewal {
                Ok(Renewal::Renewed) => self.guard().table.renew(number, Some(pool), begun_ms),
                Ok(Renewal::Revoked) => {
                    self.guard().table.revoke(number, pool);
                    self.changed.notify_one();
                }
                Err(error) if !has_failed => {
                    tracing::warn!(%pool, %error, "cannot renew the lease through a storage pool");
                }
                Err(_) => {}
            }
            has_failed = renewal.is_err();
            std::thread::sleep(Duration::from_millis(
                (begun_ms + every_ms).saturating_sub(now_ms()).min(every_ms),
            ));
        }
        self.renewed.lock().unwrap_or_else(PoisonError::into_inner).remove(pool);
    }

    fn serve(&self, listener: &UnixListener) {
        loop {
            match listener.accept() {
                Ok((stream, _)) => {
                    if let Err(error) = self.respond(stream) {
                        tracing::warn!(%error, "a request of the agent has failed");
                    }
                }
                // It may have run out of descriptors.
                Err(_) => std::thread::sleep(FROZEN_EVERY),
            }
        }
    }

    fn respond(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let mut text = Vec::new();
        (&stream).take(REQUEST_BYTES_MAX).read_to_end(&mut text)?;
        let request: Request = serde_json::from_slice(&text)?;
        let mut guard = self.guard();
        guard.take(&request, now_ms());
        let report = guard.report();
        drop(guard);
        // The leader may rely only on what a restarted daemon would know too.
        if self.stored.lock().unwrap_or_else(PoisonError::into_inner).as_ref() != Some(&report) {
            self.changed.notify_one();
            self.store()?;
        }
        stream.write_all(&serde_json::to_vec(&report)?)
    }

    fn keep_stored(self: &Arc<Self>) {
        loop {
            std::thread::sleep(STORE_EVERY);
            let has_guests = {
                let mut guard = self.guard();
                guard.forget_ended();
                !guard.table.guests().is_empty()
            };
            if has_guests && let Err(error) = self.store() {
                tracing::warn!(%error, "cannot store the table of guests");
            }
        }
    }

    /// Not durably: a crash of the machine ends the guests too.
    fn store(&self) -> io::Result<()> {
        let mut stored = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        let (table, report) = {
            let guard = self.guard();
            (guard.stored(), guard.report())
        };
        let (file, beside) = (self.folder.join(TABLE), self.folder.join("table.new"));
        std::fs::write(&beside, serde_json::to_vec(&table)?)?;
        std::fs::rename(beside, file)?;
        *stored = Some(report);
        Ok(())
    }
}

/// Name of the file with the table.
const TABLE: &str = "table.json";

fn load(folder: &Path) -> io::Result<Stored> {
    match std::fs::read(folder.join(TABLE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::default()),
        // Only a crash of the machine leaves it damaged.
        read => Ok(serde_json::from_slice(&read?).unwrap_or_default()),
    }
}
