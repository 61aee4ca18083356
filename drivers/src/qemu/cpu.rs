//! The CPU of a guest, and the value of QEMU's option `-cpu`. Pure.
//!
//! The CPU is chosen when the guest boots, and recorded with its features. Each later process gets the same model, without the further
//! features of its host: the guest would begin to use them, and could not go back.

use std::collections::BTreeSet;

use dunlin_model::capabilities::Accel;
use dunlin_model::vm::{CpuLevel, GuestOs, Topology, VmSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The enlightenments of Hyper-V for Windows (QEMU's docs/system/i386/hyperv.rst). KVM implements these itself, on any CPU, and none
/// needs a stable TSC, so they do not limit where a guest migrates. Both hosts must have the same list, so it must not change.
const ENLIGHTENMENTS: [&str; 10] = [
    "hv-relaxed",
    "hv-vapic",
    "hv-spinlocks=0x1fff",
    "hv-vpindex",
    "hv-runtime",
    "hv-time",
    "hv-synic",
    "hv-stimer",
    "hv-reset",
    "hv-ipi",
];
/// Further ones, which not every kernel has. They are a part of the recorded CPU.
pub(super) const NEWER_ENLIGHTENMENTS: &str = "hv-tlbflush,hv-frequencies,hv-stimer-direct";
/// The APIC IDs that interrupts can address in eight bits. The next one is for broadcasts.
const XAPIC_IDS: u32 = 255;

/// The host's CPU with both, for a probe.
pub(super) fn with_all_enlightenments() -> String {
    format!("host,{},{NEWER_ENLIGHTENMENTS}", ENLIGHTENMENTS.join(","))
}

/// The CPU model of the spec, or the default.
pub(super) fn option(spec: &VmSpec, accel: Accel) -> String {
    let model = match spec.cpu_model_name() {
        "" => spec.arch().default_cpu(accel).to_owned(),
        // Without `enforce` QEMU would leave out what the accelerator lacks, and the guest would crash later.
        name if CpuLevel::named(name).is_some() => format!("{},enforce", spec.expanded_cpu_model()),
        _ => spec.cpu_model.clone(),
    };
    let mut parts: Vec<&str> = model.split(',').collect();
    if (spec.os, accel) == (GuestOs::Windows, Accel::Kvm) {
        // Before the flags of the spec, which override them.
        parts.splice(1..1, ENLIGHTENMENTS);
    }
    parts.join(",")
}

/// The CPU with which a guest has booted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordedCpu {
    pub(super) accel: Accel,
    option: String,
    /// KVM leaves the IOAPIC to QEMU. Only then does it offer the extended destination ID, without which Linux leaves CPUs with APIC
    /// IDs above 255 offline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_split_irqchip: bool,
}

impl RecordedCpu {
    pub(super) fn new(spec: &VmSpec, accel: Accel) -> Self {
        let mut cpu = Self { accel, option: option(spec, accel), has_split_irqchip: false };
        if accel != Accel::Kvm && CpuLevel::named(spec.cpu_model_name()) >= Some(CpuLevel::V3) {
            // TCG lets a guest enable XSAVE only if the CPU has one of its extensions (`cr4_reserved_bits` in QEMU). Linux hangs otherwise.
            cpu.add_defaults("+xsaveopt");
        }
        cpu
    }

    /// Adds [`NEWER_ENLIGHTENMENTS`] for Windows, unless its spec has a choice of its own, which may lack those that they build on.
    pub(super) fn enlighten(&mut self, spec: &VmSpec) {
        let has_choice = spec.cpu_model.contains("hv-") || spec.cpu_model.contains("hv_");
        if (spec.os, self.accel) == (GuestOs::Windows, Accel::Kvm) && !has_choice {
            self.add_defaults(NEWER_ENLIGHTENMENTS);
        }
    }

    /// Adapts the CPU to many vCPUs, and to PCI devices of the host. `offered` are the host's features.
    pub(super) fn enlarge(&mut self, spec: &VmSpec, has_pci_devices: bool, offered: &BTreeSet<String>) {
        if self.accel != Accel::Kvm || !spec.arch().is_x86() {
            return;
        }
        self.has_split_irqchip = highest_apic_id(spec) >= XAPIC_IDS;
        // With the 40 address bits of a named model, OVMF has no room for BARs of 64 GiB. Such guests never migrate live.
        if has_pci_devices && !matches!(self.model(), "host" | "max") {
            self.add_defaults(if offered.contains("pdpe1gb") {
                "host-phys-bits=on,+pdpe1gb"
            } else {
                "host-phys-bits=on"
            });
        }
    }

    pub(super) fn model(&self) -> &str {
        self.option.split(',').next().unwrap_or_default()
    }

    /// Adds flags before those of the spec, which override them.
    fn add_defaults(&mut self, flags: &str) {
        self.option.insert_str(self.model().len(), &format!(",{flags}"));
    }

    /// Keeps the identity of a CPU that is its host's own. `expansion` is the response to [`expansion_request`].
    pub(super) fn pin(&mut self, expansion: &Value) {
        if !matches!(self.model(), "host" | "max") {
            return;
        }
        for key in ["model-id", "stepping", "model", "family"] {
            match &expansion["model"]["props"][key] {
                Value::Number(number) => self.add_defaults(&format!("{key}={number}")),
                // This option has no escape for commas.
                Value::String(text) if !text.contains(',') => self.add_defaults(&format!("{key}={text}")),
                _ => {}
            }
        }
    }

    /// The option that gives a guest exactly the `recorded` features on a host with the `offered` ones.
    pub(super) fn option_on(&self, recorded: &str, offered: &BTreeSet<String>) -> Result<String, String> {
        let recorded: BTreeSet<String> = recorded.split_whitespace().map(str::to_owned).collect();
        if recorded.is_empty() || offered.is_empty() {
            return Ok(self.option.clone());
        }
        let missing: Vec<&str> = recorded.difference(offered).map(String::as_str).collect();
        if !missing.is_empty() {
            return Err(format!(
                "the guest was started with CPU features that this host lacks: {}",
                missing.join(", ")
            ));
        }
        Ok([&self.option]
            .into_iter()
            .chain(offered.difference(&recorded))
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(",-"))
    }
}

/// Threads and cores each take a whole number of bits (QEMU's include/hw/i386/topology.h).
fn highest_apic_id(spec: &VmSpec) -> u32 {
    let Topology { sockets, threads } = spec.guest_topology();
    let (sockets, threads) = (sockets.max(1), threads.max(1));
    let cores = spec.possible_cpus().div_ceil(sockets * threads).max(1);
    ((sockets - 1) * cores.next_power_of_two() + cores - 1) * threads.next_power_of_two() + threads - 1
}

/// The arguments of `query-cpu-model-expansion`. The process of a guest applies the flags of its own `-cpu` to the model.
pub(super) fn expansion_request(model: &str) -> Value {
    json!({ "type": "static", "model": { "name": model } })
}

/// The features in the response to that.
pub(super) fn features(expansion: &Value) -> BTreeSet<String> {
    let properties = expansion["model"]["props"].as_object().into_iter().flatten();
    properties.filter(|(_, value)| **value == true).map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_guests_get_what_they_need() {
        let enlarged = |cpus, sockets, model: &str, has_pci_devices| {
            let topology = Topology { sockets, threads: 1 };
            let spec = VmSpec { cpus, topology, cpu_model: model.to_owned(), ..VmSpec::new(64) };
            let mut cpu = RecordedCpu::new(&spec, Accel::Kvm);
            cpu.enlarge(&spec, has_pci_devices, &["pdpe1gb".to_owned()].into());
            (cpu.has_split_irqchip, cpu.option)
        };
        assert_eq!(enlarged(255, 1, "EPYC", false), (false, "EPYC".to_owned()));
        assert_eq!(
            enlarged(256, 1, "EPYC,-pdpe1gb", true),
            (true, "EPYC,host-phys-bits=on,+pdpe1gb,-pdpe1gb".to_owned())
        );
        // Each socket of 66 cores takes 128 IDs.
        assert_eq!(enlarged(198, 3, "host", true), (true, "host".to_owned()));
    }

    #[test]
    fn a_newer_host_gives_the_same_cpu_and_an_older_one_refuses() {
        let newer = json!({ "model": { "props": { "sse2": true, "avx2": true, "amx-tile": true, "mpx": false, "family": 6 } } });
        let mut cpu = RecordedCpu::new(&VmSpec::new(64), Accel::Kvm);
        cpu.pin(&json!({ "model": { "props": { "family": 6, "model": 85, "model-id": "Xeon Gold" } } }));
        let option = cpu.option_on("avx2 sse2", &features(&newer));
        assert_eq!(option.unwrap(), "host,family=6,model=85,model-id=Xeon Gold,migratable=on,-amx-tile");
        assert!(cpu.option_on("mpx sse2", &features(&newer)).unwrap_err().ends_with("lacks: mpx"));
    }
}
