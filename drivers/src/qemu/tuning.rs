//! The defaults for speed that depend on a VM's spec. Pure.

use std::collections::BTreeMap;

use dunlin_model::capabilities::Accel;
use dunlin_model::vm::{DiskBus, GuestOs, MachineType, VmSpec};
use serde::{Deserialize, Serialize};

/// Most queues of a NIC. Each has a thread in the host's kernel, and buffers in the guest.
const NIC_QUEUES_MAX: u32 = 8;
/// Entries of a NIC's receive queues: the most that QEMU allows. With its default of 256, bursts of small packets are dropped.
const RECEIVE_QUEUE_ENTRIES: u32 = 1024;
/// Most I/O threads of a VM whose spec names no number. A busy one polls, and so takes a whole CPU.
const DEFAULT_IO_THREADS_MAX: usize = 4;

/// What a guest sees of these defaults. It is chosen when the guest boots, and is a part of its layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tuning {
    /// Queues of each disk: one for each vCPU at boot.
    queues: u32,
    /// Queues of the NICs that have several, by their indexes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    nic_queues: BTreeMap<usize, u32>,
}

impl Tuning {
    pub(super) const fn new(spec: &VmSpec) -> Self {
        Self { queues: spec.cpus, nic_queues: BTreeMap::new() }
    }

    /// Chooses the queues of a new NIC.
    pub(super) fn add_nic(&mut self, index: usize, is_multiqueue: bool) {
        self.nic_queues.remove(&index);
        self.nic_queues
            .extend((is_multiqueue && self.queues > 1).then_some((index, self.queues.min(NIC_QUEUES_MAX))));
    }

    pub(super) fn nic_queues(&self, index: usize) -> u32 {
        self.nic_queues.get(&index).map_or(1, |queues| NIC_QUEUES_MAX.min(*queues))
    }

    /// Options of QEMU with their values. Those of `-global` also apply to devices that are plugged in later.
    pub(super) fn options(
        &self,
        spec: &VmSpec,
        accel: Accel,
        has_queue_reset: bool,
    ) -> Vec<(&'static str, String)> {
        let mut globals = vec![format!("virtio-net-device.rx_queue_size={RECEIVE_QUEUE_ENTRIES}")];
        // QEMU has this feature and only newer kernels do. A guest that used it could not migrate to vhost-net of the others.
        globals.extend(has_queue_reset.then(|| "virtio-net-device.queue_reset=off".to_owned()));
        if spec.machine != MachineType::Microvm {
            globals.extend(
                ["virtio-blk-device.num-queues", "virtio-scsi-device.num_queues"]
                    .map(|name| format!("{name}={}", self.queues)),
            );
        }
        // Windows then uses the timers of Hyper-V, which need no exit to QEMU, and gets no burst of missed ticks.
        let is_windows = (spec.os, accel) == (GuestOs::Windows, Accel::Kvm);
        globals.extend(is_windows.then(|| "kvm-pit.lost_tick_policy=discard".to_owned()));
        globals
            .into_iter()
            .map(|global| ("-global", global))
            .chain(is_windows.then(|| ("-machine", "hpet=off".to_owned())))
            .collect()
    }
}

/// The interrupt vectors of a NIC with several queues: two for each, one for its control queue and one for its configuration.
pub(super) fn nic_vectors(queues: usize) -> Option<usize> {
    (queues > 1).then_some(2 * queues + 2)
}

/// The I/O threads of the spec, or else one for each virtio disk and SCSI controller, but no more than vCPUs.
pub(super) fn io_threads(spec: &VmSpec) -> u32 {
    if spec.io_threads > 0 || spec.machine == MachineType::Microvm {
        return spec.io_threads;
    }
    let on = |bus| spec.disks.iter().filter(|disk| disk.bus == bus).count();
    // At least one, for disks that are plugged in later.
    let devices = (on(DiskBus::Virtio) + on(DiskBus::Scsi).min(1)).clamp(1, DEFAULT_IO_THREADS_MAX);
    u32::try_from(devices).unwrap_or(1).min(spec.cpus)
}
