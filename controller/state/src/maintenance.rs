//! Rolling maintenance: its task, and the steps of its hosts. Each drain and each run of a program is a task of its own.

use std::collections::BTreeSet;

use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::maintenance::{
    HostMaintenance, Maintenance, MaintenanceProgress, MaintenanceStage, objection,
};
use dunlin_model::selector::LabelSelector;
use dunlin_model::task::{Act, Task, TaskPhase, TaskSpec};
use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{ErrorCode, Incarnation, Invalid, Kind, Level, Name, Shared, TaskId, VmId};

use crate::command::{MaintenanceStep, WaveHost};
use crate::draft::Draft;
use crate::state::OrderFor;
use crate::{Rejected, State, act, host, task, vm};

/// How long a guest has to shut down, s: enough for a database, or for updates that are installed then.
const SHUTDOWN_TIMEOUT_S: u64 = 900;

impl State {
    /// The maintenance that is under way. There is at most one.
    #[must_use]
    pub fn maintenance(&self) -> Option<&Task> {
        self.active_tasks().find(|task| matches!(task.spec.act, Act::Maintain(_)))
    }

    /// Why a host cannot be maintained, whatever runs there, as the end of a sentence about it.
    #[must_use]
    pub fn maintenance_objection(&self, host: &Host, request: &Maintenance) -> Option<String> {
        // Below that level it cannot be forced. If all controllers are on one machine, there is no other way to maintain that.
        let is_guarded =
            !request.force && self.level() >= Level::CAREFUL_FENCING && !self.runs_all_controllers(host);
        objection(host).or_else(|| {
            (is_guarded && self.needs_for_quorum(host, &[])).then(|| {
                "runs a controller that the quorum needs: run three of them, on three machines, or use --force".to_owned()
            })
        })
    }

    /// The hosts that a request means. Refuses an invalid one, unknown names, and an empty result.
    pub fn hosts_to_maintain(&self, request: &Maintenance) -> Result<Vec<&Host>, Invalid> {
        request.validate()?;
        self.selected_hosts(&request.hosts, &request.selector)
    }

    /// The hosts with one of these names, if there are any, that match a selector. Refuses unknown names, and an empty result.
    pub fn selected_hosts(&self, names: &BTreeSet<Name>, selector: &str) -> Result<Vec<&Host>, Invalid> {
        let selector = LabelSelector::parse(selector)?;
        if let Some(unknown) = names.iter().find(|name| self.host_named(name).is_none()) {
            return Err(Invalid::new("hosts", format!("there is no host {unknown}"), "names of hosts"));
        }
        let is_meant = |host: &&Host| {
            let places = [("rack", &host.spec.rack), ("zone", &host.spec.zone)].into_iter();
            let mut labels = host.metadata.labels.clone();
            labels.extend(
                places.filter_map(|(key, place)| Some((key.to_owned(), place.as_ref()?.to_string()))),
            );
            selector.matches(&labels) && (names.is_empty() || names.contains(&host.metadata.name))
        };
        let hosts: Vec<&Host> = self.hosts().filter(is_meant).collect();
        if hosts.is_empty() {
            return Err(Invalid::new("selector", "matches no host", "labels, racks or zones of hosts"));
        }
        Ok(hosts)
    }
}

fn wrong_state(message: String) -> Rejected {
    Rejected::new(ErrorCode::WrongState, message)
}

pub(crate) fn create(
    draft: &mut Draft,
    (uid, name): (TaskId, &Name),
    spec: &TaskSpec,
    request: &Maintenance,
) -> Result<(), Rejected> {
    act::refuse_kind(spec, Kind::Cluster)?;
    let hosts = draft.state.hosts_to_maintain(request)?;
    if let Some(other) = draft.state.maintenance() {
        return Err(wrong_state(format!(
            "hosts are being maintained already (task {})",
            other.metadata.name
        )));
    }
    let refused =
        hosts.iter().find_map(|host| Some((host, draft.state.maintenance_objection(host, request)?)));
    if let Some((host, why)) = refused {
        return Err(wrong_state(format!("host {} {why}", host.metadata.name)));
    }
    let waiting = hosts.iter().map(|host| host.metadata.name.clone()).collect();
    task::begin(draft, uid, name, spec.clone(), None)?;
    let task = draft.take::<Task>(uid)?;
    store(draft, task, MaintenanceProgress { waiting, ..MaintenanceProgress::default() });
    Ok(())
}

pub(crate) fn pause(draft: &mut Draft, uid: TaskId, paused: bool) -> Result<(), Rejected> {
    let (task, progress) = take(draft, uid)?;
    store(draft, task, MaintenanceProgress { paused, ..progress });
    Ok(())
}

pub(crate) fn step(draft: &mut Draft, uid: TaskId, step: &MaintenanceStep) -> Result<(), Rejected> {
    let (task, mut progress) = take(draft, uid)?;
    let goes_on = !task.status.cancel && progress.failure.is_empty();
    let position = |host: &Name| progress.current.iter().position(|one| one.host == *host);
    let outdated =
        || wrong_state(format!("task {} has changed since this step was planned", task.metadata.name));
    match step {
        MaintenanceStep::BeginWave { wave, hosts } => {
            let is_next = *wave == progress.wave + 1 && progress.current.is_empty();
            if !(goes_on && is_next && !progress.paused) {
                return Err(outdated());
            }
            progress.wave = *wave;
            for host in hosts {
                progress.waiting.take(&host.host).ok_or_else(outdated)?;
                let mut current = drain(draft, host)?;
                if let Err(refusal) = shut_down(draft, host, &mut current) {
                    progress.failure = format!("host {}: {}", host.host, refusal.message);
                }
                progress.current.push(current);
            }
        }
        MaintenanceStep::RunProgram { host, task } => {
            let is_draining = |at: &usize| progress.current[*at].stage == MaintenanceStage::Draining;
            let at = position(host).filter(is_draining).filter(|_| goes_on).ok_or_else(outdated)?;
            run_program(draft, host, *task)?;
            restart_elsewhere(draft, &mut progress.current[at]);
            (progress.current[at].stage, progress.current[at].task) = (MaintenanceStage::Program, *task);
        }
        MaintenanceStep::Finish { host, failure } => {
            let at = position(host).ok_or_else(outdated)?;
            let finished = progress.current.remove(at);
            finish(draft, &mut progress, &finished, failure)?;
        }
    }
    store(draft, task, progress);
    Ok(())
}

fn take(draft: &mut Draft, uid: TaskId) -> Result<(Task, MaintenanceProgress), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    let name = &task.metadata.name;
    match task.status.maintenance.take() {
        None => Err(wrong_state(format!("task {name} is no maintenance, so it cannot be paused"))),
        Some(_) if task.status.phase.is_terminal() => {
            Err(wrong_state(format!("task {name} has already ended")))
        }
        Some(progress) => Ok((task, progress.into_inner())),
    }
}

fn store(draft: &mut Draft, mut task: Task, progress: MaintenanceProgress) {
    let uid = task.metadata.uid;
    task.status.maintenance = Some(progress.into());
    draft.put(task);
    draft.answer(Kind::Task, uid.0);
}

fn named(state: &State, name: &Name) -> Result<Host, Rejected> {
    state.host_named(name).cloned().ok_or_else(|| wrong_state(format!("host {name} was removed")))
}

fn drain(draft: &mut Draft, entering: &WaveHost) -> Result<HostMaintenance, Rejected> {
    let host = named(draft.state, &entering.host)?;
    let (name, spec) = task::of_host(&host, entering.drain, Act::Drain);
    act::create(draft, entering.drain, &name, &spec)?;
    Ok(HostMaintenance {
        host: entering.host.clone(),
        stage: MaintenanceStage::Draining,
        task: entering.drain,
        was_cordoned: host.spec.cordoned,
        features: entering.features.clone(),
        shut_down: BTreeSet::new(),
    })
}

/// Starts the shutdowns of the VMs that cannot leave a host, and notes them in `current`.
fn shut_down(draft: &mut Draft, entering: &WaveHost, current: &mut HostMaintenance) -> Result<(), Rejected> {
    for (vm, uid) in &entering.shutdowns {
        let Some(found) = draft.state.vm(*vm).cloned() else { continue };
        let message = format!("it cannot leave host {}, and is off for its maintenance", entering.host);
        draft.event(EventLevel::Normal, "VmOffForMaintenance", &found, message);
        let name = found.metadata.name;
        let act = Act::Shutdown { timeout_s: SHUTDOWN_TIMEOUT_S };
        let task_name = task::name_for(&name, *uid, &act);
        act::create(draft, *uid, &task_name, &TaskSpec { act, kind: Kind::Vm, uid: vm.0, name })?;
        current.shut_down.insert(*vm);
    }
    Ok(())
}

/// Makes a VM that its user has powered off stay off after the maintenance of its host.
pub(crate) fn keep_off(draft: &mut Draft, vm: VmId) {
    let Some(mut task) = draft.state.maintenance().cloned() else { return };
    let Some(mut progress) = task.status.maintenance.take().map(Shared::into_inner) else { return };
    if progress.current.iter_mut().any(|current| current.shut_down.remove(&vm)) {
        task.status.maintenance = Some(progress.into());
        draft.put(task);
    }
}

/// Starts the VMs that only their devices kept on a host. They wait for it only if no other host has such devices free.
fn restart_elsewhere(draft: &mut Draft, current: &mut HostMaintenance) {
    let can_leave = |uid: &VmId| {
        draft.state.vm(*uid).is_some_and(|vm| {
            !vm.spec.devices.is_empty() && vm.status.volumes_on.is_none() && vm.spec.placement.host.is_none()
        })
    };
    let (leaving, staying) = current.shut_down.iter().copied().partition(can_leave);
    current.shut_down = staying;
    start_again(draft, &HostMaintenance { shut_down: leaving, ..current.clone() });
}

/// Starts the VMs that were shut down for a host. One that is refused does not hold up the maintenance.
fn start_again(draft: &mut Draft, finished: &HostMaintenance) {
    for uid in &finished.shut_down {
        let Some(vm) = draft.state.vm(*uid).filter(|vm| vm.status.phase == VmPhase::Stopped).cloned() else {
            continue;
        };
        if let Err(refusal) = vm::set_power(draft, *uid, Power::Running) {
            let message =
                format!("it was shut down for host {}, and stays off: {}", finished.host, refusal.message);
            draft.event(EventLevel::Warning, "VmLeftOff", &vm, message);
        }
    }
}

fn run_program(draft: &mut Draft, host: &Name, uid: TaskId) -> Result<(), Rejected> {
    let host = named(draft.state, host)?;
    if !host.spec.cordoned || !draft.state.is_empty(&host) {
        return Err(wrong_state(format!("host {} is not drained", host.metadata.name)));
    }
    let (id, (name, spec)) = (host.metadata.uid, task::of_host(&host, uid, Act::MaintenanceProgram));
    // This task has no VM, so the host's uid takes its place.
    draft
        .state
        .orders
        .insert(uid, OrderFor { vm: VmId(id.0), host: id, incarnation: Incarnation::default() });
    task::begin(draft, uid, &name, spec, None)
}

fn finish(
    draft: &mut Draft,
    progress: &mut MaintenanceProgress,
    finished: &HostMaintenance,
    failure: &str,
) -> Result<(), Rejected> {
    let has_run = finished.stage == MaintenanceStage::Program;
    if draft.state.task(finished.task).is_some_and(|task| !task.status.phase.is_terminal()) {
        match finished.stage {
            MaintenanceStage::Draining => act::cancel(draft, finished.task)?,
            MaintenanceStage::Program => {
                act::progress(draft, finished.task, TaskPhase::Failed, 0, failure, None)?;
            }
        }
    }
    if progress.failure.is_empty() && !failure.is_empty() {
        progress.failure = format!("host {}: {failure}", finished.host);
    }
    start_again(draft, finished);
    let Some(host) = draft.state.host_named(&finished.host).cloned() else { return Ok(()) };
    if has_run && !failure.is_empty() {
        progress.failed.insert(finished.host.clone());
        draft.event(EventLevel::Warning, "MaintenanceFailed", &host, format!("{failure}; it stays cordoned"));
        return Ok(());
    }
    if has_run {
        progress.done += 1;
        draft.event(EventLevel::Normal, "HostMaintained", &host, "its program has run, and it is healthy");
    }
    if finished.was_cordoned { Ok(()) } else { host::set_cordon(draft, host.metadata.uid, false) }
}
