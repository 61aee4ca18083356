//! The value of QEMU's option `-cpu`. Pure.

use dunlin_model::capabilities::Accel;
use dunlin_model::vm::{Arch, CpuLevel, GuestOs, VmSpec};

/// The default CPU model without KVM. It corresponds to x86-64-v2, runs under any accelerator, and never changes.
const DEFAULT_TCG: &str = "Nehalem";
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

/// The CPU model of the spec, or the default: the host's CPU with KVM, else a fixed model, since without KVM features cost the same.
pub(super) fn option(spec: &VmSpec, accel: Accel) -> String {
    let model = match (spec.cpu_model_name(), spec.arch, accel) {
        ("", Arch::I686, _) => "qemu32".to_owned(),
        ("", Arch::X86_64, Accel::Kvm) => "host,migratable=on".to_owned(),
        ("", Arch::X86_64, _) => DEFAULT_TCG.to_owned(),
        // Without `enforce` QEMU would leave out what the accelerator lacks, and the guest would crash later.
        (name, ..) if CpuLevel::named(name).is_some() => format!("{},enforce", spec.expanded_cpu_model()),
        _ => spec.cpu_model.clone(),
    };
    let mut parts: Vec<&str> = model.split(',').collect();
    if (spec.os, accel) == (GuestOs::Windows, Accel::Kvm) {
        // Before the flags of the spec, which override them.
        parts.splice(1..1, ENLIGHTENMENTS);
    }
    if accel != Accel::Kvm && CpuLevel::named(spec.cpu_model_name()) >= Some(CpuLevel::V3) {
        // TCG lets a guest enable XSAVE only if the CPU has one of its extensions (`cr4_reserved_bits` in QEMU). Linux hangs otherwise.
        parts.insert(1, "+xsaveopt");
    }
    parts.join(",")
}
