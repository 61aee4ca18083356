//! Timed actions: users' writes, and the record of their runs.
//!
//! A run is stored before any VM is touched, so no leader begins it a second time.

pub(crate) mod one_vm;

use dunlin_model::event::EventLevel;
use dunlin_model::project::{Project, default_project};
use dunlin_model::selector::LabelSelector;
use dunlin_model::timed_action::{
    TimedAction, TimedActionSpec, TimedPhase, TimedResult, TimedRun, TimedStep, TimedVerb,
};
use dunlin_model::vm::{Power, Vm};
use dunlin_model::workflow::Actor;
use dunlin_model::{ErrorCode, Generation, Identity, Invalid, Kind, Name, TimedActionId, Timestamp};
use uuid::Uuid;

use crate::command::TimedChange;
use crate::draft::Draft;
use crate::names::namespace::Names;
use crate::plain::Plain;
use crate::{Rejected, State};

/// Most actions with a timetable of one project, and of the whole cluster. Each may act on all its VMs every minute.
const SCOPE_MAX: usize = 256;
/// Runs that an action remembers: a week of daily ones, and some more.
const RUNS_MAX: usize = 10;

impl Plain for TimedAction {
    /// An expiry for each VM of a large cluster.
    const COUNT_MAX: usize = 25_000;

    fn complete(&mut self, state: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        let (spec, had) = (&mut self.spec, stored.map(|stored| &stored.spec));
        if spec.vm.is_some() {
            spec.project.get_or_insert_with(default_project);
        }
        let is_new_date = had.is_none_or(|had| had.expires != spec.expires);
        if is_new_date && spec.expires.is_some_and(|expires| expires <= state.time()) {
            return Err(
                Invalid::new("spec.expires", "has passed", format!("a time after {}", state.time())).into()
            );
        }
        let Some(had) = had else {
            let is_like =
                |other: &&Self| other.spec.project == spec.project && other.spec.timetable.is_some();
            if spec.timetable.is_none() || state.timed_actions().filter(is_like).count() < SCOPE_MAX {
                return Ok(());
            }
            let message =
                format!("a project, and the cluster itself, can have at most {SCOPE_MAX} timed actions");
            return Err(Rejected::new(ErrorCode::TooMany, message));
        };
        if deletes_sooner(spec, had) && !is_new_date && stored.is_some_and(TimedAction::has_expired) {
            let problem = "would delete a VM that has expired sooner than its members were told";
            return Err(
                Invalid::new("spec.delete_after_s", problem, "this time with a new spec.expires").into()
            );
        }
        let changes = [
            ("project", had.project != spec.project),
            ("action", had.action != spec.action),
            ("vm", had.vm != spec.vm),
        ];
        changes.iter().find(|(_, is_changed)| *is_changed).map_or(Ok(()), |(field, _)| {
            Err(Invalid::new(format!("spec.{field}"), "cannot change", "its present value").into())
        })
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        let selector = LabelSelector::parse(&self.spec.selector)
            .map_err(|e| Invalid::new("spec.selector", e.problem, e.allowed))?;
        if selector.is_any() && !self.spec.selector.is_empty() {
            return Err(Invalid::new("spec.selector", "is blank", "a selector, or none for all VMs").into());
        }
        self.spec.project.iter().try_for_each(|project| state.find::<Project>(project).map(drop))
    }

    fn take_author(&mut self, request: &Self) {
        (self.status.author, self.status.token) = (request.status.author.clone(), request.status.token);
    }

    fn name_in_cluster(&self, state: &State, uid: Uuid) -> Result<Option<Name>, Rejected> {
        let choose = |project| Names::choose(state, (Kind::TimedAction, uid), project, &self.metadata.name);
        Ok(self.spec.project.as_ref().map(choose).transpose()?.map(|names| names.unique))
    }

    fn created(&self, draft: &mut Draft<'_>, asked: &Name) -> Result<(), Rejected> {
        let mut action = self.clone();
        action.status.name_in_project = (*asked != self.metadata.name).then(|| asked.clone());
        action.status.since = Some(draft.now());
        if let Some((project, name)) = self.spec.project.as_ref().zip(self.spec.vm.as_ref()) {
            let missing =
                || Rejected::new(ErrorCode::NotFound, format!("project {project} has no VM {name}"));
            let vm = draft.state.in_project::<Vm>(project, name).ok_or_else(missing)?;
            if vm.spec.transient && self.spec.action == TimedVerb::Expire {
                let message = format!(
                    "VM {name} cannot expire: it is transient, so its shutdown would delete it at once"
                );
                return Err(Rejected::new(ErrorCode::WrongState, message));
            }
            let vm = Some(vm.metadata.uid);
            let is_rival = |other: &Self| other.status.vm == vm && other.spec.action == TimedVerb::Expire;
            if self.spec.action == TimedVerb::Expire && draft.state.timed_actions().any(is_rival) {
                return Err(Rejected::new(
                    ErrorCode::AlreadyExists,
                    format!("VM {name} has an expiry already"),
                ));
            }
            action.status.vm = vm;
        }
        draft.put(action);
        Ok(())
    }

    /// A change ends a run. New times count from now, so that none of them is missed in the past.
    fn changed(&self, draft: &mut Draft<'_>, before: &Self) -> Result<(), Rejected> {
        let (mut action, (spec, had)) = (self.clone(), (&self.spec, &before.spec));
        if let Some(run) =
            action.status.runs.last_mut().filter(|run| run.phase == TimedPhase::Running && spec != had)
        {
            run.phase = TimedPhase::Interrupted;
        }
        if (&spec.timetable, spec.paused, spec.expires) != (&had.timetable, had.paused, had.expires) {
            action.status.since = Some(draft.now());
        }
        if spec.expires != had.expires || deletes_sooner(spec, had) {
            (action.status.runs, action.status.off_as) = (Vec::new(), None);
        }
        draft.put(action);
        Ok(())
    }
}

fn deletes_sooner(spec: &TimedActionSpec, had: &TimedActionSpec) -> bool {
    spec.delete_after_s.is_some_and(|new| had.delete_after_s.is_none_or(|old| new < old))
}

/// The actions of an admin stop with its certificates. They stay stopped if the name is enrolled again.
pub(crate) fn end_authorship(draft: &mut Draft, revoked: &Identity) {
    for mut action in Vec::from_iter(draft.state.actions_of_admin(revoked).cloned()) {
        action.status.author = None;
        draft.put(action);
    }
}

impl State {
    /// The actions that were last written with a certificate of this admin.
    pub fn actions_of_admin(&self, admin: &Identity) -> impl Iterator<Item = &TimedAction> {
        let name = admin.to_string();
        let is_admin = move |author: &Actor| author.user.is_none() && author.name == name;
        self.timed_actions().filter(move |action| action.status.author.as_ref().is_some_and(&is_admin))
    }

    /// The VMs that an action is for now.
    #[must_use]
    pub fn vms_of_action(&self, action: &TimedAction) -> Vec<&Vm> {
        let Ok(selector) = LabelSelector::parse(&action.spec.selector) else { return Vec::new() };
        let is_its = |vm: &&Vm| {
            action.spec.project.as_ref().is_none_or(|project| *project == vm.spec.project)
                && selector.matches(&vm.metadata.labels)
        };
        match action.status.vm {
            Some(vm) => self.vm(vm).into_iter().filter(is_its).collect(),
            None => self.vms().filter(is_its).collect(),
        }
    }

    /// Is the one VM of the action gone, or in another project?
    #[must_use]
    pub fn has_lost_vm(&self, action: &TimedAction) -> bool {
        action.status.vm.is_some() && self.vms_of_action(action).is_empty()
    }
}

pub(crate) fn change(draft: &mut Draft, change: &TimedChange) -> Result<(), Rejected> {
    match *change {
        TimedChange::Begin { action, generation, step, due } => {
            let phase = if step == TimedStep::Warn { TimedPhase::Done } else { TimedPhase::Running };
            let action = add_run(draft, (action, generation), (step, phase), (due, due))?;
            announce(draft, &action, step);
        }
        TimedChange::Miss { action, generation, step, due, until } => {
            let action = add_run(draft, (action, generation), (step, TimedPhase::Missed), (due, until))?;
            report(draft, &action);
        }
        TimedChange::End { action, due, ref result } => end(draft, action, due, result.as_ref())?,
        TimedChange::Forget { action: uid } => {
            let action = draft.take::<TimedAction>(uid)?;
            if !draft.state.has_lost_vm(&action) {
                return Err(Rejected::new(ErrorCode::WrongState, "its VM is there"));
            }
            draft.remove(Kind::TimedAction, uid.0);
        }
    }
    Ok(())
}

fn add_run(
    draft: &mut Draft,
    (uid, generation): (TimedActionId, Generation),
    (step, phase): (TimedStep, TimedPhase),
    (due, until): (Timestamp, Timestamp),
) -> Result<TimedAction, Rejected> {
    let mut action = draft.take::<TimedAction>(uid)?;
    let is_next = match action.spec.action {
        TimedVerb::Expire => action.next_of_expiry() == Some((step, due)),
        _ => action.status.since < Some(due),
    };
    if action.metadata.generation != generation || action.running().is_some() || !is_next {
        return Err(Rejected::new(ErrorCode::WrongState, "the action has changed, or has had this run"));
    }
    let runs = &mut action.status.runs;
    runs.drain(..runs.len().saturating_sub(RUNS_MAX - 1));
    runs.push(TimedRun { step, due, began: draft.now(), phase, result: TimedResult::default() });
    action.status.since = Some(until);
    draft.put(action.clone());
    Ok(action)
}

fn end(
    draft: &mut Draft,
    uid: TimedActionId,
    due: Timestamp,
    result: Option<&TimedResult>,
) -> Result<(), Rejected> {
    let mut action = draft.take::<TimedAction>(uid)?;
    let run = action.status.runs.last_mut().filter(|run| run.phase == TimedPhase::Running && run.due == due);
    let run = run.ok_or_else(|| Rejected::new(ErrorCode::WrongState, "the run has ended"))?;
    run.phase = if result.is_some() { TimedPhase::Done } else { TimedPhase::Interrupted };
    run.result = result.cloned().unwrap_or_default();
    if (action.spec.action, run.step) == (TimedVerb::Expire, TimedStep::Shutdown) {
        let is_off = |vm: &&Vm| {
            vm.spec.power == Power::Stopped && vm.status.host.is_none() && vm.status.saved.is_none()
        };
        action.status.off_as =
            draft.state.vms_of_action(&action).into_iter().find(is_off).map(|vm| vm.status.incarnation);
    }
    report(draft, &action);
    draft.put(action);
    Ok(())
}

/// The event is about the VM, so that the members of its project see it there.
fn announce(draft: &mut Draft, action: &TimedAction, step: TimedStep) {
    let vm = action.status.vm.and_then(|vm| draft.state.vm(vm)).cloned();
    let Some((vm, expires)) = vm.zip(action.spec.expires) else { return };
    let from = expires.max(draft.now());
    let deletion = action
        .spec
        .delete_after_s
        .map(|after_s| format!(", and deleted at {}", Timestamp(from.0 + after_s * 1_000)));
    let name = format!("{}/{}", vm.spec.project, vm.short_name());
    let rest = format!("{}; `dunlin vm expire {name}` changes that", deletion.unwrap_or_default());
    let (reason, when) = match step {
        TimedStep::Warn => ("VmExpiring", format!("at {expires}")),
        TimedStep::Shutdown => ("VmExpired", "now".to_owned()),
        TimedStep::Snapshot | TimedStep::Start | TimedStep::Delete => return,
    };
    draft.event(EventLevel::Warning, reason, &vm, format!("it is shut down {when}{rest}"));
}

fn report(draft: &mut Draft, action: &TimedAction) {
    if let Some((run, problem)) = action.status.runs.last().and_then(|run| Some((run, run.problem()?))) {
        draft.event(
            EventLevel::Warning,
            "RunIncomplete",
            action,
            format!("its run of {} {problem}", run.due),
        );
    }
}
