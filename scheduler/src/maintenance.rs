//! Chooses the hosts that can be out of service at the same time: their VMs fit on the others, and some of those may still fail.

use crate::admit::may_fail;
use crate::budget::Budgets;
use crate::evacuate::{Evacuation, depart};
use crate::snapshot::{HostIdx, Snapshot};

/// The hosts of one wave.
#[derive(Clone, Debug)]
pub struct Wave {
    /// How many of the candidates are in it: the first ones.
    pub width: usize,
    /// Where their VMs go. If it has misfits, not even the first candidate can be emptied.
    pub evacuation: Evacuation,
    /// Whether enough other hosts may fail meanwhile.
    pub is_safe: bool,
}

/// The widest wave of the first candidates after which `failures` hosts may still fail. If there is none, the first candidate alone.
#[must_use]
pub fn widest(snapshot: &Snapshot, candidates: &[HostIdx], failures: u32, budgets: &Budgets) -> Wave {
    let wave = |width: usize| {
        let hosts = &candidates[..width.min(candidates.len())];
        let evacuation = depart(snapshot, hosts, budgets);
        let is_safe = evacuation.misfits.is_empty() && {
            let mut rest = snapshot.clone();
            carry_out(&mut rest, &evacuation);
            hosts.iter().for_each(|host| rest.remove_host(*host));
            may_fail(&rest, failures)
        };
        Wave { width: hosts.len(), evacuation, is_safe }
    };
    // The fewer hosts are out, the more room is left, so a binary search works.
    let widths: Vec<usize> = (2..=candidates.len()).collect();
    wave(1 + widths.partition_point(|width| wave(*width).is_safe))
}

/// Moves the VMs in the snapshot as the evacuation would.
pub fn carry_out(snapshot: &mut Snapshot, evacuation: &Evacuation) {
    for step in evacuation.waves.iter().flat_map(|wave| &wave.moves) {
        if let Some(vm) = snapshot.find_vm(step.vm) {
            snapshot.move_to(vm, step.location);
        }
    }
}
