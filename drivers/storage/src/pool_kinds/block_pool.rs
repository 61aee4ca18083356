//! The leases, documents and barriers of the kinds of pools that have no directory.

use std::collections::BTreeSet;
use std::io;

use dunlin_model::ceph::CephPool;
use dunlin_model::desired::PoolOrder;
use dunlin_model::{HostId, PoolId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::ceph;
use super::san::San;
use crate::pools::barrier::Barrier;
use crate::pools::metadata::{Folder, Leases};

/// All that is needed to reach such a pool. The lease daemon stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockPool {
    Ceph(CephPool),
    San { wwid: String, pool: PoolId },
}

impl BlockPool {
    /// None: the pool is of another kind.
    pub fn of(order: &PoolOrder) -> Option<Self> {
        let san = order.san.as_ref().map(|lun| Self::San { wwid: lun.wwid.clone(), pool: order.uid });
        order.ceph.clone().map(Self::Ceph).or(san)
    }

    /// Opens the leases on this host. It may block.
    pub fn leases(&self, _own: HostId) -> io::Result<Box<dyn Leases>> {
        match self {
            Self::Ceph(pool) => Ok(Box::new(ceph::metadata::LeaseObjects(pool.clone()))),
            Self::San { wwid, pool } => Ok(Box::new(San::of(wwid).leases(*pool)?)),
        }
    }

    /// The documents of a VM or volume. Does no I/O.
    pub fn folder(&self, _own: HostId, owner: Uuid) -> Box<dyn Folder> {
        match self {
            Self::Ceph(pool) => Box::new(ceph::metadata::Object::new(pool, owner.to_string())),
            Self::San { wwid, .. } => Box::new(San::of(wwid).folder(owner)),
        }
    }

    /// The VMs and volumes that have documents. It may block.
    pub fn owners(&self) -> io::Result<Vec<Uuid>> {
        match self {
            Self::Ceph(pool) => ceph::metadata::owners(pool),
            Self::San { wwid, .. } => San::of(wwid).owners().map(Vec::from_iter),
        }
    }

    /// The VMs and volumes that have disks or drafts. It may block.
    pub fn owners_of_disks(&self) -> io::Result<BTreeSet<Uuid>> {
        match self {
            Self::Ceph(pool) => ceph::Rbd(pool.clone()).owners(),
            Self::San { wwid, .. } => San::of(wwid).owners_of_disks(),
        }
    }

    /// Is a guest known to have a disk of this owner open? A SAN does not show that, and is not adopted while guests can write to it. It may block.
    pub fn is_in_use(&self, owner: Uuid) -> io::Result<bool> {
        match self {
            Self::Ceph(pool) => ceph::Rbd(pool.clone()).is_in_use(owner),
            Self::San { .. } => Ok(false),
        }
    }

    pub fn barrier(&self) -> Box<dyn Barrier> {
        match self {
            Self::Ceph(pool) => Box::new(ceph::blocklist::Blocklist(pool.clone())),
            Self::San { wwid, .. } => Box::new(San::of(wwid)),
        }
    }
}

/// See [`FolderByKind`](crate::pools::metadata::FolderByKind).
pub fn folder(order: &PoolOrder, own: HostId, owner: Uuid) -> Option<Box<dyn Folder>> {
    Some(BlockPool::of(order)?.folder(own, owner))
}
