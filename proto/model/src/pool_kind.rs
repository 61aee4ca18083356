//! The kinds of storage pools, with a table of what each of them is and can do. Code about pools asks this table, unless it is about one
//! kind alone.

use std::fmt;

use crate::ceph::CephPool;
use crate::iscsi::IscsiTarget;
use crate::nfs::NfsShare;
use crate::s3::S3Bucket;
use crate::san::SanLun;

/// The kind of a pool, with the settings that only this kind has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind<'a> {
    /// The storage of each host itself. Only the pool `local` is of this kind.
    Local,
    /// A directory that administrators mount on the hosts.
    Directory,
    /// An NFS share that the hosts mount.
    Nfs(&'a NfsShare),
    /// An iSCSI target, whose LUNs are the volumes.
    Iscsi(&'a IscsiTarget),
    /// A pool in Ceph, whose RBD images are the volumes.
    Ceph(&'a CephPool),
    /// A LUN on a SAN, whose logical volumes are the volumes.
    San(&'a SanLun),
    /// An S3 bucket, which holds only backups.
    S3(&'a S3Bucket),
}

/// An operation that some pools support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolVerb {
    /// Keep backups of VMs.
    Backups,
    /// Clone VMs that have disks there.
    Clones,
    /// Make disks of VMs.
    Disks,
    /// Download volumes from it.
    Download,
    /// Move everything in it to another pool, or from another pool to it.
    Drain,
    /// Grow volumes.
    Grow,
    /// Limit how much may be promised, and raise an alarm when it is nearly full.
    Limits,
    /// Keep images with disks that build on them.
    LinkedDisks,
    /// Move single disks into it or out of it.
    Moves,
    /// Recover VMs from it after the cluster was lost.
    Recovery,
    /// Take snapshots of its disks.
    Snapshots,
    /// Upload volumes to it.
    Upload,
    /// Have volumes.
    Volumes,
}

/// What follows from the kind of a pool.
#[derive(Clone, Copy, Debug)]
pub struct PoolFacts {
    /// Operations that it supports.
    pub verbs: &'static [PoolVerb],
    /// All hosts find the same data in it. If not, each host has storage of its own.
    pub is_for_all_hosts: bool,
    /// Its volumes are files in a directory.
    pub has_directory: bool,
    /// The hosts mount the directory themselves.
    pub is_mounted: bool,
    /// For the refusal of other operations: the reason, which follows the name of the pool, and which pools support them. Empty if all are
    /// supported.
    pub refusal: [&'static str; 2],
}

impl PoolFacts {
    /// Every verb writes to the pool or needs its disks, so a followed pool has none.
    pub(crate) const fn if_followed(self, is_followed: bool) -> Self {
        let refusal = ["belongs to another cluster, and is read-only here", "a pool of this cluster"];
        if is_followed { Self { verbs: &[], refusal, ..self } } else { self }
    }
}

/// A directory that all hosts share supports all operations.
const DIRECTORY: PoolFacts = PoolFacts {
    verbs: &[
        PoolVerb::Backups,
        PoolVerb::Clones,
        PoolVerb::Disks,
        PoolVerb::Download,
        PoolVerb::Drain,
        PoolVerb::Grow,
        PoolVerb::Limits,
        PoolVerb::LinkedDisks,
        PoolVerb::Moves,
        PoolVerb::Recovery,
        PoolVerb::Snapshots,
        PoolVerb::Upload,
        PoolVerb::Volumes,
    ],
    is_for_all_hosts: true,
    has_directory: true,
    is_mounted: false,
    refusal: ["", ""],
};

/// Operations on files that only one host has.
const OF_ONE_HOST: &[PoolVerb] = &[
    PoolVerb::Clones,
    PoolVerb::Disks,
    PoolVerb::Download,
    PoolVerb::Grow,
    PoolVerb::Moves,
    PoolVerb::Snapshots,
    PoolVerb::Upload,
    PoolVerb::Volumes,
];

/// Operations on volumes that Dunlin manages without a file system.
const OF_BLOCK_STORAGE: &[PoolVerb] = &[
    PoolVerb::Clones,
    PoolVerb::Disks,
    PoolVerb::Download,
    PoolVerb::Drain,
    PoolVerb::Grow,
    PoolVerb::Limits,
    PoolVerb::LinkedDisks,
    PoolVerb::Moves,
    PoolVerb::Recovery,
    PoolVerb::Snapshots,
    PoolVerb::Upload,
    PoolVerb::Volumes,
];

/// The kind of a pool, by its spec or its order, which have the same fields for that.
macro_rules! kind_of {
    ($is_local:expr, $pool:expr) => {
        $is_local
            .then_some(PoolKind::Local)
            .or($pool.ceph.as_ref().map(PoolKind::Ceph))
            .or($pool.san.as_ref().map(PoolKind::San))
            .or($pool.s3.as_deref().map(PoolKind::S3))
            .or($pool.iscsi.as_ref().map(PoolKind::Iscsi))
            .or($pool.nfs.as_ref().map(PoolKind::Nfs))
            .unwrap_or(PoolKind::Directory)
    };
}
pub(crate) use kind_of;

impl PoolKind<'_> {
    /// The table of kinds.
    #[must_use]
    pub const fn facts(self) -> PoolFacts {
        match self {
            Self::Local => PoolFacts {
                verbs: OF_ONE_HOST,
                is_for_all_hosts: false,
                refusal: ["is the storage of each host itself", "a pool with a directory that hosts share"],
                ..DIRECTORY
            },
            Self::Directory => DIRECTORY,
            Self::Nfs(_) => PoolFacts { is_mounted: true, ..DIRECTORY },
            Self::Ceph(_) => PoolFacts {
                verbs: OF_BLOCK_STORAGE,
                has_directory: false,
                refusal: ["has RBD images, and no files", "a pool with a directory"],
                ..DIRECTORY
            },
            Self::San(_) => PoolFacts {
                verbs: OF_BLOCK_STORAGE,
                has_directory: false,
                refusal: ["has logical volumes, and no files", "a pool with a directory"],
                ..DIRECTORY
            },
            Self::S3(_) => PoolFacts {
                verbs: &[PoolVerb::Backups],
                has_directory: false,
                refusal: ["holds only backups", "a pool for disks"],
                ..DIRECTORY
            },
            Self::Iscsi(_) => PoolFacts {
                verbs: &[PoolVerb::Volumes],
                has_directory: false,
                refusal: ["has LUNs, and no files", "a pool with a directory"],
                ..DIRECTORY
            },
        }
    }

    /// Private, because a followed pool supports less than its kind: others call `can` of a spec or an order.
    fn can(self, verb: PoolVerb) -> bool {
        self.facts().verbs.contains(&verb)
    }

    /// Can backups be read from such a pool?
    #[must_use]
    pub fn has_backups(self) -> bool {
        self.can(PoolVerb::Backups)
    }

    /// Does Dunlin create volumes in it that are not files?
    #[must_use]
    pub fn is_block_storage(self) -> bool {
        self.can(PoolVerb::Disks) && !self.facts().has_directory
    }

    /// Can a pool of this kind be changed to the other kind? Earlier reports of hosts would be taken for reports about the new storage, and
    /// have the same meaning only if both kinds are directories.
    #[must_use]
    pub fn can_become(self, other: Self) -> bool {
        let is_same = std::mem::discriminant(&self) == std::mem::discriminant(&other);
        is_same || self.facts().has_directory && other.facts().has_directory
    }
}

impl fmt::Display for PoolKind<'_> {
    /// What the hosts mount or open, in the form that users write.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("the storage of each host"),
            Self::Directory => f.write_str("a directory"),
            Self::Nfs(share) => write!(f, "{share}"),
            Self::Iscsi(target) => write!(f, "{target}"),
            Self::Ceph(pool) => write!(f, "rbd://{pool}"),
            Self::San(lun) => write!(f, "LUN {}", lun.wwid),
            Self::S3(bucket) => write!(f, "{bucket}"),
        }
    }
}

impl PoolVerb {
    /// Name of the operation in the status of pools.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Backups => "backups",
            Self::Clones => "clones",
            Self::Disks => "disks",
            Self::Download => "download",
            Self::Drain => "drain",
            Self::Grow => "grow",
            Self::Limits => "limits",
            Self::LinkedDisks => "linked_disks",
            Self::Moves => "moves",
            Self::Recovery => "recovery",
            Self::Snapshots => "snapshots",
            Self::Upload => "upload",
            Self::Volumes => "volumes",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share() -> NfsShare {
        "nas:/vms".parse().unwrap()
    }

    fn target() -> IscsiTarget {
        "iscsi://nas/iqn.2026-01.org.example:tank".parse().unwrap()
    }

    /// Every kind that lacks an operation has a reason, and names pools that support it.
    #[test]
    fn a_refusal_has_a_reason() {
        let (share, target) = (share(), target());
        let kinds = [PoolKind::Local, PoolKind::Directory, PoolKind::Nfs(&share), PoolKind::Iscsi(&target)];
        for kind in kinds {
            let PoolFacts { verbs, refusal, .. } = kind.facts();
            let has_all = verbs.len() == DIRECTORY.verbs.len();
            assert!(refusal.iter().all(|words| words.is_empty() == has_all), "{kind:?}");
        }
    }

    /// A directory can become an NFS share. A pool of LUNs never becomes a directory, nor the reverse.
    #[test]
    fn only_directories_change() {
        let (share, target) = (share(), target());
        assert!(PoolKind::Directory.can_become(PoolKind::Nfs(&share)));
        assert!(PoolKind::Iscsi(&target).can_become(PoolKind::Iscsi(&target)));
        assert!(!PoolKind::Iscsi(&target).can_become(PoolKind::Directory));
        assert!(!PoolKind::Nfs(&share).can_become(PoolKind::Iscsi(&target)));
    }
}
