//! The driver for QEMU. It talks to QEMU by its machine protocol (QMP).
//!
//! The process of a guest leads a session of its own, and goes on when the agent ends. Each guest has one task, its
//! [`owner`](owner), which makes all changes of its state and receives all events. The verbs of the [`driver`] are messages
//! to this task. The guest's folder has a [`record`] of everything that QEMU cannot tell later; the rest is asked of QEMU.
//!
//! ```text
//!  start -> [coming up] -> owner runs -> process gone -> ended record -> forget
//!               |              ^  |
//!               v              |  v driver dropped, agent killed: the process goes on
//!            failed:        adopted by the next agent, from its folder, at the first verb
//!          nothing is left
//! ```
//! What a version of QEMU can do is found out by asking it, never by its number.

mod access;
mod activate;
mod adjust;
mod affinity;
mod agent;
mod aio_events;
mod block_nodes;
mod boot_file;
mod boot_order;
mod caching;
mod ceph_key;
mod change_log;
mod command;
pub(crate) mod confinement;
mod copy_before_write;
mod cpu;
mod dirty;
mod disk_chain;
mod disk_copy;
mod disk_device;
mod disk_move;
mod disk_options;
mod disk_server;
mod display_port;
mod driver;
mod emulator;
mod fast_path;
mod fault;
mod fd_sets;
mod fill;
mod findings;
mod firmware;
mod firmware_changes;
mod firmware_state;
mod first_variables;
mod floppy;
mod foreign;
mod fork;
mod gaps;
mod halt;
mod host_devices;
mod incoming;
pub(crate) mod kvm;
#[cfg(test)]
mod live;
mod lost_locks;
mod machine;
mod memory_tracking;
mod moved;
mod network_disk;
mod new_disk;
mod numa;
mod open_disk;
mod origin_map;
mod origins;
mod outgoing;
mod owner;
mod passes;
mod pci;
mod peek;
mod plug;
mod power;
mod probe;
mod program;
mod qmp;
mod record;
mod recover;
mod resize;
mod save;
mod screen;
mod scsi;
mod secure_boot_keys;
mod served_copy;
mod serving;
mod shared_folder;
mod snapshot;
mod snapshot_copy;
mod snapshot_files;
mod sockets;
mod start;
mod statistics;
mod tap;
mod tls;
mod tpm_probe;
mod tuning;
mod verb;
mod view;
pub mod wire;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dunlin_model::capabilities::DriverName;
use dunlin_model::causes::chain;
use dunlin_model::vm::Arch;
use dunlin_model::{Incarnation, VmId};
use tokio::sync::{OnceCell, broadcast, mpsc, oneshot, watch};
use tokio::time::timeout;

pub use self::change_log::drop_broken_logs;
pub use self::disk_chain::awaits_origin;
pub use self::disk_options::DiskFile;
pub use self::display_port::may_be_guest;
pub use self::firmware::has_uefi;
pub use self::firmware_state::boot_entries;
pub use self::new_disk::make_qcow2;
use self::owner::{Answer, Ask, State, Verb};
pub use self::pci::takes_nic;
use self::process::Process;
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Guest, Launch, Notice};
use crate::run_dir::RunDir;
use crate::{DriverError, process};

/// QEMU answers a command within milliseconds. On a host that swaps it may take long; beyond this it counts as hung.
const COMMAND_DEADLINE: Duration = Duration::from_secs(20);
/// A verb consists of a few commands, and may have to wait for the verb before it.
const VERB_DEADLINE: Duration = Duration::from_secs(60);
/// From the fork to the greeting of the monitor it takes 0.1 s on an idle host, and seconds when hundreds of guests start at once.
const GREETING_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline of a start. It begins anew as long as a restore reads memory.
const START_DEADLINE: Duration = Duration::from_secs(900);
/// How long a caller waits for a save. The save goes on, and the next call waits for it again.
const SAVE_DEADLINE: Duration = Duration::from_secs(3600);
/// How long the owner of a guest may take to kill its process. Then the driver kills it directly.
const KILL_PATIENCE: Duration = Duration::from_secs(2);
/// How long a killed process may take to end before it is abandoned. Closing a file on a silent NFS server takes minutes.
const ABANDON_AFTER: Duration = Duration::from_secs(4);
/// How long a killed process may take to end. One that waits for a broken disk cannot be killed at all.
const DEATH_DEADLINE: Duration = Duration::from_secs(30);
/// How many verbs may wait for one guest. The agent has one or two under way.
const ASKS_MAX: usize = 16;
/// How many notices are kept for a slow receiver. One that has missed some lists all guests instead.
const NOTICES_MAX: usize = 1024;

/// Paths that the driver uses on this host.
#[derive(Clone, Debug)]
pub struct QemuConfig {
    /// Folder for the driver's own files. The folders of guests are in `guests` below it.
    pub dir: PathBuf,
    /// The program of QEMU. Without a slash it is searched in PATH.
    pub binary: PathBuf,
    /// The architecture of the host, which that program runs.
    pub arch: Arch,
    /// The device of KVM.
    pub kvm: PathBuf,
}

impl QemuConfig {
    /// The usual program and device, with the driver's files in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), binary: program::find(), arch: Arch::NATIVE, kvm: "/dev/kvm".into() }
    }
}

/// The driver for QEMU. If it is dropped, its guests go on, and the next driver with the same `dir` finds them.
#[derive(Debug)]
pub struct Qemu {
    site: Arc<Site>,
    guests: Mutex<BTreeMap<VmId, Handle>>,
    adopted: OnceCell<()>,
}

/// What all guests share.
#[derive(Debug)]
struct Site {
    config: QemuConfig,
    notices: broadcast::Sender<Notice>,
    probed: findings::Probed,
    emulators: OnceCell<Vec<emulator::Installed>>,
    /// Held while the host is searched for unmanaged guests.
    looking: Arc<tokio::sync::Mutex<()>>,
}

/// What the driver has of one guest: the way to its owner, and its last known state.
#[derive(Clone, Debug)]
struct Handle {
    /// The incarnation with which it was started. After a hand-back the guest's own is higher.
    incarnation: Incarnation,
    dir: RunDir,
    /// The guest's folder, kept open so that [`RunDir::socket`] works.
    anchor: Arc<File>,
    asks: mpsc::Sender<Ask>,
    state: watch::Receiver<State>,
    process: Arc<OnceLock<Arc<Process>>>,
    agent: Arc<agent::Agent>,
    dirty: Arc<dirty::DirtyRate>,
}

impl Handle {
    fn guest(&self) -> Option<Guest> {
        self.state.borrow().guest()
    }

    fn has_ended(&self) -> bool {
        self.state.borrow().has_ended()
    }
}

fn fail(verb: &'static str, kind: DriverErrorKind, message: impl Into<String>) -> DriverError {
    DriverError::new(DriverName::Qemu, verb, kind, message)
}

impl Qemu {
    /// A driver that has not done anything yet. Its first verb takes over the guests of an earlier driver.
    #[must_use]
    pub fn new(config: QemuConfig) -> Self {
        let (notices, _) = broadcast::channel(NOTICES_MAX);
        let (probed, emulators, looking) = Default::default();
        let site = Arc::new(Site { config, notices, probed, emulators, looking });
        Self { site, guests: Mutex::default(), adopted: OnceCell::new() }
    }

    /// The folder of a VM, whether or not it has a process.
    fn dir_of(&self, vm: VmId) -> RunDir {
        RunDir::new(&self.site.config.dir, vm)
    }

    fn guests(&self) -> std::sync::MutexGuard<'_, BTreeMap<VmId, Handle>> {
        self.guests.lock().expect("no code panics while it holds this lock")
    }

    /// Takes over the guests that an earlier agent has started. Does so only once.
    async fn adopt(&self, verb: &'static str) -> DriverResult<()> {
        let adopt = || async {
            let handles = recover::adopt_all(&self.site).await?;
            self.guests().extend(handles);
            Ok(())
        };
        let failed = |e: crate::run_dir::RecordError| fail(verb, DriverErrorKind::Transient, chain(&e));
        self.adopted.get_or_try_init(adopt).await.map_err(failed).map(drop)
    }

    async fn handle(&self, vm: VmId, verb: &'static str) -> DriverResult<Handle> {
        self.adopt(verb).await?;
        let found = self.guests().get(&vm).cloned();
        found.ok_or_else(|| fail(verb, DriverErrorKind::NotFound, format!("there is no guest of VM {vm}")))
    }

    /// Sends a verb to the guest's owner and waits for its answer.
    async fn ask(&self, vm: VmId, verb: Verb, limit: Duration) -> DriverResult<Answer> {
        let name = verb.name();
        let handle = self.handle(vm, name).await?;
        let (reply, answer) = oneshot::channel();
        let gone = || fail(name, DriverErrorKind::NotFound, "the guest's process is gone");
        let told = timeout(limit, async {
            handle.asks.send(Ask { verb, reply }).await.map_err(|_| gone())?;
            answer.await.map_err(|_| gone())?
        });
        let late = || fail(name, DriverErrorKind::Deadline, format!("not done within {} s", limit.as_secs()));
        told.await.map_err(|_| late())?
    }

    async fn ask_guest(&self, vm: VmId, verb: Verb) -> DriverResult<Guest> {
        let name = verb.name();
        match self.ask(vm, verb, VERB_DEADLINE).await? {
            Answer::Guest(guest) => Ok(*guest),
            _ => Err(another(name)),
        }
    }

    /// Begins a start. If this incarnation is being started already, or runs, that one is returned.
    fn claim(&self, launch: Launch) -> DriverResult<Handle> {
        let mut guests = self.guests();
        if let Some(handle) = guests.get(&launch.vm)
            && stands_for(handle, launch.incarnation)?
        {
            return Ok(handle.clone());
        }
        let (handle, pending) = start::pending(&self.site, launch.vm, launch.incarnation)
            .map_err(|e| fail("start", DriverErrorKind::Transient, chain(&e)))?;
        guests.insert(launch.vm, handle.clone());
        tokio::spawn(start::bring_up(pending, launch));
        Ok(handle)
    }
}

fn another(verb: &'static str) -> DriverError {
    fail(verb, DriverErrorKind::Refused, "unexpected internal answer")
}

/// Whether this guest has the wanted incarnation. `false`: a new one may take its place. An error: it may not.
fn stands_for(handle: &Handle, wanted: Incarnation) -> DriverResult<bool> {
    if matches!(&*handle.state.borrow(), State::Failed(_)) {
        return Ok(false);
    }
    let has = handle.guest().map_or(handle.incarnation, |guest| guest.incarnation);
    match wanted.cmp(&has) {
        Ordering::Equal => Ok(true),
        Ordering::Greater if handle.has_ended() => Ok(false),
        Ordering::Greater => {
            let message = format!("a process of incarnation {has} still exists");
            Err(fail("start", DriverErrorKind::Busy, message))
        }
        Ordering::Less => {
            let message = format!("incarnation {wanted} is older than {has}, which was started here");
            Err(fail("start", DriverErrorKind::Refused, message))
        }
    }
}
