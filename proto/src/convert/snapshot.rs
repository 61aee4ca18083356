//! Conversions of snapshots.

use dunlin_model::snapshot as model;
use dunlin_model::{Invalid, VmId};
use uuid::Uuid;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(SnapshotSpec { vm or VmId(Uuid::nil()), vm_name, memory, description, quiesce, copy_before_write });

records!([default] SnapshotStatus {
    phase,
    parent,
    taken as taken_ms,
    size,
    host,
    host_name,
    vm_spec,
    task,
    message,
    backup,
    name_in_vm,
    memory_disk,
    boot_entries,
});

records!([default] SnapshotSize { disk_bytes, memory_bytes });

choices!([default] SnapshotPhase { Creating, Ready, Failed, Deleting });
