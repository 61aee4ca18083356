//! Scheduled backups in a storage pool: which of them are deleted, and which are skipped or overdue.

use std::collections::BTreeMap;

use dunlin_model::backup::{Backup, BackupPhase, BackupSpec};
use dunlin_model::backup_plan::{BackupPlan, ScheduleStatus};
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::selector::LabelSelector;
use dunlin_model::{Kind, Level, Name, PoolId, Timestamp, VmId};

use crate::draft::Draft;
use crate::plain::Plain;
use crate::{Lookup, Rejected, State};

impl State {
    /// Has the schedule a selector that matches no VM? That is often a typing error.
    #[must_use]
    pub fn selects_no_vm(&self, plan: &BackupPlan) -> bool {
        let matches_none =
            |selector: LabelSelector| !self.vms().any(|vm| selector.matches(&vm.metadata.labels));
        !plan.vms.is_empty() && LabelSelector::parse(&plan.vms).is_ok_and(matches_none)
    }
}

/// The backups of a VM in the pool and schedule of `like` that no rule keeps, if one more is taken at the time `next`. Damaged ones stay,
/// because somebody may need to know of them.
fn expired<'a>(
    state: &'a State,
    like: &BackupSpec,
    vm: Option<VmId>,
    next: Option<Timestamp>,
) -> Vec<&'a Backup> {
    let Some((pool, vm)) = state.pool_named(&like.pool).zip(vm) else { return Vec::new() };
    let schedule = like.schedule.as_ref();
    let plan = schedule.map_or(pool.spec.backups.as_ref(), |name| pool.spec.schedules.get(name));
    let Some(keep) = plan.map(|plan| plan.keep) else { return Vec::new() };
    // What the VM has left in a former project is not replaced by backups which that project cannot see.
    let project = state.vm(vm).map(|vm| &vm.spec.project).filter(|_| state.level() >= Level::TRANSFERS);
    let is_one = |backup: &&Backup| {
        let is_of_schedule = backup.spec.expires && backup.spec.schedule.as_ref() == schedule;
        is_of_schedule
            && backup.spec.pool == like.pool
            && project.is_none_or(|own| backup.status.project.as_ref() == Some(own))
    };
    let mut ours: Vec<&Backup> = state.lookup(Lookup::About(vm.0)).filter(is_one).collect();
    let ready = ours.iter().filter(|backup| backup.status.phase == BackupPhase::Ready);
    let taken = ready.filter_map(|backup| Some((backup.status.taken?, backup.spec.utc_offset_min)));
    let kept = keep.kept(&taken.chain(next.map(|at| (at, like.utc_offset_min))).collect());
    ours.retain(|backup| match backup.status.phase {
        BackupPhase::Ready => backup.status.taken.is_some_and(|taken| !kept.contains(&taken)),
        BackupPhase::Failed => true,
        BackupPhase::Creating | BackupPhase::Damaged => false,
    });
    ours
}

/// Is the backup of a schedule that counts in minutes? So many freezes would disturb the guest.
pub(super) fn is_frequent(state: &State, backup: &BackupSpec) -> bool {
    let Some(pool) = state.pool_named(&backup.pool).filter(|_| backup.expires) else { return false };
    let plan =
        backup.schedule.as_ref().map_or(pool.spec.backups.as_ref(), |name| pool.spec.schedules.get(name));
    plan.is_some_and(|plan| plan.every_min.is_some())
}

/// Will an older backup expire when this new one is complete?
pub(super) fn replaces_another(state: &State, new: &Backup) -> bool {
    let vm = state.vm_named(&new.spec.vm_name).map(|vm| vm.metadata.uid);
    new.spec.expires && !expired(state, &new.spec, vm, Some(state.time)).is_empty()
}

/// After a new scheduled backup, deletes those of the same VM and schedule that no rule keeps.
pub(super) fn prune(draft: &mut Draft<'_>, made: &Backup) {
    let old: Vec<Backup> =
        expired(draft.state, &made.spec, made.status.vm, None).into_iter().cloned().collect();
    for backup in old {
        // A backup that a VM still needs is deleted next time.
        if backup.may_go(draft.state).is_ok() {
            draft.event(EventLevel::Normal, "BackupExpired", &backup, "no rule of its storage pool keeps it");
            draft.remove(Kind::Backup, backup.metadata.uid.0);
            backup.gone(draft);
        }
    }
}

/// Stores which VMs have had no backup for too long, and why.
pub(crate) fn overdue(
    draft: &mut Draft<'_>,
    uid: PoolId,
    overdue: &BTreeMap<Name, String>,
) -> Result<(), Rejected> {
    let mut pool = draft.take::<Pool>(uid)?;
    for (vm, why) in overdue.iter().filter(|(vm, _)| !pool.status.overdue.contains_key(*vm)) {
        let message = format!("the backup of VM {vm} is overdue: {why}");
        draft.event(EventLevel::Warning, "BackupOverdue", &pool, message);
    }
    let since = pool.status.planned.unwrap_or(draft.now());
    pool.status.planned = pool.spec.backups.as_ref().map(|_| since);
    pool.status.overdue.clone_from(overdue);
    draft.put(pool);
    Ok(())
}

/// Stores what schedules have skipped, and whether they select any VM. What is new of that is an event.
pub(crate) fn followed(
    draft: &mut Draft<'_>,
    uid: PoolId,
    schedules: &BTreeMap<Name, ScheduleStatus>,
) -> Result<(), Rejected> {
    let mut pool = draft.take::<Pool>(uid)?;
    for (name, plan) in pool.spec.plans() {
        let Some(found) = schedules.get(&name) else { continue };
        let before = pool.status.schedules.remove(&name).unwrap_or_default();
        if found.selects_nothing && !before.selects_nothing {
            let message = format!("schedule {name} backs up nothing: no VM matches {}", plan.vms);
            draft.event(EventLevel::Warning, "BackupSelectsNothing", &pool, message);
        }
        for (vm, why) in found.skipped.iter().filter(|(vm, _)| !before.skipped.contains_key(*vm)) {
            // About the VM, so that the members of its project see it.
            let Some(vm) = draft.state.vm_named(vm).cloned() else { continue };
            let message =
                format!("schedule {name} of storage pool {} made no backup: {why}", pool.metadata.name);
            draft.event(EventLevel::Warning, "BackupSkipped", &vm, message);
        }
        pool.status.schedules.insert(name, ScheduleStatus { since: before.since, ..found.clone() });
    }
    draft.put(pool);
    Ok(())
}
