//! In which order the hosts of a source can be emptied, if each then joins the cluster and takes the VMs of later ones.

use dunlin_model::HostId;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::source::{SourceHost, SourcePlan, SourceWave, StayingHost};
use dunlin_model::vm::Vm;
use dunlin_scheduler::admit::may_fail;
use dunlin_scheduler::group::batch;
use dunlin_scheduler::snapshot::{Amounts, HostEntry, VmEntry};
use dunlin_scheduler::{Placer, Request, Snapshot, place};
use uuid::Uuid;

use super::FleetView;

/// A host of a source, and what leaves it.
#[derive(Debug)]
pub struct OldHost {
    pub host: SourceHost,
    /// Number of the VMs that leave it.
    pub vms: u64,
    /// Those of them that need a host, as the cluster would have them.
    pub running: Vec<Vm>,
    /// Why it does not become empty when they have left.
    pub kept_by: Option<String>,
}

/// The hosts with the least to move come first, since each that joins makes room for more. Another order may succeed where this one fails.
/// `fits` is only about CPUs, memory and what else hosts must have.
pub fn source_waves(fleet: &FleetView<'_>, hosts: &[OldHost]) -> SourcePlan {
    let mut trial = Trial::new(fleet);
    let (mut waiting, kept): (Vec<&OldHost>, Vec<&OldHost>) =
        hosts.iter().partition(|old| old.kept_by.is_none());
    waiting.sort_by_cached_key(|old| {
        (old.running.iter().map(|vm| vm.spec.mem_mib).sum::<u64>(), &old.host.name)
    });
    let mut plan = SourcePlan { fits: true, ..SourcePlan::default() };
    while let Some(wave) = trial.wave(&mut waiting, true).or_else(|| trial.wave(&mut waiting, false)) {
        plan.waves.push(wave);
    }
    for old in waiting.into_iter().chain(kept) {
        let misfit = trial.take(&old.running, false).err();
        plan.fits &= misfit.is_none();
        let reason = misfit.or_else(|| old.kept_by.clone()).unwrap_or_default();
        plan.staying.push(StayingHost { host: old.host.name.clone(), reason });
    }
    SourcePlan { has_spare: may_fail(&trial.snapshot, 1), ..plan }
}

struct Trial {
    snapshot: Snapshot,
    placer: Placer,
    /// What a host that joins is taken to be like: the largest one that takes VMs.
    model: Option<HostEntry>,
}

impl Trial {
    fn new(fleet: &FleetView<'_>) -> Self {
        let snapshot = fleet.mirror();
        let is_open = |host: &&Host| host.status.phase == HostPhase::Up && !host.spec.cordoned;
        let largest = fleet.state.hosts().filter(is_open).max_by_key(|host| host.status.capabilities.mem_mib);
        let model = largest.map(|host| HostEntry::from_model(host, &snapshot.policy));
        Self { snapshot, placer: Placer::new(), model }
    }

    /// Empties the next hosts, and has them join. A wave that gives up the spare host has only one, to keep that time short.
    fn wave(&mut self, waiting: &mut Vec<&OldHost>, with_spare: bool) -> Option<SourceWave> {
        let first = waiting.iter().position(|old| self.take(&old.running, with_spare).is_ok())?;
        let later = waiting[first + 1..].iter();
        let more = later.take_while(|old| with_spare && self.take(&old.running, true).is_ok()).count();
        let emptied: Vec<&OldHost> = waiting.drain(first..=first + more).collect();
        emptied.iter().for_each(|old| self.join(&old.host));
        Some(SourceWave {
            hosts: emptied.iter().map(|old| old.host.name.clone()).collect(),
            vms: emptied.iter().map(|old| old.vms).sum(),
            has_spare: with_spare,
        })
    }

    /// Places all of these VMs, or else none and says why.
    fn take(&mut self, vms: &[Vm], with_spare: bool) -> Result<(), String> {
        let snapshot = &mut self.snapshot;
        let added: Vec<_> = vms.iter().map(|vm| snapshot.add_vm(&VmEntry::from_model(vm))).collect();
        let requests: Vec<Request> = added.iter().map(|vm| Request::start(snapshot, *vm)).collect();
        let reason = match batch(snapshot, &mut self.placer, &requests).iter().position(Option::is_none) {
            Some(at) => format!(
                "no host can take {}: {}",
                vms[at].short_name(),
                place(snapshot, &requests[at]).reason()
            ),
            None if with_spare && !may_fail(snapshot, 1) => "no host would be left to spare".to_owned(),
            None => return Ok(()),
        };
        added.into_iter().for_each(|vm| snapshot.remove_vm(vm));
        Err(reason)
    }

    fn join(&mut self, host: &SourceHost) {
        let Some(model) = &self.model else { return };
        let number = self.snapshot.host_slots();
        let name = format!("joined-{number}").parse().expect("it is a valid name");
        let physical = Amounts::new(u64::from(host.cpus) * 1_000, host.mem_mib);
        let entry = model.similar(
            HostId(Uuid::from_u64_pair(u64::MAX, number as u64)),
            name,
            physical,
            &self.snapshot.policy,
        );
        self.snapshot.add_host(&entry);
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::cluster::BalanceMode;
    use dunlin_model::vm::{VmSpec, VmStatus};
    use dunlin_model::{Labels, Metadata, Timestamp, VmId};

    use super::*;
    use crate::balance_tests::Fleet;

    /// A host of the size of the cluster's three, with VMs of so many MiB.
    fn old(number: u64, sizes_mib: &[u64]) -> OldHost {
        let vm = |(mem_mib, index): (&u64, u64)| {
            let (name, uid) =
                (format!("vm-{number}-{index}").parse().unwrap(), Uuid::from_u64_pair(9 + number, index));
            let metadata = Metadata::new(name, VmId(uid), Labels::new());
            Vm { metadata, spec: VmSpec::new(*mem_mib).into(), status: VmStatus::default() }
        };
        let host = SourceHost { name: format!("esx{number}"), cpus: 2, mem_mib: 4_096 };
        OldHost {
            host,
            vms: sizes_mib.len() as u64,
            running: sizes_mib.iter().zip(0..).map(vm).collect(),
            kept_by: None,
        }
    }

    fn plan(hosts: &[OldHost]) -> SourcePlan {
        let Fleet { state, observed, now, .. } = &Fleet::new(BalanceMode::Off);
        source_waves(&FleetView { state, observed, now: Timestamp(*now), kept: None }, hosts)
    }

    fn waves(plan: &SourcePlan) -> Vec<(String, bool)> {
        plan.waves.iter().map(|wave| (wave.hosts.join(" "), wave.has_spare)).collect()
    }

    #[test]
    fn hosts_that_have_joined_take_the_vms_of_later_waves() {
        let plan = plan(&Vec::from_iter((1..=5).map(|number| old(number, &[2_100]))));
        let expected = [("esx1 esx2", true), ("esx3 esx4", true), ("esx5", true)];
        assert_eq!(waves(&plan), expected.map(|(hosts, has_spare)| (hosts.to_owned(), has_spare)));
        assert!(plan.fits && plan.has_spare && plan.staying.is_empty());
    }

    #[test]
    fn the_spare_host_is_given_up_only_when_nothing_else_fits() {
        let plan = plan(&[old(1, &[2_100; 3]), old(2, &[2_100; 4])]);
        assert_eq!(waves(&plan), [("esx1".to_owned(), false)]);
        assert!(!plan.fits);
        assert!(plan.staying[0].reason.starts_with("no host can take vm-2-"), "{plan:?}");
    }

    #[test]
    fn a_host_that_is_kept_does_not_join() {
        let kept = OldHost { kept_by: Some("db is not selected".to_owned()), ..old(1, &[2_100; 3]) };
        let plan = plan(&[kept]);
        assert!(plan.fits && !plan.has_spare && plan.waves.is_empty(), "{plan:?}");
        assert_eq!(plan.staying[0].reason, "db is not selected");
    }
}
