//! Restores a VM at another site: on the networks and pools of that, and as the same machine unless it is for a drill.

use std::collections::BTreeMap;

use dunlin_model::backup::Backup;
use dunlin_model::local_pool::{is_local, local_pool};
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::{Disk, Nic, NicNetwork, Vm, VmSpec};
use dunlin_model::{ErrorCode, Fault, Labels, Name, VmId};
use dunlin_state::{State, Write};

use super::Plan;
use crate::mint;

/// How a VM is fitted to this site.
#[derive(Clone, Debug)]
pub struct Relocation {
    /// The network here for each one there.
    pub networks: BTreeMap<Name, Name>,
    /// The same for storage pools.
    pub pools: BTreeMap<Name, Name>,
    /// What it is restored for.
    pub purpose: Purpose,
}

/// What a VM is restored for.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// To take it over.
    Failover,
    /// The same in a dry run, where it does not wait for other VMs.
    Forecast,
    /// As a copy with only these labels, that has all its NICs on this network.
    Drill(Labels, Name),
}

fn refusal(message: String) -> Fault {
    Fault::new(ErrorCode::WrongState, message)
}

fn earlier_disk<'a>(here: Option<&'a VmSpec>, disk: &Disk) -> Option<&'a Disk> {
    here?.disks.iter().find(|had| had.stem() == disk.stem())
}

impl Relocation {
    /// The spec in the backup, as if it were of this site. A VM that was here before gets the networks and pools that it had.
    pub(super) fn spec(
        &self,
        state: &State,
        backup: &Backup,
        then: &VmSpec,
        now: Option<&Vm>,
    ) -> Result<VmSpec, Fault> {
        if let Some(other) = now.filter(|vm| Some(vm.metadata.uid) != backup.status.vm) {
            return Err(refusal(format!("another VM here is called {}; rename that", other.metadata.name)));
        }
        if let Some(vm) = now.filter(|vm| vm.spec.project != then.project) {
            return Err(refusal(format!(
                "it is in project {} at the other site, and its copy here in {}; transfer or delete that",
                then.project, vm.spec.project
            )));
        }
        let (mut spec, here) = (then.clone(), now.map(|vm| &*vm.spec));
        let maps = self.with_earlier_places(then, here);
        let has_plan = state.pool_named(&backup.spec.pool).is_some_and(|pool| pool.spec.follow);
        let missing = |what: String| {
            refusal(format!(
                "there is no {what} here; create it{}",
                if has_plan { ", or map it in the plan" } else { "" }
            ))
        };
        for disk in &mut spec.disks {
            let there = disk.pool.clone().unwrap_or_else(local_pool);
            let mapped = || Some(maps.pools.get(&there).unwrap_or(&there).clone());
            let pool = earlier_disk(here, disk)
                .filter(|had| had.is_own())
                .map_or_else(mapped, |had| had.pool.clone());
            disk.pool = pool.filter(|pool| !is_local(pool));
            let is_usable =
                |pool: &&Name| state.pool_named(pool).is_some_and(|pool| pool.spec.can(PoolVerb::Disks));
            let is_needed = disk.is_own() && backup.status.disks.contains_key(&disk.name);
            if let Some(pool) = disk.pool.as_ref().filter(|pool| is_needed && !is_usable(pool)) {
                return Err(missing(format!("pool {pool} for its disks")));
            }
        }
        for (index, nic) in spec.nics.iter_mut().enumerate() {
            maps.connect(state, nic, here.and_then(|here| here.nics.get(index)))
                .map_err(|name| missing(format!("network {name}")))?;
        }
        match self.purpose {
            Purpose::Failover => {}
            Purpose::Forecast => {
                spec.start_order = None;
                spec.ha.iter_mut().for_each(|ha| ha.after.clear());
            }
            Purpose::Drill(..) => {
                (spec.ha, spec.devices, spec.protected, spec.autostart, spec.uuid) = Default::default();
            }
        }
        spec.ha.iter_mut().for_each(|ha| {
            ha.lease_pool = ha.lease_pool.take().map(|pool| maps.pools.get(&pool).cloned().unwrap_or(pool));
        });
        Ok(spec)
    }

    /// Adds to the maps where the VM's disks and NICs were here. A failback has no other maps for what is new or was a volume.
    fn with_earlier_places(&self, then: &VmSpec, here: Option<&VmSpec>) -> Self {
        let mut maps = self.clone();
        let pool_of = |disk: &Disk| disk.pool.clone().unwrap_or_else(local_pool);
        // Own disks come first, since the pool of a volume may take no disks.
        let mut disks =
            Vec::from_iter(then.disks.iter().filter_map(|disk| Some((disk, earlier_disk(here, disk)?))));
        disks.sort_by_key(|(_, had)| !had.is_own());
        let pools = disks.into_iter().map(|(disk, had)| (pool_of(disk), pool_of(had)));
        let lease_pool = |spec: &VmSpec| spec.ha.as_ref()?.lease_pool.clone();
        for (there, here) in pools.chain(lease_pool(then).zip(here.and_then(lease_pool))) {
            maps.pools.entry(there).or_insert(here);
        }
        for nic in &then.nics {
            let had = here.and_then(|here| here.nics.iter().find(|had| had.mac == nic.mac));
            if let Some((there, here)) = nic.network_name().zip(had.and_then(Nic::network_name)) {
                maps.networks.entry(there.clone()).or_insert_with(|| here.clone());
            }
        }
        maps
    }

    /// Fails with the name of a network that this site lacks.
    fn connect(&self, state: &State, nic: &mut Nic, had: Option<&Nic>) -> Result<(), Name> {
        if let Purpose::Drill(_, network) = &self.purpose {
            // A MAC address in use would be taken from a real failover.
            *nic = Nic { model: nic.model, network: NicNetwork::Network(network.clone()), ..Nic::default() };
            return Ok(());
        }
        if let Some(had) = had.filter(|had| had.mac == nic.mac) {
            nic.clone_from(had);
        } else if let NicNetwork::Network(network) = &mut nic.network {
            *network = self.networks.get(network).unwrap_or(network).clone();
            if state.network_named(network).is_none() {
                return Err(network.clone());
            }
        }
        Ok(())
    }
}

impl Plan<'_> {
    /// Claims are about the UID, so only a drill may get another, and must.
    pub(super) fn relocated(&mut self, relocation: &Relocation, mut write: Write) -> Result<Write, Fault> {
        match (&relocation.purpose, &mut write) {
            (Purpose::Drill(marks, _), Write::CreateVm { uid, labels, .. }) => {
                (*uid, *labels) = (VmId(mint::uuid()), marks.clone());
                self.notes.retain(|note| !note.starts_with("it is a new machine"));
            }
            (_, Write::CreateVm { uid, .. }) if Some(*uid) != self.backup.status.vm => {
                return Err(refusal(self.notes.join("; ")));
            }
            _ => {}
        }
        for (disk, why) in &self.backup.status.left_out {
            self.note(format!("disk {disk} is not in the backup, since it is {why}"));
        }
        Ok(write)
    }
}
