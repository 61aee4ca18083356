//! The state of a guest as its driver reports it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::{EndCause, SendProgress};
use dunlin_model::vm::{Built, Halt, VmSpec};
use dunlin_model::{Incarnation, Name, VmId};
use serde::{Deserialize, Serialize};

/// The state of a guest with a process, or of one that has ended and was not forgotten yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    /// The uid of its VM.
    pub vm: VmId,
    /// The name of its VM.
    pub name: Name,
    /// The incarnation of its process.
    pub incarnation: Incarnation,
    /// Whether it runs, is paused, migrates or has ended.
    pub run: Run,
    /// Process id. `None` for a simulated guest, and where the driver knows no process.
    pub pid: Option<u32>,
    /// Address and port of its display (VNC), if it has one.
    pub vnc: Option<String>,
    /// Where it takes a migration. Only set while it is `Incoming` and ready.
    pub endpoint: Option<Endpoint>,
    /// The state of its migration to another host, if one was begun.
    pub send: Option<Send>,
    /// Virtual size of each disk that is not shared, bytes, where the hypervisor reports it: the destination of a
    /// migration needs files of this size.
    pub disk_bytes: BTreeMap<Name, u64>,
    /// On which ports its devices are, in a format of the driver. `None` if a fresh start would put them there too. A
    /// process that is to take over its memory needs this.
    pub layout: Option<String>,
    /// The features of its CPU, separated by spaces. Empty: unknown.
    pub cpu_features: String,
    /// The number of its vCPUs, if that can change. A guest may release some and keep others, or release them long after it was asked.
    pub cpus: Option<u32>,
    /// The same for its memory, MiB.
    pub mem_mib: Option<u64>,
    /// Whether vCPUs ever ran in this process.
    pub ever_ran: bool,
    /// How often its machine was restarted in this process, by `reset` or in place of a power-off. Never falls.
    pub reboots: u32,
    /// When its vCPUs last began to run, ms since 1970 by this host's clock. After a migration, the time since the source's
    /// `stopped_at_ms` is the downtime, as far as both clocks agree.
    pub resumed_at_ms: Option<u64>,
    /// What has halted it, if it is `Paused` and no user has paused it.
    pub halted: Option<Halted>,
    /// The disk that is being moved to another file, or was moved, until [`Hypervisor::end_disk_move`](super::Hypervisor::end_disk_move).
    pub disk_move: Option<DiskMove>,
}

impl Guest {
    /// Completes the configuration of its process with what only the driver knows.
    #[must_use]
    pub fn describe(&self, built: Built) -> Built {
        Built {
            layout: self.layout.clone().unwrap_or_default(),
            cpu_features: self.cpu_features.clone(),
            cpus: self.cpus.unwrap_or(built.cpus),
            mem_mib: self.mem_mib.unwrap_or(built.mem_mib),
            ..built
        }
    }

    /// Whether its process is gone, or its guest has powered off.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        matches!(self.run, Run::Ended(..))
    }
}

/// The move of a guest's disk to another file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskMove {
    /// The name of the disk.
    pub disk: Name,
    /// The new file.
    pub path: PathBuf,
    /// How far the move is.
    pub state: DiskMoveState,
    /// Whether the guest is paused for the move, until it is told to switch or the move is ended.
    pub stands: bool,
}

/// How far the move of a disk is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskMoveState {
    /// So much is copied, percent. The guest runs and uses the old file.
    Copying(u32),
    /// All is copied, and everything the guest writes goes to both files. It runs and uses the old file.
    Ready,
    /// Both files have the same content, and the guest is paused.
    AtSwitchover {
        /// Since when, ms since 1970 by this host's clock.
        since_ms: u64,
    },
    /// The guest uses the new file.
    Moved,
    /// The copy failed or was cancelled, for this reason, and the guest keeps the old file. If it was paused for the
    /// move, it continues after [`Hypervisor::end_disk_move`](super::Hypervisor::end_disk_move).
    Failed(String),
}

/// Why a guest is paused that no user has paused, such as a full disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halted {
    /// What has halted it.
    pub halt: Halt,
    /// How often it was resumed since then and stopped again.
    pub tries: u32,
    /// When it last stopped, ms since 1970 by this host's clock.
    pub at_ms: u64,
}

impl Halted {
    /// A guest that has stopped just now. If it was halted for the same cause `before`, its tries are kept.
    #[must_use]
    pub(crate) fn by(halt: Halt, before: Option<&Self>, now_ms: u64) -> Self {
        match before {
            Some(before) if before.halt.cause == halt.cause => Self { halt, ..before.clone() },
            _ => Self { halt, tries: 0, at_ms: now_ms },
        }
    }

    /// A guest that was resumed and has stopped again: one more try.
    #[must_use]
    pub(crate) fn again(before: &Self, halt: Halt, now_ms: u64) -> Self {
        Self { halt, tries: before.tries.saturating_add(1), at_ms: now_ms }
    }
}

/// An unmanaged guest: it runs or is defined on this host, but belongs to no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Foreign {
    /// Its UUID. It becomes the uid of the VM when the guest is adopted.
    pub vm: VmId,
    /// Its name in the hypervisor.
    pub name: String,
    /// Whether it has a process.
    pub running: bool,
    /// Its configuration as the spec of a VM, or why it cannot be expressed as one.
    pub spec: Result<VmSpec, String>,
    /// Settings that the spec cannot express, in the order in which they were found. The guest keeps them while it runs.
    pub left_out: Vec<String>,
}

/// What a guest's process is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Run {
    /// Its vCPUs run.
    Running,
    /// Its vCPUs are stopped: by a user, or for the cause in [`Guest::halted`].
    Paused,
    /// It waits for a migration, or receives one.
    Incoming,
    /// A migration has arrived completely, and the vCPUs wait for `resume`.
    Arrived,
    /// Its vCPUs are stopped, because its migration to another host is at the switch-over or beyond.
    Outgoing,
    /// The process is gone, or its guest has powered off: the cause, and a description for users.
    Ended(EndCause, String),
}

/// The state of a migration to another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Send {
    /// Disks and memory are being copied while the guest runs.
    Copying(SendProgress),
    /// The guest is stopped, its disks are equal on both hosts, and `migrate_switch` may be called.
    AtSwitchover(SendProgress),
    /// Everything was sent. This process may only run again if `resume` is called after a hand-back.
    Sent(MigrationFigures),
    /// It failed or was cancelled before `migrate_switch`, for this reason. The guest continues as before.
    Cancelled(String),
    /// It failed after `migrate_switch`, for this reason. The guest is stopped here, with all its memory.
    Holding(String),
}

/// A change of a guest, sent when it happens. A receiver that lags has to call
/// [`Hypervisor::list`](super::Hypervisor::list), since it has missed changes.
#[derive(Clone, Debug)]
pub struct Notice {
    /// The guest as it is now.
    pub guest: Guest,
}
