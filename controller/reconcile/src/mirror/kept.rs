//! A snapshot that is kept from one step to the next. It catches up when it is needed, at the cost of what has changed since.
//!
//! Loads and the times of past migrations are not kept up, because placement does not read them. Others get them with a copy.

#[cfg(test)]
mod comparison;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::{HostId, Object, Revision, Timestamp, VmId};
use dunlin_scheduler::snapshot::{HostEntry, have_same_native_guests};
use dunlin_scheduler::{HostIdx, Snapshot};
use dunlin_state::State;

use super::{arrivals, describe_vm, lay_out_images, set_history};
use crate::Observed;

/// A snapshot, and what it was made from.
#[derive(Clone, Debug)]
pub(crate) struct Mirror {
    pub(crate) snapshot: Snapshot,
    /// VMs that a plan has added, placed or moved in the snapshot. The next update undoes that, unless it has come true.
    pub(crate) planned: BTreeSet<VmId>,
    hosts: BTreeMap<HostId, Host>,
    observed: Observed,
    unheard: BTreeSet<HostIdx>,
    arrivals: Vec<(HostIdx, u64)>,
    /// Rows that may still be updated before a rebuild, which drops interned values that nothing uses. It begins as the number of rows, so
    /// rebuilds at most double the cost.
    updates_left: usize,
}

/// The rows that are out of date.
#[derive(Default)]
struct Stale {
    vms: BTreeSet<VmId>,
    hosts: BTreeSet<HostId>,
}

impl Mirror {
    pub(crate) fn new(state: &State, observed: &Observed, now: Timestamp) -> Self {
        let snapshot = super::of(state, observed, now);
        let unheard = state.hosts().filter(|host| is_unheard(state, observed, host));
        Self {
            planned: BTreeSet::new(),
            hosts: state.hosts().map(|host| (host.metadata.uid, host.clone())).collect(),
            observed: observed.clone(),
            unheard: unheard.filter_map(|host| snapshot.find_host(host.metadata.uid)).collect(),
            arrivals: arrivals(state, observed, now, &snapshot),
            updates_left: snapshot.host_slots() + snapshot.vm_slots(),
            snapshot,
        }
    }

    /// The kept one after it has caught up, or a new one that is kept from now on.
    pub(crate) fn current<'a>(
        kept: &'a mut Option<Self>,
        state: &State,
        observed: &Observed,
        now: Timestamp,
    ) -> &'a mut Self {
        kept.iter_mut().for_each(|mirror| mirror.update(state, observed, now));
        kept.get_or_insert_with(|| Self::new(state, observed, now))
    }

    /// A copy of the snapshot with the present loads and past migrations.
    pub(super) fn with_history(&self, state: &State, observed: &Observed) -> Snapshot {
        let mut snapshot = self.snapshot.clone();
        set_history(state, observed, &mut snapshot);
        snapshot
    }

    /// Hosts that are up but have not reported, sorted. One may be dead already, and a VM that is bound to it would wait for it.
    pub(crate) fn unheard(&self) -> Vec<HostIdx> {
        self.unheard.iter().copied().collect()
    }

    /// Catches up with a later state and later reports.
    pub(crate) fn update(&mut self, state: &State, observed: &Observed, now: Timestamp) {
        let stale = self
            .stale(state, observed)
            .filter(|stale| stale.vms.len() + stale.hosts.len() <= self.updates_left);
        let Some(Stale { vms, mut hosts }) = stale else {
            *self = Self::new(state, observed, now);
            return;
        };
        self.updates_left -= vms.len() + hosts.len();
        for vm in vms {
            hosts.extend(self.hosts_of(vm));
            self.update_vm(state, observed, now, vm);
            hosts.extend(self.hosts_of(vm));
        }
        for host in hosts.into_iter().filter_map(|host| state.host(host)) {
            self.update_host(state, observed, host);
        }
        self.arrivals.iter().for_each(|(host, taken_mib)| self.snapshot.forget_disks(*host, *taken_mib));
        self.arrivals = arrivals(state, observed, now, &self.snapshot);
        self.arrivals.iter().for_each(|(host, taken_mib)| self.snapshot.bring_disks(*host, *taken_mib));
        (self.snapshot.revision, self.snapshot.now_ms) = (state.revision().0, now.0);
        (self.observed, self.planned) = (observed.clone(), BTreeSet::new());
    }

    /// None if all rows are: after a change of the policy or of images, of the drivers of a host, or of the names by which hosts are numbered.
    fn stale(&self, state: &State, observed: &Observed) -> Option<Stale> {
        let mut stale = Stale { vms: self.planned.clone(), ..Stale::default() };
        // How much of their disks counts as sent depends on the time.
        stale.vms.extend(state.active_migrations().map(|migration| migration.spec.vm));
        for change in state.changes_after(Revision(self.snapshot.revision)).ok()? {
            match &*change.object {
                Object::Vm(vm) => stale.vms.extend([vm.metadata.uid]),
                Object::Migration(migration) => stale.vms.extend([migration.spec.vm]),
                Object::Snapshot(snapshot) => stale.vms.extend([snapshot.spec.vm]),
                Object::Volume(volume) => {
                    let vms = volume.status.vms.iter().filter_map(|name| state.vm_named(name));
                    stale.vms.extend(vms.map(|vm| vm.metadata.uid));
                }
                Object::Host(host) => stale.hosts.extend([host.metadata.uid]),
                Object::Cluster(_) | Object::Image(_) => return None,
                _ => {}
            }
        }
        let vms_of = |host| state.host_vms(host).map(|vm| vm.metadata.uid);
        for uid in &stale.hosts {
            let (old, new) = self
                .hosts
                .get(uid)
                .zip(state.host(*uid))
                .filter(|(old, new)| old.metadata.name == new.metadata.name)
                .filter(|(old, new)| {
                    have_same_native_guests(&old.status.capabilities, &new.status.capabilities)
                })?;
            if !offers_the_same(old, new) {
                stale.vms.extend(vms_of(*uid));
            }
        }
        for (host, old, new) in observed.since_then(&self.observed) {
            match old.zip(new).filter(|(old, new)| (old.session, old.complete) == (new.session, new.complete))
            {
                Some((old, new)) => stale.vms.extend(old.changed_vms(new)),
                None => {
                    stale.hosts.insert(host);
                    stale.vms.extend(vms_of(host));
                }
            }
        }
        Some(stale)
    }

    /// The hosts on which the snapshot has a VM.
    fn hosts_of(&self, vm: VmId) -> impl Iterator<Item = HostId> {
        let row = self.snapshot.find_vm(vm).map(|at| self.snapshot.vm(at));
        let locations = row.into_iter().flat_map(|row| [row.at, row.held]).flatten();
        locations.map(|location| self.snapshot.host(location.host).uid)
    }

    fn update_vm(&mut self, state: &State, observed: &Observed, now: Timestamp, uid: VmId) {
        if let Some(at) = self.snapshot.find_vm(uid) {
            self.snapshot.remove_vm(at);
        }
        let Some(vm) = state.vm(uid) else { return };
        let destination = state.migration_of(vm).and_then(|migration| migration.status.to);
        for host in [vm.status.host, destination].into_iter().filter_map(|host| state.host(host?)) {
            self.snapshot.add_guest(vm, host);
        }
        if let Some(at) = self.snapshot.find_vm(uid) {
            describe_vm(state, observed, now, &mut self.snapshot, at);
        }
    }

    fn update_host(&mut self, state: &State, observed: &Observed, host: &Host) {
        let uid = host.metadata.uid;
        let Some((at, known)) = self.snapshot.find_host(uid).zip(self.hosts.get_mut(&uid)) else { return };
        if !offers_the_same(known, host) {
            known.clone_from(host);
            self.snapshot.update_host(at, &HostEntry::from_model(host, &self.snapshot.policy));
            lay_out_images(state, std::iter::once(host), &mut self.snapshot);
        }
        self.snapshot.set_reserved(host);
        self.unheard.remove(&at);
        self.unheard.extend(is_unheard(state, observed, host).then_some(at));
    }
}

/// Most changes of a host are only of what is reserved on it.
fn offers_the_same(old: &Host, new: &Host) -> bool {
    (&old.spec, &old.metadata.labels) == (&new.spec, &new.metadata.labels)
        && (old.status.phase, old.status.session) == (new.status.phase, new.status.session)
        && old.status.capabilities == new.status.capabilities
        && old.status.devices.iter().map(|slot| &slot.class).eq(new
            .status
            .devices
            .iter()
            .map(|slot| &slot.class))
}

fn is_unheard(state: &State, observed: &Observed, host: &Host) -> bool {
    host.status.phase == HostPhase::Up && observed.sight(state, host.metadata.uid).view().is_none()
}
