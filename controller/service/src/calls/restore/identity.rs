//! Whether a VM that a restore creates is the same machine as the one that was backed up.
//!
//! It is by having the same uid. That is the UUID of its board and its instance ID for cloud-init, and schedules count backups by it.

use dunlin_model::host::HostPhase;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::Disk;
use dunlin_model::{ErrorCode, Fault, Kind, Level, VmId};

use super::Plan;

impl Plan<'_> {
    /// The uid of the VM that was backed up, unless that may still exist.
    pub(super) fn same_machine(&mut self) -> Option<VmId> {
        let uid = self.backup.status.vm.filter(|_| self.can_tell())?;
        let Some(why) = self.why_new(uid) else { return Some(uid) };
        self.note(format!(
            "it is a new machine, with another UUID and cloud-init instance ID, because {why}"
        ));
        None
    }

    fn why_new(&self, uid: VmId) -> Option<&'static str> {
        let (state, then) = (self.state, &self.backup.status);
        let is_stranger = state.hosts().flat_map(|host| &host.status.strangers).any(|guest| guest.vm == uid);
        // With its uid the VM would share events, files and the count of backups with that project.
        let mut same_vm = state.backups_of(uid).map(|other| &other.status);
        let has_moved = same_vm.any(|other| other.taken > then.taken && other.project != then.project);
        if is_stranger || has_moved || state.vm(uid).is_some() || state.object(Kind::Volume, uid.0).is_some()
        {
            return Some("the UUID of the original is in use");
        }
        // Its disks may be in a pool, from which it can be recovered. They would be deleted together with a copy that has its uid.
        let may_be_there = |pool: &Pool| {
            state.found_leftovers(pool).is_some_and(|found| {
                found.owners.contains(&uid.0) && state.is_leftover(&pool.metadata.name, uid.0)
                    || found.has_more && self.is_found() && self.then.pools().contains(&pool.metadata.name)
            })
        };
        if state.pools().any(may_be_there) {
            return Some(
                "a pool has disks of the original; to keep its UUID, run `dunlin pool recover` before the restore",
            );
        }
        let is_copy = self.asked.name.as_ref().is_some_and(|name| name != self.backup.short_vm_name());
        (is_copy && self.is_found())
            .then_some("the backup was found in its pool, and the original may still exist")
    }

    /// Refuses, for the moment, while it is not known whether a pool that is new to the cluster has disks of the original.
    pub(super) fn await_search(&self) -> Result<(), Fault> {
        let state = self.state;
        let is_restored = state.cluster().is_some_and(|cluster| cluster.status.restored_at.is_some());
        let is_awaited = |pool: &&Pool| {
            (pool.spec.adopt || is_restored)
                && !pool.spec.local
                && pool.spec.can(PoolVerb::Disks)
                && state.found_leftovers(pool).is_none()
                && self.why_gone(&pool.metadata.name).is_none()
        };
        let would_be_same = self.backup.status.vm.is_some_and(|uid| self.why_new(uid).is_none());
        let matters = state.level() >= Level::LEFTOVERS && self.is_found() && would_be_same;
        let mut pools = self.then.pools().into_iter().filter_map(|name| state.pool_named(name));
        let Some(pool) = pools.find(is_awaited).filter(|_| matters) else { return Ok(()) };
        let message = format!(
            "pool {} may have disks of the original, and no host has searched it yet; wait, or restore under another name",
            pool.metadata.name
        );
        Err(Fault::new(ErrorCode::Unavailable, message))
    }

    /// Was the backup found in its pool, rather than made by this cluster? Then the cluster has not deleted its VM either.
    fn is_found(&self) -> bool {
        self.backup.status.taken.is_some_and(|taken| taken < self.backup.metadata.created)
    }

    /// May the VM with this uid have left a file where this disk is to be made? A host would take that for the disk.
    pub(super) fn may_be_left(&self, uid: VmId, disk: &Disk) -> bool {
        let (state, folder) = (self.state, uid.to_string());
        let is_lost_history =
            self.is_found() && state.cluster().is_some_and(|cluster| cluster.status.restored_at.is_some());
        // The files of a deleted VM stay while another one names one of them.
        if is_lost_history || state.vms().any(|vm| vm.spec.paths().any(|path| path.contains(&folder))) {
            return true;
        }
        let Some(name) = &disk.pool else {
            return state.hosts().any(|host| host.status.phase == HostPhase::Down);
        };
        state.pool_named(name).is_some_and(|pool| {
            let is_anew =
                self.then.pools().contains(name) && self.backup.metadata.created < pool.metadata.created;
            is_anew || pool.spec.adopt && self.is_found()
        })
    }
}
