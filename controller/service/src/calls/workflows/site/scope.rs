//! The VMs that a task of a site is about, and the requests that restore them.

use std::collections::BTreeSet;

use dunlin_model::backup::Backup;
use dunlin_model::pool::Pool;
use dunlin_model::project::ProjectSpec;
use dunlin_model::recovery_plan::{PLAN_VMS_MAX, RecoveryPlan, RecoveryPlanSpec, SiteAction, SiteTask};
use dunlin_model::site_record::Inventory;
use dunlin_model::{
    ErrorCode, Fault, Invalid, Kind, Labels, Metadata, Name, NetworkId, Object, PoolId, ProjectId,
    RecoveryPlanId, SecurityGroupId, Timestamp, VmId,
};
use dunlin_state::State;
use uuid::Uuid;

use super::super::steps::new_object;
use crate::calls::restore::{Purpose, Relocation, Restore};

/// How long after the creation of a plan its tasks wait for the pool to be read, ms. Hosts read it every few seconds.
const FIRST_READ_MS: u64 = 30_000;

#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) pool: Pool,
    /// None at the first site.
    pub(super) plan: Option<RecoveryPlanSpec>,
    pub(super) vms: Vec<(VmId, Name)>,
    pub(super) action: SiteAction,
    pub(super) at: Option<Timestamp>,
}

fn refusal(message: String) -> Fault {
    Fault::new(ErrorCode::WrongState, message)
}

/// The plan of a task, if it is a new one whose site has yet to read the list of VMs or their backups.
pub(super) fn unread_plan(state: &State, uid: Uuid, now: Timestamp) -> Option<&RecoveryPlan> {
    let plan = state.recovery_plan(RecoveryPlanId(uid))?;
    let (pool, vms) = (state.pool_named(&plan.spec.pool)?, state.vms_of_plan(plan));
    let is_unread =
        vms.is_empty() || vms.iter().any(|(vm, _)| state.recovery_point(pool, *vm, None).is_none());
    (is_unread && now.millis_since(plan.metadata.created) < FIRST_READ_MS).then_some(plan)
}

impl Scope {
    pub(super) fn of(state: &State, (kind, uid): (Kind, Uuid), request: &SiteTask) -> Result<Self, Fault> {
        let plan = state.recovery_plan(RecoveryPlanId(uid)).filter(|_| kind == Kind::RecoveryPlan);
        let pool = plan.map_or_else(|| state.pool(PoolId(uid)), |plan| state.pool_named(&plan.spec.pool));
        let pool = pool.ok_or_else(|| Fault::new(ErrorCode::NotFound, format!("the {kind} was deleted")))?;
        let name = &pool.metadata.name;
        let sites = state.sites_in(pool.metadata.uid);
        let sites = sites.ok_or_else(|| {
            refusal(format!(
                "pool {name} does not allow failovers; see `dunlin pool set {name} --failover on`"
            ))
        })?;
        let mut vms: Vec<(VmId, Name)> = match plan {
            Some(_) if sites.owner().is_none() => {
                return Err(refusal(format!(
                    "the cluster that owns pool {name} has written no list of its VMs there: run `dunlin pool set POOL --failover on` in that cluster; `dunlin doctor` says if this site cannot read the pool"
                )));
            }
            Some(plan) => {
                state.vms_of_plan(plan).into_iter().map(|(uid, name)| (uid, name.clone())).collect()
            }
            None if pool.spec.follow => {
                return Err(refusal(format!(
                    "pool {name} is a followed one; a failback is run at the first site, which owns it"
                )));
            }
            None => {
                let name_of = |vm| {
                    state
                        .vm(vm)
                        .map(|vm| &vm.metadata.name)
                        .or_else(|| Some(&state.backups_of(vm).next()?.spec.vm_name))
                };
                let has_left = |vm: &VmId| sites.bar(pool, *vm).is_some() || sites.held(*vm) > 0;
                sites
                    .claimed()
                    .into_iter()
                    .filter(has_left)
                    .filter_map(|vm| Some((vm, name_of(vm)?.clone())))
                    .collect()
            }
        };
        vms.sort_by(|(_, one), (_, other)| one.cmp_in_lists(other));
        if let Some(unknown) = request.vms.iter().find(|wanted| vms.iter().all(|(_, name)| name != *wanted)) {
            let allowed =
                if plan.is_some() { "VMs of the plan" } else { "VMs that another site has taken over" };
            let allowed = format!("{allowed}, as the first site's `dunlin vm list` names them");
            return Err(Invalid::new("vms", format!("{unknown} is not among them"), allowed).into());
        }
        vms.retain(|(_, name)| request.vms.is_empty() || request.vms.contains(name));
        refuse_request(request, plan.is_some(), vms.len())?;
        Ok(Self {
            pool: pool.clone(),
            plan: plan.map(|plan| plan.spec.clone()),
            vms,
            action: request.action,
            at: request.at,
        })
    }

    /// The request that restores a VM from this backup.
    pub(super) fn restore(&self, vm: VmId, backup: &Backup, purpose: Purpose) -> Restore {
        let (networks, pools) =
            self.plan.as_ref().map(|plan| (plan.networks.clone(), plan.pools.clone())).unwrap_or_default();
        Restore {
            vm: vm.to_string(),
            backup: backup.metadata.uid.to_string(),
            name: None,
            pool: None,
            labels: Labels::new(),
            instant_mib_s: Some(self.plan.as_ref().map_or(0, |plan| plan.bandwidth_mib_s)),
            relocation: Some(Box::new(Relocation { networks, pools, purpose })),
        }
    }

    /// What the backups refer to and only the first site has, in the order in which it can be created. Grants for hosts stay there.
    pub(super) fn missing_objects(&self, state: &State) -> Vec<Object> {
        let Some((plan, (_, known))) =
            self.plan.as_ref().zip(state.sites_in(self.pool.metadata.uid).and_then(|sites| sites.owner()))
        else {
            return Vec::new();
        };
        let specs = self
            .vms
            .iter()
            .filter_map(|(vm, _)| state.recovery_point(&self.pool, *vm, self.at)?.0.status.vm_spec.as_ref());
        let named: BTreeSet<_> = specs
            .flat_map(|spec| spec.references())
            .map(|reference| (reference.kind, reference.name))
            .collect();
        let is_missing =
            |kind, name: &Name| named.contains(&(kind, name)) && state.object_named(kind, name).is_none();
        let projects =
            known.projects.iter().filter(|(name, _)| is_missing(Kind::Project, name)).map(|(name, spec)| {
                let spec = ProjectSpec { grants: Default::default(), ..spec.clone() };
                Object::Project(new_object(metadata(name, ProjectId), spec))
            });
        let networks = known
            .networks
            .iter()
            .filter(|(name, _)| is_missing(Kind::Network, name) && !plan.networks.contains_key(*name));
        let networks =
            networks.map(|(name, spec)| Object::Network(new_object(metadata(name, NetworkId), spec.clone())));
        let mut groups = Vec::new();
        let mut seen = BTreeSet::new();
        for name in known.groups.keys().filter(|name| is_missing(Kind::SecurityGroup, name)) {
            add_group(state, known, name, &mut seen, &mut groups);
        }
        projects.chain(networks).chain(groups).collect()
    }
}

/// Adds a missing group after those that its rules name. Of groups that name each other, the first has to do without that rule.
fn add_group<'a>(
    state: &State,
    known: &'a Inventory,
    name: &'a Name,
    seen: &mut BTreeSet<&'a Name>,
    groups: &mut Vec<Object>,
) {
    let exists = |name: &Name| state.security_group_named(name).is_some();
    let Some(spec) = known.groups.get(name).filter(|_| !exists(name) && seen.insert(name)) else { return };
    for peer in spec.rules.iter().filter_map(|rule| rule.group.as_ref()) {
        add_group(state, known, peer, seen, groups);
    }
    let is_there =
        |peer: &Name| peer == name || exists(peer) || groups.iter().any(|group| group.name() == peer);
    let mut spec = spec.clone();
    spec.rules.retain(|rule| rule.group.as_ref().is_none_or(is_there));
    groups.push(Object::SecurityGroup(new_object(metadata(name, SecurityGroupId), spec)));
}

fn metadata<Id>(name: &Name, id: fn(Uuid) -> Id) -> Metadata<Id> {
    Metadata::new(name.clone(), id(Uuid::nil()), Labels::new())
}

fn refuse_request(request: &SiteTask, has_plan: bool, vms: usize) -> Result<(), Fault> {
    match (request.action, vms) {
        (SiteAction::Planned, _) if request.at.is_some() => {
            Err(Invalid::new("at", "a planned failover makes a new backup", "a forced one").into())
        }
        (SiteAction::Drill, _) if !has_plan => {
            Err(Invalid::new("action", "a drill needs a recovery plan", "forecast, planned or forced").into())
        }
        (_, 0) if has_plan => Err(refusal(
            "the plan has no VMs: none that is backed up to its pool matches its selector".to_owned(),
        )),
        (_, 0) => Err(refusal("no other site has taken a VM over".to_owned())),
        (_, vms) if vms > PLAN_VMS_MAX => Err(Fault::new(
            ErrorCode::TooMany,
            format!(
                "one task is about at most {PLAN_VMS_MAX} VMs, not {vms}; name some, or use several plans"
            ),
        )),
        _ => Ok(()),
    }
}
