//! Counters of single CPUs, disks and NICs. Unlike [loads](crate::load), hosts read them only on request.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::Name;
use crate::cpu_list::CpuList;

/// What a guest has used since its process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct GuestStatistics {
    /// CPU time of the process in user mode and in the guest.
    pub user_ms: u64,
    /// Its CPU time in the host's kernel.
    pub system_ms: u64,
    /// Its vCPUs, in order.
    pub vcpus: Vec<VcpuStatistics>,
    /// Its disks and CD drives.
    pub disks: BTreeMap<Name, DiskStatistics>,
    /// Those of its NICs that have an interface on the host.
    pub nics: Vec<NicStatistics>,
}

/// The thread of a vCPU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct VcpuStatistics {
    /// Its CPU time.
    pub cpu_ms: u64,
    /// The CPU on which it ran last.
    pub host_cpu: u32,
    /// The CPUs on which it may run.
    pub affinity: CpuList,
}

/// The requests of a guest to one disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DiskStatistics {
    /// Reads.
    pub read: IoCounters,
    /// Writes.
    pub write: IoCounters,
    /// Flushes, which have no bytes.
    pub flush: IoCounters,
}

/// Completed requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct IoCounters {
    /// Their number.
    pub requests: u64,
    /// Their data.
    pub bytes: u64,
    /// The sum of their durations.
    pub time_ns: u64,
}

/// The traffic of a NIC, as its guest sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct NicStatistics {
    /// Position of the NIC in the spec.
    pub index: u32,
    /// To the guest.
    pub received: PacketCounters,
    /// From the guest.
    pub sent: PacketCounters,
}

/// One direction of a network interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PacketCounters {
    /// Bytes that have passed.
    pub bytes: u64,
    /// Packets that have passed.
    pub packets: u64,
    /// Packets with errors.
    pub errors: u64,
    /// Packets that were dropped.
    pub dropped: u64,
}

/// The CPUs and the memory of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostStatistics {
    /// Its CPUs that are online.
    pub cpus: Vec<CpuTimes>,
    /// All memory.
    pub total_kib: u64,
    /// Unused memory.
    pub free_kib: u64,
    /// Cache of block devices.
    pub buffers_kib: u64,
    /// Cache of files.
    pub cached_kib: u64,
}

/// How a CPU has spent its time since the host booted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTimes {
    /// In programs and guests.
    pub user_ms: u64,
    /// In the kernel, including interrupts.
    pub kernel_ms: u64,
    /// Idle.
    pub idle_ms: u64,
    /// Idle while a task waited for storage.
    pub iowait_ms: u64,
}
