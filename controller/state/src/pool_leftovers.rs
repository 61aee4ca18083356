//! Data in a storage pool that no object owns, such as that of a VM which a restored or adopting cluster has not recovered. It is removed only
//! on request, by its UID.

use std::collections::BTreeSet;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::pool::Pool;
use dunlin_model::pool_leftovers::Leftovers;
use dunlin_model::task::{TaskPhase, TaskSpec};
use dunlin_model::vm::{Built, Disk, Vm, VmPhase};
use dunlin_model::{ErrorCode, Invalid, Kind, Name, Object, PoolId, TaskId, VmId, VolumeId};
use uuid::Uuid;

use crate::draft::Draft;
use crate::{Rejected, State, act, pool, task};

impl State {
    /// Would nothing need data with this UID in the pool? That of a deleted object is still the cluster's until a host has removed it.
    #[must_use]
    pub fn is_leftover(&self, pool: &Name, uid: Uuid) -> bool {
        let is_named = || {
            let text = uid.to_string();
            self.vms_with_paths().any(|vm| vm.spec.paths().any(|path| path.contains(&text)))
        };
        self.vm(VmId(uid)).is_none_or(|vm| self.has_left(vm, pool))
            && self.volume(VolumeId(uid)).is_none()
            && !self.pools().any(|pool| pool.status.discard.contains(&uid))
            && !is_named()
    }

    /// Has the VM no use for the pool? Its data there is from an interrupted move, or from the original of a restored VM.
    fn has_left(&self, vm: &Vm, pool: &Name) -> bool {
        let status = &vm.status;
        let mut snapshots = self.snapshots_of(vm.metadata.uid).filter_map(|one| one.status.vm_spec.as_ref());
        let in_process = |built: &Built| built.disks.iter().any(|disk| disk.pool.as_ref() == Some(pool));
        // Since the backup of a restored cluster the disks may have moved back.
        let is_sure =
            status.restored_disks.is_empty() && status.unsure_disks.is_empty() && !self.is_unconfirmed(vm);
        is_sure
            && !self.active_tasks().any(|task| task.spec.uid == vm.metadata.uid.0)
            && !vm.spec.pools().contains(pool)
            && !vm.spec.next.iter().any(|next| next.pools().contains(pool))
            && !status.built.as_deref().is_some_and(in_process)
            && !status.kept_in_pools.values().any(|kept| kept.pool == *pool)
            && status.earlier_boot_disk.iter().all(|earlier| earlier.pool.as_ref() != Some(pool))
            && !snapshots.any(|then| then.pools().contains(pool))
    }

    /// Refuses a disk in a pool that has those of a restored VM's original. They would be hidden, and deleted with the VM.
    pub(crate) fn refuse_hiding(&self, vm: &Vm, pool: &Pool) -> Result<(), Rejected> {
        let (uid, name) = (vm.metadata.uid.0, &pool.metadata.name);
        let is_found = self.found_leftovers(pool).is_some_and(|found| found.owners.contains(&uid));
        if !is_found || vm.status.left_in.contains(name) || !self.is_leftover(name, uid) {
            return Ok(());
        }
        let message = format!(
            "pool {name} has other disks with the UID of VM {}; see `dunlin pool leftovers`",
            vm.metadata.name
        );
        Err(Rejected::new(ErrorCode::WrongState, message))
    }

    /// The result of the last search of a pool. None: there is none yet.
    #[must_use]
    pub fn found_leftovers(&self, pool: &Pool) -> Option<&Leftovers> {
        pool::seen_by(self.host(pool.status.keeper?)?, pool)?.leftovers.as_ref()
    }

    /// What the keeper of a pool has found, and is still not needed.
    #[must_use]
    pub fn leftovers(&self, pool: &Pool) -> BTreeSet<Uuid> {
        let found = self.found_leftovers(pool).into_iter().flat_map(|found| &found.owners);
        found.copied().filter(|uid| self.is_leftover(&pool.metadata.name, *uid)).collect()
    }
}

/// Has the hosts remove leftovers like the data of deleted objects. The task has ended at once.
pub(crate) fn remove(
    draft: &mut Draft,
    uid: TaskId,
    name: &Name,
    spec: &TaskSpec,
    owners: &BTreeSet<Uuid>,
) -> Result<(), Rejected> {
    act::refuse_kind(spec, Kind::Pool)?;
    let pool = draft.take::<Pool>(PoolId(spec.uid))?;
    let Leftovers { in_use, .. } = draft.state.found_leftovers(&pool).cloned().unwrap_or_default();
    let (found, pool) = (draft.state.leftovers(&pool), pool.metadata.name);
    if let Some(other) = owners.difference(&found).next() {
        let problem = format!("{other} is not a leftover in pool {pool}");
        return Err(Invalid::new("spec.act.uids", problem, "one that `dunlin pool leftovers` lists").into());
    }
    for owner in owners {
        let is_open = || "a guest has it open".to_owned();
        if let Some(user) =
            possible_user(draft.state, *owner).or_else(|| in_use.contains(owner).then(is_open))
        {
            return Err(Rejected::new(ErrorCode::InUse, format!("cannot remove {owner}: {user}")));
        }
        refuse_possibly_misplaced(draft.state, *owner)?;
        pool::discard(draft, *owner, &[pool.clone()].into());
    }
    let message = format!("the hosts remove the data of {} objects", owners.len());
    task::begin(draft, uid, name, TaskSpec { name: pool, ..spec.clone() }, None)?;
    act::progress(draft, uid, TaskPhase::Succeeded, 100, &message, None)?;
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// Only a guest proves that a VM's disks are where the cluster expects them. After a restore by an earlier release, or a move by hand, the
/// leftovers with its UID may be the only copy.
fn refuse_possibly_misplaced(state: &State, owner: Uuid) -> Result<(), Rejected> {
    let Some(Vm { metadata, status, .. }) = state.vm(VmId(owner)) else { return Ok(()) };
    let host = status.host.and_then(|host| state.host(host));
    let has_guest = matches!(status.phase, VmPhase::Running | VmPhase::Paused)
        && host.is_some_and(|host| host.status.phase == HostPhase::Up);
    let has_removed_disks = !status.kept_disks.is_empty() || !status.kept_in_pools.is_empty();
    let advice = match (has_guest, has_removed_disks) {
        (true, false) => return Ok(()),
        (false, _) => "that VM has to run on a host that is up",
        (true, true) => "add or discard the disks that were removed from that VM",
    };
    let message = format!(
        "cannot remove {owner}: it may be the only copy of the disks of VM {}; {advice}",
        metadata.name
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Describes a guest that may use the data. Not every kind of storage shows what is open.
fn possible_user(state: &State, owner: Uuid) -> Option<String> {
    let on_host = |host: &Host| {
        let (name, mut guests) = (&host.metadata.name, host.status.strangers.iter());
        if host.status.unheard {
            return Some(format!("host {name} has not reported since the restore"));
        }
        let guest = guests
            .find(|one| one.vm.0 == owner || one.undescribed || one.volumes.contains(&VolumeId(owner)))?;
        Some(format!("the unmanaged guest {} on host {name} may use it", guest.name))
    };
    state.hosts().find_map(on_host).or_else(|| holder_by_address(state, &owner.to_string()))
}

/// Describes a VM, snapshot or template with a disk whose path or URL has this UID.
fn holder_by_address(state: &State, uid: &str) -> Option<String> {
    let is_there = |disk: &Disk| {
        disk.path().is_some_and(|path| path.contains(uid))
            || disk.network().is_some_and(|url| url.to_string().contains(uid))
    };
    let has_it = |object: &Object| {
        let built = if let Object::Vm(vm) = object { vm.status.built.as_ref() } else { None };
        let mut in_specs = object.vm_specs().into_iter().flat_map(|(_, spec)| &spec.disks);
        in_specs.any(is_there) || built.is_some_and(|built| built.disks.iter().any(is_there))
    };
    let mut holders =
        [Kind::Vm, Kind::Snapshot, Kind::Template].into_iter().flat_map(|kind| state.objects_of(kind));
    let holder = holders.find(|object| has_it(object))?;
    Some(format!("{} {} has it by its path or URL", holder.kind(), holder.name()))
}
