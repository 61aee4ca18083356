//! The arrangement of vCPUs in sockets, cores and threads, as the guest sees it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::spec::{CPUS, VmSpec};
use crate::Invalid;
use crate::invalid::in_range;

/// Arrangement of the vCPUs. Each socket has the same number of cores, which follows from the number of vCPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Topology {
    /// Number of sockets. Some systems and licences allow only a few.
    pub sockets: u32,
    /// Threads of each core.
    pub threads: u32,
}

impl Default for Topology {
    fn default() -> Self {
        Self { sockets: 1, threads: 1 }
    }
}

impl Topology {
    /// Is it the default, in which all vCPUs are cores of one socket?
    #[must_use]
    pub fn is_flat(&self) -> bool {
        *self == Self::default()
    }

    /// Cores of each socket if a VM has this many vCPUs. None if they cannot be arranged like that.
    #[must_use]
    pub fn cores(&self, cpus: u32) -> Option<u32> {
        let threads = self.sockets.checked_mul(self.threads).filter(|threads| *threads > 0)?;
        (cpus > 0 && cpus.is_multiple_of(threads)).then(|| cpus / threads)
    }
}

impl VmSpec {
    pub(super) fn validate_topology(&self) -> Result<(), Invalid> {
        let Topology { sockets, threads } = self.topology;
        in_range("spec.topology.sockets", sockets.into(), CPUS)?;
        in_range("spec.topology.threads", threads.into(), CPUS)?;
        if self.topology.cores(self.possible_cpus()).is_some() {
            return Ok(());
        }
        let problem = format!(
            "{} vCPUs cannot be divided into {sockets} sockets with {threads} threads a core",
            self.cpus
        );
        Err(Invalid::new("spec.topology", problem, "sockets and threads whose product divides spec.cpus"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;

    /// The number of cores follows from the number of vCPUs, and has to be whole.
    #[test]
    fn cores_follow_from_the_vcpus() {
        let check = |cpus, sockets, threads, cores, field: &str| {
            let topology = Topology { sockets, threads };
            let spec = VmSpec { cpus, topology, ..VmSpec::new(64) };
            assert_eq!(topology.cores(cpus), cores, "{spec:?}");
            assert_eq!(spec.validate().map_err(|e| e.field).err().unwrap_or_default(), field, "{spec:?}");
        };
        check(8, 1, 1, Some(8), "");
        check(8, 2, 2, Some(2), "");
        check(6, 2, 2, None, "spec.topology");
        check(8, 0, 1, None, "spec.topology.sockets");
        check(8, 65_536, 65_536, None, "spec.topology.sockets");
        let flat = VmSpec::new(64);
        assert!(!serde_json::to_string(&flat).expect("written").contains("topology"));
        let arranged = VmSpec { topology: Topology { sockets: 1, threads: 2 }, ..flat };
        assert_eq!(arranged.level(), Level::MORE_MACHINE);
    }
}
