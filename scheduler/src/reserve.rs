//! Decides whether the hosts that are on are enough. Power saving switches hosts on until they are, and none off unless they stay so.

use dunlin_model::numbers::plural;

use crate::admit::may_fail;
use crate::evacuate::is_open;
use crate::snapshot::{HostIdx, Snapshot};

/// Above this use of the CPUs or the memory of all hosts that are on, percent, another one is needed before a peak finds none.
const USE_MAX_PERCENT: u64 = 80;

/// What is kept beyond the room that VMs take.
#[derive(Clone, Copy, Debug)]
pub struct Reserve {
    /// Number of empty hosts.
    pub ready_hosts: u32,
    /// Number of hosts that may fail at once.
    pub failures: u32,
}

impl Reserve {
    /// Why the hosts that take VMs are too few. None if they are enough.
    #[must_use]
    pub fn shortage(self, snapshot: &Snapshot) -> Option<String> {
        let open: Vec<HostIdx> =
            snapshot.hosts().map(|(at, _)| at).filter(|at| is_open(snapshot, *at)).collect();
        if open.iter().filter(|host| snapshot.room(**host).vms.is_empty()).count() < self.ready_hosts as usize
        {
            return Some(format!("{} must be empty and ready", plural(self.ready_hosts, "host")));
        }
        let (mut used, mut capacity) = ([0_u64; 2], [0_u64; 2]);
        for host in open {
            let physical = snapshot.host(host).physical;
            capacity = [capacity[0] + physical.cpu_milli, capacity[1] + physical.mem_mib];
            for load in snapshot.room(host).vms.iter().filter_map(|vm| snapshot.vm(*vm).load) {
                let cpu_milli = load.cpu_mean_milli.saturating_add(load.cpu_unmet_milli);
                used = [used[0].saturating_add(cpu_milli), used[1].saturating_add(load.mem_mib)];
            }
        }
        let is_scarce = |at: &usize| used[*at].saturating_mul(100) > capacity[*at] * USE_MAX_PERCENT;
        if let Some(at) = (0..2).find(is_scarce) {
            return Some(format!("VMs use more than {USE_MAX_PERCENT} % of the {}", ["CPUs", "memory"][at]));
        }
        (!may_fail(snapshot, self.failures))
            .then(|| format!("{} must be able to fail", plural(self.failures, "host")))
    }
}
