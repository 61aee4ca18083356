//! Finds the best CPU model that all hosts support, so that VMs with it can migrate between all of them.
//!
//! A VM that sees its host's own CPU can migrate only to hosts with all features of that CPU. With a simpler model it can migrate to more
//! hosts. The models here are the levels of the x86-64 psABI. Programs are built for these levels, and
//! CPUs of all vendors reach them, so a VM can start on any of them. A running one stays with its vendor.

use dunlin_model::Name;
use dunlin_model::capabilities::{Accel, DriverName};
use dunlin_model::host::Host;
use dunlin_model::vm::cpu_features::{INSTRUCTIONS, MITIGATIONS, MODEL_BYTES_MAX};
use serde::Serialize;

/// The models, the best first, with what a guest gets. Those of Intel are for hosts before release 0.4, which report no levels.
pub const MODELS: [(&str, &str); 7] = [
    ("x86-64-v4", "x86-64-v4"),
    ("x86-64-v3", "x86-64-v3"),
    ("x86-64-v2-aes", "x86-64-v2, and AES"),
    ("x86-64-v2", "x86-64-v2"),
    ("Westmere", "x86-64-v2, and AES"),
    ("Nehalem", "x86-64-v2"),
    ("qemu64", "x86-64-v1"),
];

/// The best CPU model that every host supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Baseline {
    /// The model, with the mitigations and further instructions that all hosts have. None: no host supports KVM, or the hosts have no model in common.
    pub model: Option<String>,
    /// What a guest gets with it.
    pub level: &'static str,
    /// The next better model, and the hosts that do not support it.
    pub better: Option<(&'static str, Vec<Name>)>,
}

/// Considers only x86 hosts that can run VMs with KVM. Emulated CPUs can be of any model, and KVM on Arm has only the host's own.
pub fn baseline<'a>(hosts: impl Iterator<Item = &'a Host>) -> Baseline {
    let real = hosts.filter_map(|host| {
        let driver = host.status.capabilities.driver(DriverName::Qemu)?;
        (driver.can_run(Accel::Kvm) && host.status.capabilities.native_arch().is_x86())
            .then_some((host, driver))
    });
    let mut real: Vec<_> = real.collect();
    real.sort_by(|(a, _), (b, _)| a.metadata.name.cmp(&b.metadata.name));
    let mut better = None;
    for (model, level) in MODELS {
        let without = real.iter().filter(|(_, driver)| !driver.cpu_models.contains(model));
        let without: Vec<Name> = without.map(|(host, _)| host.metadata.name.clone()).collect();
        if without.is_empty() && !real.is_empty() {
            let common = MITIGATIONS
                .into_iter()
                .chain(INSTRUCTIONS)
                .filter(|flag| real.iter().all(|(_, driver)| driver.cpu_features.contains(*flag)));
            let add = |model: String, flag| {
                Some(format!("{model},+{flag}")).filter(|more| more.len() <= MODEL_BYTES_MAX).unwrap_or(model)
            };
            return Baseline { model: Some(common.fold(model.to_owned(), add)), level, better };
        }
        better = Some((model, without)).filter(|(_, without)| !without.is_empty());
    }
    Baseline { model: None, level: "", better }
}
