//! Recovery plans: which VMs they cover, how old their backups are, and the results of their tasks.

use std::collections::BTreeSet;

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::recovery_plan::{DrillResult, RecoveryPlan, SiteAction, SiteReport};
use dunlin_model::selector::LabelSelector;
use dunlin_model::task::{Act, Task};
use dunlin_model::{Invalid, Kind, Name, RecoveryPlanId, Shared, TaskId, Timestamp, VmId};

use crate::draft::Draft;
use crate::plain::Plain;
use crate::site_records::Sites;
use crate::{Rejected, State};

/// Most VMs that an event names.
const NAMED_MAX: usize = 10;

impl Plain for RecoveryPlan {
    /// The leader checks each one's VMs every few seconds.
    const COUNT_MAX: usize = 100;

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        LabelSelector::parse(&self.spec.vms).map_err(|e| Invalid::new("spec.vms", e.problem, e.allowed))?;
        let pool = state.find::<Pool>(&self.spec.pool)?;
        if !pool.spec.follow || pool.spec.s3.as_ref().is_some_and(|bucket| bucket.as_of.is_some()) {
            let problem =
                format!("pool {} does not show the present backups of another cluster", self.spec.pool);
            return Err(Invalid::new("spec.pool", problem, "a pool that was created with --follow").into());
        }
        Ok(())
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        let mut pool = draft.state.find::<Pool>(&self.spec.pool)?.clone();
        if !std::mem::replace(&mut pool.spec.failover, true) {
            pool.metadata.generation = pool.metadata.generation.next();
            draft.put(pool);
        }
        Ok(())
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        crate::site_records::leaving::refuse_under_way(state, self.metadata.uid.0)
    }

    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        self.created(draft, &self.metadata.name)
    }
}

impl State {
    /// The VMs of a plan, by the names that they have at the first site.
    #[must_use]
    pub fn vms_of_plan<'a>(&'a self, plan: &RecoveryPlan) -> Vec<(VmId, &'a Name)> {
        let sites = self.pool_named(&plan.spec.pool).and_then(|pool| self.sites_in(pool.metadata.uid));
        let Some(((_, inventory), selector)) =
            sites.and_then(Sites::owner).zip(LabelSelector::parse(&plan.spec.vms).ok())
        else {
            return Vec::new();
        };
        inventory
            .vms
            .iter()
            .filter(|(_, (_, labels))| selector.matches(labels))
            .map(|(uid, (name, _))| (*uid, name))
            .collect()
    }

    /// The backup from which this site would start a VM, with its time by this site's clock: the last one up to `at`. The site that has
    /// the VM comes first, since one that was cut off may have made later backups of an outdated copy. That does not go for backups from
    /// before this site last took the VM: those are of an earlier stay.
    #[must_use]
    pub fn recovery_point(
        &self,
        pool: &Pool,
        vm: VmId,
        at: Option<Timestamp>,
    ) -> Option<(&Backup, Timestamp)> {
        let sites = self.sites_in(pool.metadata.uid)?;
        let (holder, since) = (sites.holder(pool, vm), sites.taken.get(&vm).copied().unwrap_or_default());
        let ready = self.backups_of(vm).filter(|backup| {
            backup.spec.pool == pool.metadata.name && backup.status.phase == BackupPhase::Ready
        });
        let points = ready.filter_map(|backup| {
            Some((backup, sites.own_time(pool, backup.status.site, backup.status.taken?)))
        });
        let points = points.filter(|(_, taken)| at.is_none_or(|at| *taken <= at));
        points.max_by_key(|(backup, taken)| (backup.status.site == holder && *taken >= since, *taken))
    }
}

pub(crate) fn note_missed(
    draft: &mut Draft,
    uid: RecoveryPlanId,
    vms: &BTreeSet<Name>,
) -> Result<(), Rejected> {
    let mut plan = draft.take::<RecoveryPlan>(uid)?;
    let new: Vec<_> = vms.difference(&plan.status.missed).map(Name::as_str).collect();
    if !new.is_empty() {
        let more = Some(new.len().saturating_sub(NAMED_MAX))
            .filter(|more| *more > 0)
            .map(|more| format!(" and {more} more"));
        let (minutes, names) = (plan.spec.rpo_min, new[..new.len().min(NAMED_MAX)].join(", "));
        let message = format!("no backup of the last {minutes} min: {names}{}", more.unwrap_or_default());
        draft.event(EventLevel::Warning, "RpoMissed", &plan, message);
    } else if vms.is_empty() && !plan.status.missed.is_empty() {
        draft.event(EventLevel::Normal, "RpoMet", &plan, "no VM would lose more than is tolerated");
    }
    plan.status.missed.clone_from(vms);
    draft.put(plan);
    Ok(())
}

/// Stores the result of a task, and that of a drill in its plan too.
pub(crate) fn report(draft: &mut Draft, uid: TaskId, report: &Shared<SiteReport>) -> Result<(), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    let is_drill = matches!(&task.spec.act, Act::Site(request) if request.action == SiteAction::Drill);
    let plan = draft
        .state
        .recovery_plan(RecoveryPlanId(task.spec.uid))
        .filter(|_| is_drill && task.spec.kind == Kind::RecoveryPlan);
    if let Some(mut plan) = plan.cloned() {
        let present: BTreeSet<Name> =
            draft.state.vms_of_plan(&plan).into_iter().map(|(_, name)| name.clone()).collect();
        for vm in report.vms.iter().filter(|vm| vm.took_s.is_some() || !vm.problem.is_empty()) {
            plan.status.drills.insert(
                vm.name.clone(),
                DrillResult { at: draft.now(), took_s: vm.took_s, problem: vm.problem.clone() },
            );
        }
        plan.status.drills.retain(|name, _| present.contains(name));
        draft.put(plan);
    }
    task.status.site = Some(report.clone());
    draft.put(task);
    Ok(())
}
