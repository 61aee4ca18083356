//! Storage pools: users' writes of them, and which host does what in their directories.
//!
//! One host at a time is the keeper of a pool. It writes a marker into the directory, removes the files of deleted volumes,
//! backups and VMs, and records there what the images and templates are.
//! The marker that is reported first counts: a host that finds another one, or none, does not have the pool.
//! A pool of LUNs has no directory and needs none of this, see [`luns`]; nor does the storage of the hosts themselves, see [`local`].

mod backups;
mod local;
mod luns;
mod ownership;
mod room;
mod san;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_model::backup_plan::ScheduleStatus;
use dunlin_model::capabilities::HostPool;
use dunlin_model::event::EventLevel;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::selector::LabelSelector;
use dunlin_model::task::{Act, Task};
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, HostId, Invalid, Level, Name, PoolId, Secret, VmId, VolumeId};
use uuid::Uuid;

use crate::draft::Draft;
use crate::plain::Plain;
use crate::{Lookup, Rejected, State, cluster_backup, holders};
pub(crate) use local::discard_on;
pub(crate) use luns::seen_luns;
use luns::sizes_of_luns;
pub(crate) use room::note_sizes;
pub(crate) use san::barred;

/// Maximum number of pools besides `local`: every host watches each of them, and is told of all.
const POOLS_MAX: usize = 100;

impl Plain for Pool {
    /// Replaces the placeholder of a hidden password by the stored one.
    fn complete(&mut self, _: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        let mut stored = stored.map(|stored| stored.spec.clone()).unwrap_or_default();
        // A file or an older client that omits the key must not turn encryption off.
        self.spec.backup_key = self.spec.backup_key.take().or_else(|| stored.backup_key.clone());
        let kept = BTreeMap::from_iter(stored.secrets_mut());
        for (field, secret) in self.spec.secrets_mut() {
            if secret.expose() == Secret::REDACTED {
                let problem = "is the placeholder of a hidden value, but no value is stored";
                secret.clone_from(
                    kept.get(field).ok_or_else(|| Invalid::new(field, problem, "the value itself"))?,
                );
            }
        }
        Ok(())
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        local::refuse_another(state, self)?;
        if self.spec.local {
            return Ok(());
        }
        luns::refuse_shared_target(state, self)?;
        refuse_shared_path(state, self)?;
        backups::refuse_shared_bucket(state, self)?;
        if let Some(cluster) = state.cluster() {
            cluster_backup::refuse_shared_key(&cluster.spec.backups, self, "spec.backup_key")?;
        }
        san::refuse_shared_lun(state, self)?;
        backups::refuse_wrong_source(state, self)?;
        if let Some(plan) = &self.spec.backups {
            LabelSelector::parse(&plan.vms)
                .map_err(|e| Invalid { field: "spec.backups.vms".to_owned(), ..e })?;
        }
        for (name, plan) in &self.spec.schedules {
            LabelSelector::parse(&plan.vms)
                .map_err(|e| Invalid { field: format!("spec.schedules[{name}].vms"), ..e })?;
        }
        let Some(stored) = state.pool(self.metadata.uid) else {
            if state.pools().filter(|pool| !pool.spec.local).count() < POOLS_MAX {
                return Ok(());
            }
            let message = format!("there are already {POOLS_MAX} pools, the most allowed");
            return Err(Rejected::new(ErrorCode::WrongState, message));
        };
        backups::refuse_change(state, stored, self)?;
        ownership::refuse_change(stored, self)?;
        if !self.spec.failover {
            crate::site_records::leaving::refuse_silence(state, stored)?;
        }
        if self.spec.remove_directory && !stored.spec.remove_directory {
            unused(state, stored, "remove the directory of")?;
        }
        if !stored.spec.kind().can_become(self.spec.kind()) {
            if [stored, self].iter().any(|pool| pool.spec.kind().is_block_storage()) {
                return Err(Invalid::new("spec", "the kind of a pool cannot change", "a new pool").into());
            }
            let problem = "a pool of LUNs and one with a directory cannot become each other";
            return Err(Invalid::new("spec.iscsi", problem, "a new pool").into());
        }
        if stored.spec.place() == self.spec.place() || ownership::is_renamed(state, stored, self) {
            return Ok(());
        }
        may_move(state, stored)
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        refuse_needed(state, self, "delete")?;
        unused(state, self, "delete").map_err(|refusal| ownership::with_way_out(state, self, refusal))
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        forget_disks(draft, &self.metadata.name);
    }

    /// The pool may be over its new limits already, or no longer over the old ones.
    fn changed(&self, draft: &mut Draft<'_>, before: &Self) -> Result<(), Rejected> {
        ownership::warn_of_rename(draft, before, self);
        room::look_again(draft, self);
        if self.spec.remove_directory {
            // The marker goes with the directory, so a later one is prepared anew.
            let mut pool = draft.take::<Pool>(self.metadata.uid)?;
            (pool.status.prepared_by, pool.status.keeper, pool.status.readopting) = (None, None, false);
            draft.put(pool);
        }
        note_schedules(draft, self.metadata.uid)
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        note_schedules(draft, self.metadata.uid)
    }
}

/// A recovery plan needs its pool to stay a followed one.
pub(crate) fn refuse_planned(state: &State, name: &Name, verb: &str) -> Result<(), Rejected> {
    state.recovery_plans().find(|plan| plan.spec.pool == *name).map_or(Ok(()), |plan| {
        let message = format!("cannot {verb} pool {name}: recovery plan {} uses it", plan.metadata.name);
        Err(Rejected::new(ErrorCode::InUse, message))
    })
}

/// Refuses to remove a pool that the cluster itself needs.
pub(crate) fn refuse_needed(state: &State, pool: &Pool, verb: &str) -> Result<(), Rejected> {
    local::refuse_deleted(pool)?;
    let name = &pool.metadata.name;
    refuse_planned(state, name, verb)?;
    crate::site_records::leaving::refuse_removal(state, pool)?;
    if let Some(schedule) = backups::copying_schedule(state, name) {
        return Err(Rejected::new(
            ErrorCode::InUse,
            format!("cannot {verb} pool {name}: {schedule} copies from it"),
        ));
    }
    if state.cluster().is_none_or(|cluster| cluster.spec.backups.pool.as_ref() != Some(name)) {
        return Ok(());
    }
    let message = format!(
        "cannot {verb} pool {name}: the cluster backs itself up there; choose another pool with `dunlin cluster set --backup-pool`"
    );
    Err(Rejected::new(ErrorCode::InUse, message))
}

/// Notes when the new schedules of a pool were added, and forgets those that it has no longer.
pub(crate) fn note_schedules(draft: &mut Draft<'_>, uid: PoolId) -> Result<(), Rejected> {
    if draft.state.level() < Level::BACKUP_SCHEDULES {
        return Ok(());
    }
    let mut pool = draft.take::<Pool>(uid)?;
    let mut before = std::mem::take(&mut pool.status.schedules);
    for (name, _) in pool.spec.plans() {
        let added = ScheduleStatus { since: Some(draft.now()), ..ScheduleStatus::default() };
        let status = before.remove(&name).unwrap_or(added);
        pool.status.schedules.insert(name, status);
    }
    draft.put(pool);
    Ok(())
}

/// Forgets what VMs have left in a storage pool that was deleted.
fn forget_disks(draft: &mut Draft, pool: &Name) {
    let has_some = |vm: &&Vm| {
        vm.status.left_in.contains(pool) || vm.status.kept_in_pools.values().any(|kept| kept.pool == *pool)
    };
    for mut vm in draft.state.vms().filter(has_some).cloned().collect::<Vec<_>>() {
        vm.status.left_in.remove(pool);
        vm.status.kept_in_pools.retain(|_, kept| kept.pool != *pool);
        let message = format!(
            "storage pool {pool} was deleted; disks that were taken out of the VM may still be in its folder volumes/{}",
            vm.metadata.uid
        );
        draft.event(EventLevel::Warning, "DisksForgotten", &vm, message);
        draft.put(vm);
    }
}

/// Refuses a mounted share whose path overlaps with that of another pool: data for one would end up in the other, and after
/// a restart of its host one of them would find its place taken.
fn refuse_shared_path(state: &State, pool: &Pool) -> Result<(), Rejected> {
    let (name, spec) = (&pool.metadata.name, &pool.spec);
    if !spec.kind().facts().has_directory {
        return Ok(());
    }
    let path = Path::new(&spec.path);
    let overlaps = |other: &&Pool| {
        let theirs = Path::new(&other.spec.path);
        let is_mounted = [spec, &other.spec].into_iter().any(|spec| spec.kind().facts().is_mounted);
        is_mounted && (path.starts_with(theirs) || theirs.starts_with(path))
    };
    let mut others =
        state.pools().filter(|other| other.metadata.name != *name && !other.spec.path.is_empty());
    match others.find(overlaps) {
        Some(other) => {
            let problem = format!("{:?} overlaps with the path of pool {}", spec.path, other.metadata.name);
            Err(Invalid::new("spec.path", problem, "one that has nothing to do with other pools").into())
        }
        None => Ok(()),
    }
}

/// Refuses another path for a pool that is in use, or whose directory was prepared: what hosts have reported about the old
/// directory would be taken for reports about the new one.
fn may_move(state: &State, pool: &Pool) -> Result<(), Rejected> {
    unused(state, pool, "move")?;
    if pool.status.keeper.is_none() && pool.status.prepared_by.is_none() {
        return Ok(());
    }
    let name = &pool.metadata.name;
    let message = format!(
        "cannot move pool {name}: its directory is prepared; delete the pool, and create it with the new path"
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Refuses while the pool has volumes, backups, images or disks, also disks that a process still has.
pub(crate) fn unused(state: &State, pool: &Pool, verb: &str) -> Result<(), Rejected> {
    let name = &pool.metadata.name;
    if let Some(task) = state.active_tasks().find(|task| is_moving(task, name)) {
        let message = format!("cannot {verb} pool {name}: task {} moves disks", task.metadata.name);
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    let volumes = state.volumes().filter(|volume| volume.spec.pool == *name);
    let volumes = volumes.map(|volume| format!("volume {}", volume.metadata.name));
    // If no host reaches the pool any more, nothing can be removed from it.
    let is_reached = match state.level() >= Level::HOSTLESS_DISKS {
        true => state.hosts().any(|host| state.has_pool(host, name)),
        false => state.hosts_of_pool(pool).values().any(HostPool::is_ready),
    };
    let object = pool.clone().into();
    let vms = holders::blockers(state, &object)
        .chain(state.vms().filter_map(|vm| held_by(state, vm, pool, is_reached)));
    let backups = state.backups().filter(|backup| backup.spec.pool == *name);
    let backups = backups.map(|backup| format!("backup {}", backup.metadata.name));
    let images = state.images().filter(|image| image.spec.pool.as_ref() == Some(name));
    let images = images.map(|image| format!("image {}", image.metadata.name));
    let in_use = holders::in_use(&object, volumes.chain(backups).chain(images).chain(vms));
    in_use.map_err(|refusal| refusal.after(&format!("cannot {verb} it")))?;
    if pool.status.discard.is_empty() || !is_reached {
        return Ok(());
    }
    let message = format!("cannot {verb} pool {name}: deleted disks are still being removed from it");
    Err(Rejected::new(ErrorCode::InUse, message))
}

/// What the VM has in the pool beside the disks in its specs, in words. Disks that were taken out count only if they can be discarded.
fn held_by(state: &State, vm: &Vm, pool: &Pool, is_reached: bool) -> Option<String> {
    let (name, vm_name) = (&pool.metadata.name, &vm.metadata.name);
    let is_left = state.level() < Level::HOSTLESS_DISKS && vm.status.left_in.contains(name);
    if is_left {
        return Some(format!("disks of VM {vm_name}"));
    }
    if names_file_of(vm, pool) {
        return Some(format!("files of VM {vm_name}"));
    }
    let (disk, _) = vm.status.kept_in_pools.iter().find(|(_, kept)| is_reached && kept.pool == *name)?;
    Some(format!(
        "disk {disk} that was taken out of VM {vm_name} (`dunlin vm discard-disk {vm_name} {disk}`)"
    ))
}

/// Does the VM name a file in the pool by its path, such as a medium? Hosts unmount the share of a deleted pool.
fn names_file_of(vm: &Vm, pool: &Pool) -> bool {
    let is_mounted = pool.spec.kind().facts().is_mounted;
    is_mounted && vm.spec.paths().any(|path| Path::new(path).starts_with(&pool.spec.path))
}

/// Refuses a host that cannot use the pool now. One that has not checked it yet waits for that.
pub(crate) fn refuse_away(state: &State, pool: &Name, host: &Host) -> Result<(), Rejected> {
    let why = match seen_by(host, state.find::<Pool>(pool)?) {
        Some(seen) if seen.is_ready() => return Ok(()),
        Some(seen) if !seen.problem.is_empty() => seen.problem.as_str(),
        _ if state.may_get_pool(host, pool) => return Ok(()),
        _ => "its directory is not ready yet",
    };
    let name = &host.metadata.name;
    let message = format!("host {name}, which has the disks, cannot use storage pool {pool}: {why}");
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// What a host reports about the pool. Reports about a deleted pool of the same name do not count.
pub(crate) fn seen_by<'a>(host: &'a Host, pool: &Pool) -> Option<&'a HostPool> {
    let seen = host.status.capabilities.pools.get(&pool.metadata.name);
    seen.filter(|seen| seen.uid == pool.metadata.uid)
}

impl State {
    /// Why a VM that was restored with the uid of a deleted one cannot use the disks of this spec yet: they would be removed together with
    /// the files of the deleted VM. None if it can.
    #[must_use]
    pub fn awaited_removal(&self, vm: VmId, spec: &VmSpec) -> Option<String> {
        let is_removing =
            |pool: &&Name| self.pool_named(pool).is_some_and(|pool| pool.status.discard.contains(&vm.0));
        let pool =
            spec.pools().into_iter().find(is_removing).filter(|_| self.level() >= Level::SAFE_RESTORES)?;
        Some(format!("the disks that it had before it was deleted are still being removed from pool {pool}"))
    }

    /// Refuses to have a process use the disks of this spec before that.
    pub(crate) fn refuse_early_start(&self, vm: VmId, spec: &VmSpec) -> Result<(), Rejected> {
        let refused = |why| Rejected::new(ErrorCode::WrongState, format!("the VM has to wait: {why}"));
        self.awaited_removal(vm, spec).map(refused).map_or(Ok(()), Err)
    }

    /// Is the pool ready on this host, or has the host not found out yet?
    pub(crate) fn may_get_pool(&self, host: &Host, name: &Name) -> bool {
        let is_unchecked = |pool: &Pool| {
            !pool.spec.maintenance && seen_by(host, pool).is_none_or(|seen| seen.problem.is_empty())
        };
        self.has_pool(host, name)
            || self.level() >= Level::AWAITED_POOLS && self.pool_named(name).is_some_and(is_unchecked)
    }

    /// What each host has reported about a pool, by the host's name.
    #[must_use]
    pub fn hosts_of_pool(&self, pool: &Pool) -> BTreeMap<Name, HostPool> {
        if pool.spec.local {
            return local::hosts(self, pool);
        }
        let seen = |host: &Host| Some((host.metadata.name.clone(), seen_by(host, pool)?.clone()));
        self.hosts().filter_map(seen).collect()
    }
}

/// Does a task move a disk from the pool or to it?
fn is_moving(task: &Task, pool: &Name) -> bool {
    let from = task.status.disk_move.as_ref().and_then(|moving| moving.from.as_ref());
    match &task.spec.act {
        Act::MoveDisk { pool: to, .. } => to.as_ref() == Some(pool) || from == Some(pool),
        Act::DrainPool { to, .. } => to == pool || task.spec.name == *pool,
        _ => false,
    }
}

/// The pools with the VM's own disks: those in its spec, and those that its process still has.
fn own_pools(vm: &Vm) -> impl Iterator<Item = &Name> {
    let built = vm.status.built.iter().flat_map(|built| &built.disks);
    let own = vm.spec.disks.iter().chain(built).filter(|disk| disk.volume().is_none());
    own.filter_map(|disk| disk.pool.as_ref())
}

/// The pools that have, or had, disks of the VM that are deleted with it.
fn used_by(vm: &Vm) -> BTreeSet<Name> {
    let kept = vm.status.kept_in_pools.values().map(|kept| &kept.pool);
    own_pools(vm).chain(kept).chain(&vm.status.left_in).cloned().collect()
}

/// The pools from which files of a deleted VM are removed: its disks, and what is kept beside its volumes. None while
/// another VM names one of these files by its path.
pub(crate) fn emptied_of(state: &State, vm: &Vm) -> BTreeSet<Name> {
    let (mut pools, uid) = (used_by(vm), vm.metadata.uid.to_string());
    let has_files = |pool: &&Name| state.pool_named(pool).is_some_and(|pool| pool.spec.can(PoolVerb::Disks));
    pools.extend(vm.spec.pools().into_iter().filter(has_files).cloned());
    if let Some(task) = vm.status.task.and_then(|task| state.task(task)) {
        // A copy that a task has begun is removed too.
        pools.extend(
            state.pools().map(|pool| &pool.metadata.name).filter(|pool| is_moving(task, pool)).cloned(),
        );
    }
    let names_it = |other: &Vm| {
        other.metadata.uid != vm.metadata.uid && other.spec.paths().any(|path| path.contains(&uid))
    };
    if !pools.is_empty() && state.vms_with_paths().any(names_it) { BTreeSet::new() } else { pools }
}

/// Has the files of a deleted volume, backup or VM removed from these pools. No process uses them any more.
pub(crate) fn discard(draft: &mut Draft, owner: Uuid, pools: &BTreeSet<Name>) {
    for name in pools {
        if let Some(mut pool) = draft.state.pool_named(name).filter(|pool| !pool.spec.local).cloned() {
            pool.status.discard.insert(owner);
            draft.put(pool);
        }
    }
    if !pools.is_empty() {
        settle(draft);
    }
}

/// Refuses a new VM with the uid of a volume, or of a deleted VM whose disks are still being removed: these would be taken for its own.
pub(crate) fn refuse_discarded(state: &State, vm: VmId) -> Result<(), Rejected> {
    if let Some(volume) = state.volume(VolumeId(vm.0)) {
        let message = format!("metadata.uid: {vm} is the uid of the volume {}", volume.metadata.name);
        return Err(Rejected::new(ErrorCode::AlreadyExists, message));
    }
    let Some(pool) = state.pools().find(|pool| pool.status.discard.contains(&vm.0)) else { return Ok(()) };
    let name = &pool.metadata.name;
    let message =
        format!("the disks of an earlier VM with uid {vm} are still being removed from pool {name}");
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Updates the pools from what the hosts report: which marker counts, which files were removed, and which host is the
/// keeper. Called when reports change.
pub(crate) fn settle(draft: &mut Draft) {
    luns::resized(draft.state).into_iter().for_each(|volume| draft.put(volume));
    local::settle(draft);
    san::settle(draft);
    let is_kept = |pool: &Pool| {
        let keeper = pool.status.keeper.and_then(|id| draft.state.host(id));
        let is_able = |host: &Host| {
            host.status.phase == HostPhase::Up && seen_by(host, pool).is_some_and(HostPool::is_ready)
        };
        keeper.is_some_and(is_able)
    };
    let has_work = |pool: &&Pool| {
        let is_settled = pool.status.prepared_by.is_some() && pool.status.discard.is_empty() && is_kept(pool);
        (pool.spec.kind().has_backups() || pool.spec.kind().is_block_storage())
            && !is_settled
            && !pool.spec.remove_directory
    };
    let open: Vec<Pool> = draft.state.pools().filter(has_work).cloned().collect();
    for mut pool in open {
        let marked = pool.status.prepared_by;
        let state = &*draft.state;
        // A host with another marker than the first one has other storage under that path.
        let is_sound =
            |seen: &&HostPool| seen.problem.is_empty() && (marked.is_none() || seen.prepared_by == marked);
        let report = |host| seen_by(host, &pool).filter(is_sound);
        let mut markers = state.hosts().filter_map(|host| Some((host, report(host)?.prepared_by?)));
        let is_current = |(host, by): &(&Host, HostId)| !ownership::is_outdated(&pool, host, *by);
        let prepared_by = marked.or_else(move || Some(markers.find(is_current)?.1));
        let is_able =
            |host: &&Host| host.status.phase == HostPhase::Up && seen_by(host, &pool).iter().any(is_sound);
        let reports = state.lookup(Lookup::Discarded).filter(is_able).filter_map(report);
        let discarded: BTreeSet<Uuid> = reports.flat_map(|seen| &seen.discarded).copied().collect();
        let stays = pool.status.keeper.and_then(|id| state.host(id)).filter(is_able);
        let first = || state.hosts().filter(is_able).min_by_key(|host| &host.metadata.name);
        let keeper = stays.or_else(first).map(|host| host.metadata.uid);
        (pool.status.prepared_by, pool.status.keeper) = (prepared_by, keeper);
        pool.status.readopting &= prepared_by.is_none();
        pool.status.discard.retain(|owner| !discarded.contains(owner));
        draft.put(pool);
    }
}

#[cfg(test)]
mod tests;
