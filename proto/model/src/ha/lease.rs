//! Leases: what the state knows of them, what hosts are told, and what they report.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{HostId, Incarnation, Name, PoolId, Revision, Timestamp, VmId};

/// Set in a heartbeat while no guest runs under the lease in that storage pool. The other bits are the time on the host's lease clock.
pub const HEARTBEAT_IDLE: u64 = 1 << 63;

/// How long a witness may take to bar a host, ms. Ceph needs about a second for 16 disks, and a second try continues the first.
pub const BAR_TIMEOUT_MS: u64 = 60_000;

/// The lease under which a host runs its highly available VMs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostLease {
    /// The epoch that the host may renew. It rises after a revocation or a preemption, and when the length of leases changes.
    pub epoch: u64,
    /// The host renews no lower epoch than this.
    pub confirmed_epoch: u64,
    /// The longest lease of the epochs since then, if that is not the cluster's setting, s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longest_s: Option<u32>,
    /// The lease daemon of the host. None: there is none, so its VMs are not protected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daemon: Option<LeaseDaemon>,
    /// Since when the host is silent, if its epoch was revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<Timestamp>,
    /// The storage pools in which its heartbeat has stopped. If there is any, controllers do not renew this epoch.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked_in: BTreeSet<Name>,
    /// The pools on a SAN from which the host is being shut out, because it has lost its paths. It gets a new epoch afterwards.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub preempted_in: BTreeSet<Name>,
    /// VMs that can neither execute nor write there any more, because the lease has run out. Empty once the host is back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub fenced: BTreeSet<VmId>,
    /// When the host was found to be off. None once it is back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub powered_off: Option<Timestamp>,
    /// The host is down, but its heartbeat in a storage pool goes on: only its agent or its network has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_heartbeat: bool,
    /// An admin has insisted that the host is off. It counts as off once its lease has run out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirmed_off: bool,
    /// When the host was last switched on again after an automatic fence.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub power_cycles: Vec<Timestamp>,
}

impl HostLease {
    /// Is nothing known of a lease? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// May the epoch never be renewed again?
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        !self.revoked_in.is_empty() || self.powered_off.is_some()
    }

    /// Is it proven that this VM can neither execute nor write on the host?
    #[must_use]
    pub fn has_fenced(&self, vm: VmId) -> bool {
        self.powered_off.is_some() || self.fenced.contains(&vm)
    }

    /// Does a hardware watchdog stand behind the lease daemon?
    #[must_use]
    pub fn has_watchdog(&self) -> bool {
        self.daemon.is_some_and(|daemon| daemon.watchdog)
    }
}

/// The daemon that freezes the guests of a host when its lease runs out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseDaemon {
    /// A hardware watchdog resets the machine if the daemon fails.
    #[serde(default)]
    pub watchdog: bool,
}

/// The terms on which the lease daemon guards a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestLease {
    /// The storage pool through which the lease can be renewed.
    pub pool: Name,
    /// The guest has disks on the network, whose connections are aborted when it is frozen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disconnect: bool,
}

/// The lease that a host is to renew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseOrder {
    /// Its epoch.
    pub epoch: u64,
    /// Its length, s. It is the same throughout an epoch.
    pub lease_s: u32,
}

/// What a host reports of its lease daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// None: the daemon does not answer, or cannot work.
    pub daemon: Option<LeaseDaemon>,
    /// The epoch that it renews.
    pub epoch: u64,
    /// Generation of the desired set that it follows. 0 if it has no guests.
    pub generation: Revision,
    /// The guests that it guards.
    pub guests: Vec<GuardedGuest>,
    /// The storage pools in which it cannot write its lease.
    #[serde(default)]
    pub failing_pools: BTreeSet<Name>,
}

/// A guest that is frozen if the lease of its host runs out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardedGuest {
    /// Its VM.
    pub vm: VmId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The terms.
    pub lease: GuestLease,
}

/// A renewal through the controllers. The request and the grant have the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// The epoch to renew.
    pub epoch: u64,
    /// When it was requested, ms on the host's lease clock.
    pub requested_ms: u64,
}

/// What a host is to do in a storage pool about another one that is silent. The response is that host's heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessRequest {
    /// The silent host.
    pub host: HostId,
    /// Name of the pool.
    pub pool: Name,
    /// UID of the pool, which its marker has to name.
    pub pool_uid: PoolId,
    /// The epochs whose revocation is to be written first.
    pub revoke: Vec<u64>,
    /// The storage is to refuse writes of the host. No lease is then read or written.
    pub bar: Option<BarRequest>,
}

/// The guests of a failed host whose writes a storage pool is to refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BarRequest {
    /// The revoked epoch of the host.
    pub epoch: u64,
    /// Their VMs.
    pub vms: BTreeSet<VmId>,
}
