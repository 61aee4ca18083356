//! The space that disks take in their storage, as hosts measure it on request. None of it is stored.

use schemars::JsonSchema;
use serde::Serialize;
use uuid::Uuid;

use crate::vm::DiskFormat;
use crate::{Kind, Name};

/// Asks for the space that the disks of a VM take, or a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskUsageRequest {
    /// Vm or Volume.
    pub kind: Kind,
    /// Its name or uid.
    pub name: String,
}

/// The space that disks take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DiskUsages {
    /// Those that Dunlin keeps: no LUNs, and no disks that are given by a path or a URL.
    pub disks: Vec<DiskUsage>,
}

/// The space that one disk takes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DiskUsage {
    /// Name of the disk or volume.
    pub name: Name,
    /// It was taken out of the VM.
    pub kept: bool,
    /// None: it could not be measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<DiskSpace>,
    /// Why it could not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

/// What a host has measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DiskSpace {
    /// The size that a guest sees. None: the disk has no data yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
    /// What it takes with its snapshots, without replicas and without the image that it builds on.
    pub used_bytes: u64,
}

/// Where a host finds a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDisk {
    /// UID of its VM or volume.
    pub owner: Uuid,
    /// Its name in the VM. None: it is a volume.
    pub name: Option<Name>,
    /// None: it is on the host.
    pub pool: Option<Name>,
    /// The format in its spec.
    pub format: DiskFormat,
}
