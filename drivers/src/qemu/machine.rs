//! Chooses the parts of a machine that depend on the host where it boots, and records them for the processes that take over its memory.

use dunlin_model::Level;
use dunlin_model::capabilities::Accel;
use dunlin_model::vm::{AccelChoice, Arch, MachineType, VmSpec};
use serde_json::json;

use super::cpu::{self, RecordedCpu};
use super::fault::Fault;
use super::owner::Owner;
use super::pci::PciPorts;
use super::sockets::{Memory, Vcpus};
use super::tuning::{self, Tuning};
use super::{Site, command, emulator, fast_path, findings, probe, save, tap};
use crate::hypervisor::{Launch, LaunchDevice, LaunchMode};

/// The machine of a new process.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) accel: Accel,
    /// Name of the board with its version.
    pub(super) board: String,
    /// The value of `-cpu`.
    pub(super) cpu: String,
    pub(super) io_threads: u32,
    /// The last of these threads serves the SCSI controller.
    pub(super) has_scsi_thread: bool,
    pub(super) has_queue_reset: bool,
    pub(super) vhost_net: bool,
}

/// Follows what `pci` has recorded. For a guest that boots, adds the choices to it.
pub(super) async fn choose(site: &Site, launch: &Launch, pci: &mut PciPorts) -> Result<Machine, Fault> {
    let spec = &launch.spec;
    let (_, hardware) = emulator::for_guest(site, spec.arch()).await?;
    let recorded =
        pci.cpu.as_ref().map(|cpu| if cpu.accel == Accel::Kvm { AccelChoice::Kvm } else { AccelChoice::Tcg });
    let accel = choose_accel(site, spec, recorded.unwrap_or(spec.accel_choice())).await?;
    if launch.layout.is_none() && spec.machine.is_pc() {
        pci.isa_panic = hardware.lacks_pci_panic;
    }
    if launch.mode == LaunchMode::Boot && launch.level >= Level::RECORDED_CPUS {
        let cpu = pci.cpu.insert(RecordedCpu::new(spec, accel));
        if fast_path::of(site).await.newer_enlightenments {
            cpu.enlighten(spec);
        }
        if launch.level >= Level::LARGE_MACHINES {
            let has_pci_devices =
                launch.devices.iter().any(|device| matches!(device, LaunchDevice::Vfio { .. }));
            cpu.enlarge(spec, has_pci_devices, &hardware.cpu_features);
        }
        (pci.vcpus, pci.memory) = (Vcpus::of(spec), Memory::of(spec));
        if pci.taken.values().any(|device| pci.is_beyond_scan(device.port)) {
            pci.pvscsi_slot = spec.device_addresses().slots.remove("pvscsi0");
        }
        let tuning = pci.tuning.insert(Tuning::new(spec));
        for (index, (card, end)) in spec.nics.iter().zip(&launch.nics).enumerate() {
            tuning.add_nic(index, spec.machine != MachineType::Microvm && tap::takes_queues(end, card.model));
        }
    }
    let cpu = match &pci.cpu {
        Some(cpu) => cpu.option_on(&launch.cpu_features, &hardware.cpu_features).map_err(Fault::Refused)?,
        None => cpu::option(spec, accel),
    };
    Ok(Machine {
        accel,
        board: choose_board(hardware, launch, pci),
        cpu,
        // The guest does not see which thread serves its disks, so it can still migrate to and from any host.
        io_threads: if accel == Accel::Tcg && hardware.loses_interrupts {
            0
        } else if hardware.exports_from_threads {
            tuning::io_threads(spec)
        } else {
            spec.io_threads
        },
        has_scsi_thread: hardware.exports_from_threads,
        has_queue_reset: hardware.has_queue_reset,
        vhost_net: uses_vhost_net(site, pci).await,
    })
}

/// A guest without [`Tuning`] may use features that the kernel lacks. An emulated one must not be written to behind QEMU's back.
pub(super) async fn uses_vhost_net(site: &Site, pci: &PciPorts) -> bool {
    pci.tuning.is_some() && pci.is_on_kvm() && fast_path::of(site).await.vhost_net
}

async fn choose_accel(site: &Site, spec: &VmSpec, choice: AccelChoice) -> Result<Accel, Fault> {
    if choice == AccelChoice::Tcg {
        return Ok(Accel::Tcg);
    }
    if spec.arch().family() != site.config.arch {
        let refused =
            || Fault::Refused(format!("KVM on {} does not run {} guests", site.config.arch, spec.arch()));
        return (choice == AccelChoice::Any).then_some(Accel::Tcg).ok_or_else(refused);
    }
    let kvm = findings::kvm(site).await;
    match (kvm.usable, choice) {
        (true, _) => Ok(Accel::Kvm),
        (false, AccelChoice::Kvm) => Err(Fault::Refused(format!("KVM does not work here: {}", kvm.evidence))),
        (false, _) => Ok(Accel::Tcg),
    }
}

/// The board for a new process, with its version: that of the saved memory or of the migration, else the usual one.
/// If this QEMU does not know that, its latest version.
fn choose_board(hardware: &probe::Hardware, launch: &Launch, pci: &PciPorts) -> String {
    let versioned = command::versioned_board(launch.spec.machine);
    let saved = if let LaunchMode::Restore(file) = &launch.mode { save::board(file) } else { None };
    match saved.or_else(|| pci.board.clone()) {
        Some(board) => board,
        None if hardware.boards.contains(versioned) => versioned.to_owned(),
        None => launch.spec.machine.as_str().to_owned(),
    }
}

impl Owner {
    /// Asks QEMU for its board. This also works for a guest that an older agent has started.
    pub(super) async fn note_board(&mut self) -> Result<(), Fault> {
        let answer = self.qmp.run("qom-get", json!({ "path": "/machine", "property": "type" })).await?;
        let board = answer.as_str().and_then(|kind| kind.strip_suffix("-machine"));
        let other = board.filter(|board| *board != command::versioned_board(self.record.machine));
        self.record.pci.board = other.map(str::to_owned);
        Ok(())
    }

    /// Records the CPU of a guest that is about to boot, as QEMU has expanded it.
    pub(super) async fn record_cpu(&mut self, arch: Arch) -> Result<(), Fault> {
        // QEMU expands only the CPUs of x86, and hosts report only the features of their own.
        if !arch.is_x86() || !self.site.config.arch.is_x86() {
            return Ok(());
        }
        let has_kvm = findings::kvm(&self.site).await.usable;
        // A host with KVM does not know which features it can emulate.
        let Some(cpu) = self.record.pci.cpu.as_mut().filter(|cpu| has_kvm == (cpu.accel == Accel::Kvm))
        else {
            return Ok(());
        };
        let expansion =
            self.qmp.run("query-cpu-model-expansion", cpu::expansion_request(cpu.model())).await?;
        cpu.pin(&expansion);
        // QEMU leaves out what a named model has and the host lacks.
        let features = &cpu::features(&expansion) & &probe::hardware(&self.site).await.cpu_features;
        self.record.cpu_features = Vec::from_iter(features).join(" ");
        Ok(())
    }
}
