//! The CPU models `x86-64-v2` to `x86-64-v4`: the levels of the x86-64 psABI, on CPUs of any vendor.
//!
//! QEMU has no such models. As in Proxmox VE, each is `qemu64` with more features.
//!
//! DECISION: they need no feature level. Older releases store any name of a model, and only hosts that report a model get its VMs.

use super::VmSpec;

/// QEMU's model on which all levels build.
pub const BASE_MODEL: &str = "qemu64";

/// A level of the x86-64 instruction set. Each has the features of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CpuLevel {
    /// SSE 4.2: since Nehalem and Opteron G4.
    V2,
    /// Also AES: since Westmere.
    V2Aes,
    /// Also AVX2: since Haswell and EPYC.
    V3,
    /// Also AVX-512: since Skylake servers and EPYC Genoa.
    V4,
}

impl CpuLevel {
    /// All levels, from the lowest.
    pub const ALL: [Self; 4] = [Self::V2, Self::V2Aes, Self::V3, Self::V4];

    /// The level of that name, in any letter case.
    #[must_use]
    pub fn named(model: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name().eq_ignore_ascii_case(model))
    }

    /// The name under which hosts report it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::V2 => "x86-64-v2",
            Self::V2Aes => "x86-64-v2-aes",
            Self::V3 => "x86-64-v3",
            Self::V4 => "x86-64-v4",
        }
    }

    /// What it has besides [`BASE_MODEL`], by the names that both QEMU and libvirt know.
    pub fn features(self) -> impl Iterator<Item = &'static str> {
        let added = |level| -> &[&str] {
            match level {
                Self::V2 => &["popcnt", "pni", "sse4.1", "sse4.2", "ssse3"],
                Self::V2Aes => &["aes"],
                Self::V3 => &["avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"],
                Self::V4 => &["avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"],
            }
        };
        Self::ALL.into_iter().filter(move |level| *level <= self).flat_map(added).copied()
    }
}

impl VmSpec {
    /// The CPU model without its flags, as hosts report it.
    #[must_use]
    pub fn cpu_model_name(&self) -> &str {
        let name = self.cpu_model.split(',').next().unwrap_or_default();
        CpuLevel::named(name).map_or(name, |level| level.name())
    }

    /// The CPU model with its flags, and with a level spelled out for the hypervisor.
    #[must_use]
    pub fn expanded_cpu_model(&self) -> String {
        let (name, flags) = self.cpu_model.split_at(self.cpu_model_name().len());
        let Some(level) = CpuLevel::named(name) else { return self.cpu_model.clone() };
        let features: Vec<&str> = level.features().collect();
        format!("{BASE_MODEL},+{}{flags}", features.join(",+"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A level is known in any letter case and keeps its flags. Other models stay as they are.
    #[test]
    fn levels_are_spelled_out() {
        let check = |model: &str, name: &str, expanded: &str| {
            let spec = VmSpec { cpu_model: model.to_owned(), ..VmSpec::new(64) };
            assert_eq!((spec.cpu_model_name(), spec.expanded_cpu_model().as_str()), (name, expanded));
        };
        let v2 = "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3";
        check("x86-64-v2", "x86-64-v2", v2);
        check("X86-64-v2-AES,+pcid", "x86-64-v2-aes", &format!("{v2},+aes,+pcid"));
        check("Nehalem,+aes", "Nehalem", "Nehalem,+aes");
        check("", "", "");
    }
}
