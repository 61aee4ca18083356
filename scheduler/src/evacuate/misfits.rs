//! Explains why VMs could not be placed.

use std::collections::BTreeMap;

use dunlin_model::HostId;

use super::{Misfit, Table, Way};
use crate::decision;
use crate::request::Request;
use crate::snapshot::{HostIdx, ProfileIdx, Snapshot, TiesIdx, VmIdx};

/// What VMs have in common that get the same explanation: their requirements, the size of their disks, and the hosts to which they are
/// bound.
type Same = (ProfileIdx, TiesIdx, u64, Vec<Option<HostIdx>>);

/// The VMs that are left over, with reasons. VMs with the same requirements are evaluated once, and get the same reason.
pub(crate) fn misfits(snapshot: &Snapshot, hosts: &[HostIdx], left: &[VmIdx], way: Way) -> Vec<Misfit> {
    if left.is_empty() {
        return Vec::new();
    }
    let table = Table::new(snapshot.clone(), hosts, way);
    let mut closed = hosts.to_vec();
    closed.sort_unstable();
    let mut known: BTreeMap<Same, (bool, String)> = BTreeMap::new();
    let told = left.iter().map(|vm| {
        let row = snapshot.vm(*vm);
        let why = match (way, row.movable) {
            (Way::Alive, false) if row.tied.is_empty() => {
                (true, "it may not be moved while it runs".to_owned())
            }
            (Way::Alive, false) => (true, row.tied.clone()),
            _ => {
                let request = Request { closed: closed.clone(), ..table.request(*vm) };
                let pins = request.pins.iter().map(|pin| pin.host).collect();
                let same = known.entry((request.profile, request.ties, request.disks_mib, pins));
                same.or_insert_with(|| table.why(&request)).clone()
            }
        };
        misfit(snapshot, *vm, why)
    });
    told.collect()
}

pub(crate) fn misfit(snapshot: &Snapshot, vm: VmIdx, (alone, reason): (bool, String)) -> Misfit {
    let row = snapshot.vm(vm);
    let from = row.at.map_or(HostId(row.uid.0), |at| snapshot.host(at.host).uid);
    Misfit { vm: row.uid, vm_name: row.name.clone(), from, alone, reason }
}

impl Table {
    /// Does the VM fit nowhere even without the others, and why?
    fn why(&self, request: &Request) -> (bool, String) {
        let decision = decision::place(&self.fleet, request);
        match decision.fitting {
            0 => (true, decision.explain()),
            _ => (false, format!("the other VMs use the capacity it needs; {}", decision.explain())),
        }
    }
}
