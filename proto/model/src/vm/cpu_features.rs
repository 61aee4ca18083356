//! The CPU features that a guest needs wherever its memory goes.

use super::{Arch, Vm};
use crate::capabilities::{Accel, HostCapabilities};

/// Longest CPU model with its flags, bytes.
pub const MODEL_BYTES_MAX: usize = 255;

/// Instructions that no level of x86-64 includes, the most useful first. Programs look for them, as for AES-GCM, hashes and random numbers.
pub const INSTRUCTIONS: [&str; 16] = [
    "pclmulqdq",
    "pdpe1gb",
    "rdtscp",
    "rdrand",
    "adx",
    "sha-ni",
    "smep",
    "smap",
    "erms",
    "vaes",
    "vpclmulqdq",
    "fsgsbase",
    "rdseed",
    "gfni",
    "fsrm",
    "invpcid",
];

/// Features with which a guest defends itself against speculative execution attacks, or learns that it need not. Source: QEMU's
/// docs/system/cpu-models-x86.rst.inc. All of them fit into one CPU model.
pub const MITIGATIONS: [&str; 20] = [
    "pcid",
    "spec-ctrl",
    "stibp",
    "ssbd",
    "md-clear",
    "flush-l1d",
    "ibpb",
    "ibrs",
    "amd-stibp",
    "amd-ssbd",
    "virt-ssbd",
    "amd-no-ssb",
    "ibpb-brtype",
    "sbpb",
    "verw-clear",
    "arch-capabilities",
    "rdctl-no",
    "ibrs-all",
    "mds-no",
    "taa-no",
];

/// A feature of CPUs. Hypervisors and the kernel have different names for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CpuFeature<'a> {
    /// As the VM's driver reports it.
    Driver(&'a str),
    /// As in `/proc/cpuinfo`, which also has flags that come and go with the kernel.
    Kernel(&'a str),
    /// The vendor, which KVM shows to a guest whatever its model. Its kernel has chosen system calls and mitigations by that.
    Vendor(&'a str),
}

impl Vm {
    /// What the guest may have seen of the CPU of `host`.
    #[must_use]
    pub fn seen_cpu_features<'a>(&'a self, host: &'a HostCapabilities) -> Vec<CpuFeature<'a>> {
        let spec = &self.spec;
        let has_kvm = host.driver(spec.driver).is_some_and(|driver| driver.can_run(Accel::Kvm));
        let is_on_kvm = has_kvm && spec.accel.allows(Accel::Kvm) && host.is_native(spec.arch());
        let vendor =
            (is_on_kvm && !host.cpu_vendor.is_empty()).then_some(CpuFeature::Vendor(&host.cpu_vendor));
        vendor.into_iter().chain(self.seen_flags(host)).collect()
    }

    /// The recorded ones, or else all of `host` if the guest has that host's own CPU.
    fn seen_flags<'a>(&'a self, host: &'a HostCapabilities) -> Vec<CpuFeature<'a>> {
        if let Some(built) = self.status.built.as_ref().filter(|built| !built.cpu_features.is_empty()) {
            return built.cpu_features.split(' ').map(CpuFeature::Driver).collect();
        }
        let spec = self.told();
        let model = spec.cpu_model_name();
        // Without a model, QEMU uses the host's CPU if the guest runs on a real one.
        let is_hosts = matches!(model, "host" | "max") || model.is_empty() && spec.arch() != Arch::I686;
        let is_hosts = is_hosts && host.is_native(spec.arch());
        match host
            .driver(spec.driver)
            .filter(|driver| is_hosts && driver.can_run(Accel::Kvm) && spec.accel.allows(Accel::Kvm))
        {
            None => Vec::new(),
            Some(driver) if driver.cpu_features.is_empty() => {
                host.cpu_features.iter().map(|name| CpuFeature::Kernel(name)).collect()
            }
            Some(driver) => driver.cpu_features.iter().map(|name| CpuFeature::Driver(name)).collect(),
        }
    }
}
