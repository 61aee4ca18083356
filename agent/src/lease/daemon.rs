//! The lease daemon: its threads, its socket, and the file by which it finds its guests again.
//!
//! One thread enforces the leases, one serves the agent, one stores the table, and each storage pool has one, since a pool may hang.

mod heartbeat;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::ha::lease::LeaseReport;
use dunlin_pki::Machine;
use rustix::fs::{FlockOperation, flock};
use rustix::mm::{MlockAllFlags, mlockall};
use thiserror::Error;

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
const REQUEST_BYTES_MAX: u64 = 16 << 20;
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
    #[error("another lease daemon is using {0}")]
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
    /// The pools that have a thread, and whether the last heartbeat there was for a guest.
    renewed: Mutex<BTreeMap<Name, bool>>,
    /// The report of the table that is stored. Held while the table is written.
    stored: Mutex<Option<LeaseReport>>,
    /// The stored table may have guests or heartbeats, so it has to be written once more after they have ended.
    has_stored_work: AtomicBool,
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
        let stored = load_own(&config.data_dir, &Machine::this(&config.data_dir, "")).map_err(failed)?;
        let guard = Mutex::new(Guard::resume(stored, config.watchdog));
        let (changed, renewed, stored) = Default::default();
        let has_stored_work = AtomicBool::new(true);
        let daemon = Arc::new(Self {
            folder: folder.clone(),
            guard,
            changed,
            renewed,
            stored,
            has_stored_work,
            anchor,
        });
        daemon.spawn("enforce", Self::enforce).map_err(failed)?;
        daemon.spawn("store", Self::keep_stored).map_err(failed)?;
        daemon.spawn("serve", move |daemon| daemon.serve(&listener)).map_err(failed)?;
        Ok(daemon)
    }

    /// Prepares for the end of the process. Guests stay as they are.
    pub fn stop(&self) {
        let _ = std::fs::remove_file(socket_in(&self.anchor));
        self.guard().stop();
        self.await_idle_heartbeats();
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
            self.start_heartbeats(&guard);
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

    fn serve(self: &Arc<Self>, listener: &UnixListener) {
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

    fn respond(self: &Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let mut text = Vec::new();
        (&stream).take(REQUEST_BYTES_MAX).read_to_end(&mut text)?;
        let request: Request = serde_json::from_slice(&text)?;
        let mut guard = self.guard();
        guard.take(&request, now_ms());
        self.start_heartbeats(&guard);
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
            let has_work = {
                let mut guard = self.guard();
                guard.forget_ended();
                guard.has_work()
            };
            if (has_work || self.has_stored_work.load(Ordering::Relaxed))
                && let Err(error) = self.store()
            {
                tracing::warn!(%error, "cannot store the table of guests");
            }
        }
    }

    /// Not durably: a crash of the machine ends the guests too.
    fn store(&self) -> io::Result<()> {
        let mut stored = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        let (table, report, has_work) = {
            let guard = self.guard();
            (guard.stored(), guard.report(), guard.has_work())
        };
        let (file, beside) = (self.folder.join(TABLE), self.folder.join("table.new"));
        std::fs::write(&beside, serde_json::to_vec(&table)?)?;
        std::fs::rename(beside, file)?;
        *stored = Some(report);
        self.has_stored_work.store(has_work, Ordering::Relaxed);
        Ok(())
    }
}

/// Name of the file with the table.
/// `charts/debian/prerm` looks for guests in this file.
const TABLE: &str = "table.json";

fn load(folder: &Path) -> io::Result<Stored> {
    match std::fs::read(folder.join(TABLE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::default()),
        // Only a crash of the machine leaves it damaged.
        read => Ok(serde_json::from_slice(&read?).unwrap_or_default()),
    }
}

/// The same without the heartbeats of another machine: a copy would make its original look alive after that has died.
fn load_own(data_dir: &Path, machine: &Machine) -> io::Result<Stored> {
    let mut stored = load(&data_dir.join(FOLDER))?;
    if machine.check(data_dir).is_err() {
        stored.heartbeats.clear();
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_machine_writes_no_heartbeats() {
        let (data, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let uid = uuid::Uuid::nil();
        let heartbeat = serde_json::json!({"host": uid, "pool_uid": uid, "path": "/srv", "every_ms": 1000});
        let table = serde_json::json!({"heartbeats": {"shared": heartbeat}});
        std::fs::create_dir(data.path().join(FOLDER)).unwrap();
        std::fs::write(data.path().join(FOLDER).join(TABLE), table.to_string()).unwrap();
        let original = Machine::this(data.path(), "10.0.0.1");
        original.store(data.path());
        let heartbeats = |machine| load_own(data.path(), &machine).unwrap().heartbeats.len();
        assert_eq!([original, Machine::this(other.path(), "10.0.0.2")].map(heartbeats), [1, 0]);
    }
}
