//! Questions to the scheduler: explanations, capacity, and plans for draining and balancing. Only the leader has the measurements of the
//! hosts, so it answers them.

use std::sync::Arc;

use dunlin_model::advice::{BalancePlan, Capacity, DrainPlan, Explanation};
use dunlin_model::cluster::LEVEL;
use dunlin_model::ha::forecast::HaForecast;
use dunlin_model::host::Host;
use dunlin_model::invalid::in_range;
use dunlin_model::maintenance::{Maintenance, MaintenancePlan};
use dunlin_model::migration::Migration;
use dunlin_model::rights::Verb;
use dunlin_model::vm::{DiskSource, Vm, VmStatus};
use dunlin_model::{Fault, Invalid, Kind, Object, VmId};
use dunlin_reconcile::advise::{
    BalanceGoal, FleetView, balance_plan, capacity, drain_plan, explain_host, explain_migration, explain_vm,
    forecast,
};
use dunlin_reconcile::level_by;
use dunlin_scheduler::balance::Eagerness;
use dunlin_state::State;
use dunlin_state::rights::{Grants, Scope};

use super::call::Call;
use super::names::find;
use super::node::Node;
use super::question::Question;
use super::{access, commit, leader, reads};
use crate::caller::Caller;
use crate::{fault, mint};

/// Most failures of hosts that can be asked about: more hosts than that rarely share a cause.
const FAILURES_MAX: u64 = 16;

/// What to explain.
#[derive(Clone, Debug)]
pub enum About {
    /// An existing object, by name or uid.
    Known(Kind, String),
    /// Where a VM would run that does not exist yet.
    New(Box<Vm>),
}

/// A question how many VMs like this one have room.
#[derive(Clone, Debug)]
pub struct Flavour {
    pub vm: Box<Vm>,
    pub failures: u32,
}

/// What the balancer should aim for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wish {
    /// Level of the balancer. None: the setting of the cluster.
    pub level: Option<u32>,
    /// Empty some hosts, instead of levelling the load.
    pub consolidate: bool,
}

/// A plan of the balancer whose migrations have begun.
#[derive(Clone, Debug)]
pub struct Balanced {
    pub plan: BalancePlan,
    pub migrations: Vec<Migration>,
}

/// Refuses a caller without this right in the whole cluster, since the scheduler considers all of it.
fn may(node: &Node, caller: &Caller, verb: Verb, kind: Kind, asked: &str) -> Result<(), Fault> {
    let view = node.replica.read();
    access::authorise(node, caller, &view, (verb, kind, Scope::Fleet), asked).map(drop)
}

/// Has the leader explain something. A caller who may not ask is told that, rather than what is wrong with the question.
pub async fn ask_explanation(
    node: &Node,
    call: &Call,
    about: Result<About, Fault>,
) -> Result<Explanation, Fault> {
    let right = ((Verb::Read, Kind::Vm, Scope::Anywhere), "explain");
    let about = access::first(node, &call.caller, right, about)?;
    leader::ask(node, call, &Question::Explain(about)).await
}

/// Has the leader count how many VMs like this one have room. Errors are told as above.
pub async fn ask_capacity(
    node: &Node,
    call: &Call,
    flavour: Result<Flavour, Fault>,
) -> Result<Capacity, Fault> {
    let right = ((Verb::Read, Kind::Host, Scope::Fleet), "count_capacity");
    let flavour = access::first(node, &call.caller, right, flavour)?;
    leader::ask(node, call, &Question::CountCapacity(flavour)).await
}

/// Computes an answer on a thread of its own, since it takes a while in a large cluster.
pub(super) async fn on_own_thread<Q: Send + 'static, A: Send + 'static>(
    node: &Node,
    asked: Q,
    answer: impl Fn(&FleetView<'_>, Q) -> Result<A, Fault> + Send + 'static,
) -> Result<A, Fault> {
    // The thread holds the permit, because it goes on when the caller gives up.
    let permit = Arc::clone(&node.advice).acquire_owned().await.map_err(fault::internal)?;
    let (view, observed, now) = (node.replica.read(), node.reports.snapshot(), node.time.now());
    let kept = node.snapshot.clone();
    let thought = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        answer(&FleetView { state: &view, observed: &observed, now, kept: Some(&kept) }, asked)
    });
    thought.await.map_err(fault::internal)?
}

pub(super) async fn explain_here(node: &Node, caller: &Caller, about: &About) -> Result<Explanation, Fault> {
    let right = (Verb::Read, Kind::Vm, Scope::Anywhere);
    let grants = access::authorise(node, caller, &node.replica.read(), right, "explain")?;
    let mut about = about.clone();
    if let About::New(vm) = &mut about {
        vm.spec.refuse_long_lists()?;
        super::writes::Author { state: &node.replica.read(), caller, grants: &grants }
            .complete_spec(&mut vm.spec);
    }
    if !grants.sees_all(Kind::Vm) {
        about = within_projects(node, caller, &about)?;
    }
    let explanation = on_own_thread(node, about, |fleet, about| explain(fleet, &about)).await?;
    if grants.may(Verb::Read, Kind::Vm, Scope::Fleet) {
        return Ok(explanation);
    }
    // These describe the hosts, and the VMs of all projects on them.
    Ok(Explanation { hosts: Vec::new(), would_help: Vec::new(), make_room: Vec::new(), ..explanation })
}

/// The question of a member of projects, if it is about one of them.
fn within_projects(node: &Node, caller: &Caller, about: &About) -> Result<About, Fault> {
    let view = node.replica.read();
    let visible = |kind, text: &str| reads::visible(node, caller, &view, (kind, text), "explain");
    match about {
        About::Known(kind, text) => {
            let found = visible(*kind, text)?;
            access::authorise(node, caller, &view, (Verb::Read, Kind::Vm, view.scope_of(found)), "explain")?;
            Ok(About::Known(*kind, found.uid().to_string()))
        }
        About::New(vm) => {
            let right = (Verb::Read, Kind::Vm, Scope::Project(&vm.spec.project));
            access::authorise(node, caller, &view, right, "explain")?;
            vm.spec
                .images()
                .into_iter()
                .try_for_each(|image| visible(Kind::Image, image.as_str()).map(drop))?;

            // With the uid of another VM, the answer would be about that one.
            let mut new = Vm { status: VmStatus::default(), ..Vm::clone(vm) };
            new.metadata.uid = VmId(mint::uuid());
            for disk in &mut new.spec.disks {
                if let DiskSource::Volume(name) = &mut disk.source {
                    *name = visible(Kind::Volume, name.as_str())?.name().clone();
                }
            }
            Ok(About::New(Box::new(new)))
        }
    }
}

pub(super) async fn count_here(node: &Node, caller: &Caller, flavour: &Flavour) -> Result<Capacity, Fault> {
    may(node, caller, Verb::Read, Kind::Host, "count_capacity")?;
    in_range("failures", flavour.failures.into(), 0..=FAILURES_MAX)?;
    flavour.vm.spec.refuse_long_lists()?;
    node.replica.read().check_device_classes(&flavour.vm.spec).map_err(crate::fault::rejected)?;
    let (grants, mut flavour) = (access::grants(node, caller, &node.replica.read())?, flavour.clone());
    super::writes::Author { state: &node.replica.read(), caller, grants: &grants }
        .choose_arch(&mut flavour.vm.spec, None);
    on_own_thread(node, flavour, |fleet, asked| Ok(capacity(fleet, &asked.vm, asked.failures))).await
}

pub(super) async fn drain_here(node: &Node, caller: &Caller, hosts: &[String]) -> Result<DrainPlan, Fault> {
    may(node, caller, Verb::Read, Kind::Host, "plan_drain")?;
    on_own_thread(node, hosts.to_vec(), |fleet, hosts| plan_drain(fleet, &hosts)).await
}

pub(super) async fn maintenance_here(
    node: &Node,
    caller: &Caller,
    request: &Maintenance,
) -> Result<MaintenancePlan, Fault> {
    may(node, caller, Verb::Read, Kind::Host, "plan_maintenance")?;
    on_own_thread(node, request.clone(), |fleet, request| {
        Ok(dunlin_reconcile::maintenance::plan(fleet, &request)?)
    })
    .await
}

/// The forecast for one VM, or for all that the caller may see.
pub(super) async fn forecast_here(node: &Node, caller: &Caller, vm: &str) -> Result<HaForecast, Fault> {
    let view = node.replica.read();
    let grants =
        access::authorise(node, caller, &view, (Verb::Read, Kind::Vm, Scope::Anywhere), "forecast_ha")?;
    let only = match vm {
        "" => None,
        named => Some(reads::visible(node, caller, &view, (Kind::Vm, named), "forecast_ha")?.uid()),
    };
    on_own_thread(node, grants, move |fleet, grants| {
        let is_named = |vm: &Vm| only.is_none_or(|uid| uid == vm.metadata.uid.0);
        Ok(forecast(fleet, |vm| is_named(vm) && is_seen(fleet.state, &grants, vm)))
    })
    .await
}

pub(super) fn is_seen(state: &State, grants: &Grants, vm: &Vm) -> bool {
    state.object(Kind::Vm, vm.metadata.uid.0).is_some_and(|object| grants.sees(state, object))
}

pub(super) async fn balance_here(node: &Node, caller: &Caller, wish: Wish) -> Result<BalancePlan, Fault> {
    may(node, caller, Verb::Read, Kind::Vm, "plan_balance")?;
    on_own_thread(node, goal(wish)?, |fleet, goal| Ok(balance_plan(fleet, goal).0)).await
}

/// Makes a plan and begins all its migrations. The key of each is made from the VM and its revision, so a repeated request begins none
/// twice: the VM is migrating by then, and the new plan leaves it out.
pub(super) async fn apply_here(node: &Node, caller: &Caller, wish: Wish) -> Result<Balanced, Fault> {
    may(node, caller, Verb::Operate, Kind::Vm, "apply_balance")?;
    let planned = on_own_thread(node, goal(wish)?, |fleet, goal| {
        let (plan, moves) = balance_plan(fleet, goal);
        let writes: Vec<_> = moves.iter().map(|found| level_by(fleet.state, found)).collect();
        Ok((plan, writes))
    });
    let (plan, writes) = planned.await?;
    let mut migrations = Vec::new();
    for (key, write) in writes {
        let outcome = commit::commit(node, caller, key, false, |_| Ok(write)).await?;
        if let Some(Object::Migration(begun)) = outcome.object.as_deref() {
            migrations.push(begun.clone());
        }
    }
    Ok(Balanced { plan, migrations })
}

fn explain(fleet: &FleetView<'_>, about: &About) -> Result<Explanation, Fault> {
    let cannot = |kind: Kind| {
        Invalid::new("kind", format!("objects of kind {kind} cannot be explained"), "Vm, Host or Migration")
            .into()
    };
    let found = match about {
        About::New(vm) => return Ok(explain_vm(fleet, vm)),
        About::Known(kind @ (Kind::Vm | Kind::Host | Kind::Migration), name) => {
            find(fleet.state, *kind, name)?
        }
        About::Known(other, _) => return Err(cannot(*other)),
    };
    match &**found {
        Object::Vm(vm) => Ok(explain_vm(fleet, vm)),
        Object::Host(host) => Ok(explain_host(fleet, host)),
        Object::Migration(migration) => Ok(explain_migration(fleet, migration)),
        other => Err(cannot(other.kind())),
    }
}

fn plan_drain(fleet: &FleetView<'_>, names: &[String]) -> Result<DrainPlan, Fault> {
    if names.is_empty() {
        return Err(Invalid::new("hosts", "is empty", "at least one host").into());
    }
    let mut hosts: Vec<&Host> = Vec::new();
    // Each host once, however often it is named: the plan takes time for each.
    let mut seen = std::collections::BTreeSet::new();
    for name in names {
        if let Object::Host(host) = &**find(fleet.state, Kind::Host, name)?
            && seen.insert(host.metadata.uid)
        {
            hosts.push(host);
        }
    }
    Ok(drain_plan(fleet, &hosts))
}

fn goal(wish: Wish) -> Result<BalanceGoal, Invalid> {
    let read = |level: u32| {
        in_range("level", level.into(), LEVEL)?;
        Eagerness::try_from(u8::try_from(level).unwrap_or(u8::MAX))
    };
    Ok(BalanceGoal { level: wish.level.map(read).transpose()?, consolidate: wish.consolidate })
}
