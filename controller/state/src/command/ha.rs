//! [`HaChange`]: what the leader has found out about leases, power and storage.

use std::collections::BTreeSet;

use dunlin_model::bmc::BmcProblem;
use dunlin_model::cluster::ElectionReason;
use dunlin_model::ha::lease::{GuardedGuest, LeaseDaemon};
use dunlin_model::{ControllerId, Generation, HostId, Incarnation, Level, Name, TaskId, VmId};
use serde::{Deserialize, Serialize};

/// A step of high availability.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HaChange {
    /// A host's lease daemon renews this epoch. Without a daemon, the VMs of the host are no longer protected.
    ConfirmLease { host: HostId, session: u64, epoch: u64, daemon: Option<LeaseDaemon> },
    /// A host's lease daemon guards this guest, which is protected from now on. Refused if the VM has changed or migrates.
    ConfirmGuest { host: HostId, epoch: u64, generation: Generation, guest: GuardedGuest },
    /// A host has been silent for `silent_ms`, also in this storage pool: its epoch is not renewed any more, and the host is Down.
    /// Refused if it has a newer session or epoch.
    Revoke { host: HostId, session: u64, epoch: u64, pool: Name, silent_ms: u64 },
    /// The revocation has been in the pool for longer than the lease lasts: its protected VMs are taken from the host. `watchdog`: also
    /// for longer than a watchdog waits. Refused if the host has come back.
    Expire {
        host: HostId,
        epoch: u64,
        pool: Name,
        watchdog: bool,
        /// The VMs whose storage refuses the writes of the host.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        barred: BTreeSet<VmId>,
    },
    /// The host's BMC has reported that the power is off. Refused if the host has had a newer session.
    PoweredOff { host: HostId, session: u64 },
    /// The same after the leader has cut the power by itself. The task switches it on again, unless that has happened too often.
    PowerCycle { host: HostId, session: u64, task: TaskId },
    /// The heartbeat of a host that is down goes on, or has stopped. Refused if the host has had a newer session.
    Heartbeat { host: HostId, session: u64, goes_on: bool },
    /// The leader has not reached a controller for a while, or reaches it again.
    ControllerDown { id: ControllerId, is_down: bool },
    /// A controller has become the leader.
    Elected { id: ControllerId, term: u64, reason: ElectionReason },
    /// For each of these VMs, why it would not be restarted if its host failed. None: it would.
    Assessed { vms: Vec<(VmId, Option<String>)> },
    /// The host of a VM has been without one of its storage pools for `lost_ms`, while others have it. It is to end the guest.
    Evict { vm: VmId, incarnation: Incarnation, lost_ms: u64 },
    /// A host that has lost a SAN is to be shut out of these pools. A `Preempted` has to follow, since only a new epoch lets it in again.
    Preempt { host: HostId, epoch: u64, pools: BTreeSet<Name> },
    /// The `barred` pools refuse the writes of this epoch. The VMs whose SAN pools are all among them are evicted as by `Evict`.
    Preempted { host: HostId, epoch: u64, barred: BTreeSet<Name>, evictions: Vec<Eviction> },
    /// The result of a check of a host's BMC. Refused if the spec of the host has changed.
    BmcChecked { host: HostId, generation: Generation, problem: Option<BmcProblem>, detail: String },
}

/// A guest that is to end, because its host has lost one of its storage pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Eviction {
    /// Its VM.
    pub vm: VmId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// How long others have had the pool meanwhile.
    pub lost_ms: u64,
}

impl HaChange {
    /// The lowest feature level at which every controller knows this step.
    pub(super) const fn level(&self) -> Level {
        match self {
            Self::PowerCycle { .. } | Self::Heartbeat { .. } => Level::CAREFUL_FENCING,
            Self::ControllerDown { .. } => Level::CONTROLLER_HEALTH,
            Self::Elected { .. } => Level::ELECTION_EVENTS,
            Self::Assessed { .. } => Level::ASSESSMENTS,
            Self::Preempt { .. } | Self::Preempted { .. } => Level::PREEMPTIONS,
            _ => Level::HIGH_AVAILABILITY,
        }
    }
}
