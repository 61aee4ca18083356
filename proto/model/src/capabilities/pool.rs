//! What a host reports about each storage pool.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::is_zero;
use crate::{HostId, Name, PoolId};

/// Share of a file system that backups, images, copies and migrations leave free, percent, because the disks of VMs grow.
pub const FREE_MIN_PERCENT: u64 = 10;

/// A storage pool as one host sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostPool {
    /// UID of the pool.
    pub uid: PoolId,
    /// The host that prepared the directory, as the marker in it says. None: there is no marker. Of a pool of LUNs this host itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared_by: Option<HostId>,
    /// Size of the file system, MiB.
    pub total_mib: u64,
    /// Free space when last reported, MiB.
    pub free_mib: u64,
    /// Sizes of all disks and volumes on the host together, MiB. Only in the pool `local`; determined when that is read.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub promised_mib: u64,
    /// Why the host cannot use the pool; empty if it can, or could if the directory were prepared.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Deleted volumes and VMs that this host was told of, and of which nothing is left in the pool.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub discarded: BTreeSet<Uuid>,
    /// The host's requests for the lock of a pool on a SAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<crate::san::LockReport>,
    /// LUNs of the pool, if it has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub luns: Vec<Lun>,
    /// When any host last met missing or damaged data of backups in the pool, by the clock of the storage. None: not since the last
    /// verification began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage_met: Option<crate::Timestamp>,
    /// Changes with the list of backups in a followed pool. Only its keeper reports one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub backups_version: String,
    /// Data in the pool that no object needs. None: the host is not its keeper, or has not searched it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftovers: Option<crate::pool_leftovers::Leftovers>,
    /// Problems that do not keep the host from using the pool, such as Ceph's failed health checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The SAN has proven that it can refuse the writes of a failed host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_barrier: bool,
    /// The host runs a part of the storage, such as a monitor or an OSD of Ceph.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_server: bool,
}

/// A LUN of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lun {
    /// Its number.
    pub number: u16,
    /// Its size, MiB.
    pub size_mib: u64,
    /// The volume that it is. Determined when the pool is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Name>,
    /// Size of its sectors, bytes, if that is 4096. None: 512.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sector_bytes: Option<u32>,
}

impl HostPool {
    /// Does Ceph hold back the requests for this pool? Its warning alone may be about another.
    #[must_use]
    pub fn is_full_in_ceph(&self) -> bool {
        self.free_mib == 0 && self.warnings.iter().any(|warning| warning.ends_with("POOL_FULL"))
    }

    /// An empty report about a pool.
    #[must_use]
    pub const fn new(uid: PoolId) -> Self {
        Self {
            uid,
            prepared_by: None,
            total_mib: 0,
            free_mib: 0,
            promised_mib: 0,
            problem: String::new(),
            discarded: BTreeSet::new(),
            lock: None,
            luns: Vec::new(),
            damage_met: None,
            backups_version: String::new(),
            leftovers: None,
            warnings: Vec::new(),
            has_barrier: false,
            is_server: false,
        }
    }

    /// Can VMs on this host use the pool?
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.problem.is_empty() && self.prepared_by.is_some()
    }

    /// Is there too little free space for more backups?
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.free_mib < self.total_mib / 100 * FREE_MIN_PERCENT
    }
}
