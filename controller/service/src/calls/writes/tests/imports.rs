//! Imports from a source: the actions that step them as the leader does, those that meet them in each stage, and what must hold meanwhile.
//!
//! Neither the leader nor the hosts go on by themselves here, so each stage lasts for some steps.

use dunlin_model::source::{ImportStage, Original};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Power, Vm, VmPhase, VmSpec};
use dunlin_model::{Kind, Revision, TaskId, VmId};
use dunlin_state::command::ImportChange;
use dunlin_state::{Command, State, Write};
use serde_json::json;

use super::super::{Ask, Deletion};
use super::actions::ACTIONS;
use super::site::{Site, admin, object, parse, patch};
use super::turn::{Done, Meant, Step, Turn, nothing_to_do};
use super::{fills, sources};
use crate::mint;

/// What other actions must have met, as [`stage`] calls it.
pub(super) const STAGES: [&str; 10] = [
    "created",
    "probed",
    "stopping",
    "copied",
    "adapted",
    "done",
    "copying",
    "rehearsing",
    "going back",
    "abandoned",
];
/// Most VMs with an original. More would take all names from the other actions.
const IMPORTED_MAX: usize = 3;
/// Most moves of the leader in the step that begins an import. Nine complete one.
const FIRST_MOVES_MAX: usize = 12;
/// The same for later steps.
const MOVES_MAX: usize = 4;

fn original(vm: &Vm) -> Option<&Original> {
    vm.status.original.as_deref().filter(|_| vm.status.phase != VmPhase::Deleting)
}

fn task_of<'a>(state: &'a State, vm: &Vm) -> Option<&'a Task> {
    state.import_task(original(vm)?)
}

fn goes_back(state: &State, vm: &Vm) -> bool {
    task_of(state, vm).is_some_and(|task| task.spec.act == Act::GoBack)
}

fn is_unfinished(vm: &Vm) -> bool {
    original(vm).is_some_and(Original::is_unfinished)
}

fn stage(state: &State, vm: &Vm) -> Option<&'static str> {
    Some(match original(vm)?.stage {
        _ if goes_back(state, vm) => "going back",
        _ if (is_unfinished(vm) || original(vm)?.may_run) && task_of(state, vm).is_none() => "abandoned",
        _ if vm.status.task.is_some() => "copying",
        ImportStage::Done if is_unfinished(vm) => "rehearsing",
        stage => STAGES[stage as usize],
    })
}

/// The record of a VM of the source `old` whose import has just begun.
pub(super) fn record(id: &str, task: TaskId) -> Original {
    parse(json!({
        "source": "old", "id": id, "uuid": id, "path": id, "host": "", "task": task, "stage": "created", "is_rehearsal": false,
        "has_turn": false, "was_on": false, "starts": false, "nics": [], "nic_names": {}, "version": "", "checkpoints": [],
        "copied": {}, "changes": "",
    }))
}

/// Starts an import, and takes it to any stage.
pub(super) fn begin(turn: &mut Turn<'_>) -> Done {
    if turn.site.state.vms().filter_map(original).count() >= IMPORTED_MAX {
        return Err(nothing_to_do());
    }
    let Ok(source) = turn.existing(Kind::Source, |_| true) else { return sources::write(turn) };
    let (called, project, dice) = (turn.vm_name()?, turn.project, &mut turn.dice);
    let (id, is_rehearsal) = (format!("vm-{}", dice.below(8)), dice.one_in(4));
    let disk = |name: &str| json!({"name": name, "pool": dice.pick(&[None, Some("p1"), Some("p2")]), "source": {"empty_mib": 8}});
    let (disks, network) = (["vda", "vdb"].map(disk), if is_rehearsal { project } else { "lan" });
    let nic = json!({"mac": mint::mac(), "network": {"network": network}});
    let spec = json!({"project": project, "arch": "x86_64", "power": "stopped", "mem_mib": 64, "disks": disks, "nics": [nic]});
    let write = Box::new(turn.site.write_for(&admin(None), Ask::Create(object(Kind::Vm, called, &spec)?))?);
    let act = Act::ImportVm(parse(json!({"vm": id, "rehearse_min": is_rehearsal.then_some(5)})));
    turn.leave_project();
    let task = TaskId(turn.task(Kind::Source, source.uid(), act)?.uid());
    if is_rehearsal {
        // An earlier rehearsal may have left it.
        let isolated = object(Kind::Network, network, &json!({"project": project, "no_subnet": true}))?;
        let _ = turn.request(Ask::Create(isolated));
    }
    let host = turn.dice.pick(&["esx1", "esx2"]).to_owned();
    let original = Original { host, is_rehearsal, starts: is_rehearsal, ..record(&id, task) }.into();
    match propose(turn, ImportChange::Begin { write, original }) {
        Ok(()) => go_on(turn, task, FIRST_MOVES_MAX),
        Err(_) => end(turn, task, TaskPhase::Failed),
    }
}

fn propose(turn: &mut Turn<'_>, change: ImportChange) -> Done {
    turn.note(|| format!("the leader: {}", json!(change)));
    if let ImportChange::Finish { vm } | ImportChange::Discard { vm } = change {
        turn.step.let_go = Some(vm);
    }
    let is_new = matches!(change, ImportChange::Begin { .. });
    let outcome = turn.site.apply(&Command::Import(change));
    turn.note(|| format!("  => {:?}", outcome.as_ref().map(|done| &done.warnings)));
    // The survey refuses a network that is missing; after that the VM's status names it.
    let lacks_network = |vm: &Vm| original(vm).is_some() && !turn.site.state.missing_networks(vm).is_empty();
    turn.step.is_warned |=
        !outcome?.warnings.is_empty() || is_new && turn.site.state.vms().any(lacks_network);
    Ok(())
}

fn end(turn: &mut Turn<'_>, task: TaskId, phase: TaskPhase) -> Done {
    turn.note(|| format!("task {task} ends: {phase:?}"));
    turn.site.end_task(task, phase)
}

/// No write: the leader goes on with an import or a way back.
pub(super) fn advance(turn: &mut Turn<'_>) -> Done {
    let mut tasks: Vec<_> =
        turn.site.state.active_tasks().filter(|task| task.spec.act.is_of_sources()).collect();
    tasks.sort_by_key(|task| task.metadata.created);
    let task = turn.dice.any_of(&mut tasks).ok_or_else(nothing_to_do)?.metadata.uid;
    go_on(turn, task, MOVES_MAX)
}

/// What fails is undone, unless the task ends first.
fn go_on(turn: &mut Turn<'_>, task: TaskId, moves_max: usize) -> Done {
    let is_its = |vm: &&Vm| original(vm).is_some_and(|original| original.task == task);
    for _ in 0..=turn.dice.below(moves_max) {
        let found = turn.site.state.vms().find(is_its).cloned();
        let Some(vm) = found.filter(|vm| is_unfinished(vm) || goes_back(&turn.site.state, vm)) else {
            return end(turn, task, TaskPhase::Succeeded);
        };
        turn.step.member_of = None;
        turn.work_on(&vm);
        let is_over = turn.dice.one_in(if vm.spec.power == Power::Stopped { 30 } else { 4 });
        if is_over || make_move(turn, &vm).is_err() {
            vm.status.task.into_iter().try_for_each(|task| end(turn, task, TaskPhase::Failed))?;
            if is_unfinished(&vm) && turn.dice.one_in(2) {
                propose(turn, ImportChange::Discard { vm: vm.metadata.uid })?;
            }
            return end(turn, task, TaskPhase::Failed);
        }
        turn.site.run_vms();
        if turn.step.let_go.is_some() || vm.spec.power != Power::Stopped {
            break;
        }
    }
    Ok(())
}

fn make_move(turn: &mut Turn<'_>, vm: &Vm) -> Done {
    let (uid, had) = (vm.metadata.uid, original(vm).ok_or_else(nothing_to_do)?.clone());
    let note = |original: Original| ImportChange::Note { vm: uid, original: original.into() };
    let goes_back = goes_back(&turn.site.state, vm);
    let change = match (had.stage, vm.status.task) {
        (_, Some(task)) => return end(turn, task, TaskPhase::Succeeded),
        _ if goes_back && vm.spec.power != Power::Stopped => {
            let off = Ask::SetPower { vm: uid.to_string(), power: Power::Stopped, revision: Revision(0) };
            return turn.request(off).map(drop);
        }
        _ if goes_back && !had.may_run && !had.is_rehearsal => ImportChange::Return { vm: uid },
        _ if goes_back => ImportChange::Discard { vm: uid },
        (ImportStage::Done, _) => return Ok(()),
        // It waits if it is refused.
        _ if !had.has_turn => return propose(turn, note(Original { has_turn: true, ..had })).or(Ok(())),
        (ImportStage::Created, _) => work(turn, vm, &had, ImportStage::Probed),
        (ImportStage::Probed, _) if !had.is_rehearsal => {
            let was_on = !turn.dice.one_in(4);
            note(Original { stage: ImportStage::Stopping, was_on, starts: was_on, ..had })
        }
        (ImportStage::Probed | ImportStage::Stopping, _) => work(turn, vm, &had, ImportStage::Copied),
        (ImportStage::Copied, _) if turn.dice.one_in(2) => work(turn, vm, &had, ImportStage::Adapted),
        (ImportStage::Copied, _) => note(Original { stage: ImportStage::Adapted, ..had }),
        (ImportStage::Adapted, _) => ImportChange::Finish { vm: uid },
    };
    propose(turn, change)
}

/// The task of a host that leads to `stage`.
fn work(turn: &mut Turn<'_>, vm: &Vm, original: &Original, stage: ImportStage) -> ImportChange {
    let mut disks = serde_json::Map::new();
    for disk in vm.spec.disks.iter().filter(|_| stage != ImportStage::Adapted) {
        let part = match stage {
            ImportStage::Probed => turn.dice.pick(&["nothing", "nothing", "all"]),
            _ if original.starts && turn.site.state.can_fill(&vm.spec, disk) => {
                turn.dice.pick(&["later", "all"])
            }
            _ => "all",
        };
        let from = json!({"source": original.source, "file": disk.name, "size_bytes": 8 << 20});
        disks.insert(disk.name.to_string(), json!({"from": from, "part": part}));
    }
    let work = json!({"source": original.source, "stage": stage, "disks": disks, "bandwidth_mib_s": 0, "nics": [], "virtio": false});
    ImportChange::Disks { vm: vm.metadata.uid, task: TaskId(mint::random_uuid()), work: parse(work) }
}

/// Now and then the VM is made transient first, so that its end would delete it.
pub(super) fn go_back(turn: &mut Turn<'_>) -> Done {
    let vm = fills::focus_on(turn, |vm| original(vm).is_some())?;
    turn.leave_project();
    let start = Ask::StartTask { kind: Kind::Vm, name: vm.metadata.uid.to_string(), act: Act::GoBack };
    if vm.status.host.is_some() && turn.dice.one_in(3) {
        turn.site.clone().request(&turn.caller, start.clone())?;
        turn.step.meant = Meant::Settings(["transient".to_owned()].into());
        turn.request(set_transient(vm.metadata.uid, true))?;
    }
    turn.request(start).map(drop)
}

pub(super) fn keep(turn: &mut Turn<'_>) -> Done {
    let vm = fills::focus_on(turn, |vm| original(vm).is_some_and(|original| !original.lets_copy_start()))?;
    turn.request(keep_import(vm.metadata.uid)).map(drop)
}

fn keep_import(vm: VmId) -> Ask {
    Ask::StartTask { kind: Kind::Vm, name: vm.to_string(), act: Act::KeepImport }
}

fn set_transient(vm: VmId, transient: bool) -> Ask {
    patch(Kind::Vm, vm.to_string(), json!({"spec": {"transient": transient}}))
}

/// Draws any action, for a VM with an original. One whose import is done is seldom drawn.
pub(super) fn meet(turn: &mut Turn<'_>) -> Done {
    let (state, is_any) = (turn.site.state.clone(), turn.dice.one_in(4));
    let vm = fills::focus_on(turn, |vm| stage(&state, vm).is_some_and(|stage| is_any || stage != "done"))?;
    let action = if turn.dice.one_in(12) { sources::write } else { turn.dice.weighted(ACTIONS) };
    let result = action(turn);
    turn.step.accepted.extend(stage(&state, &vm));
    result
}

impl Site {
    pub(super) fn end_task(&mut self, task: TaskId, phase: TaskPhase) -> Done {
        let message = String::new();
        self.apply(&Command::Progress { task, phase, progress_percent: 100, message, drain: None }).map(drop)
    }

    /// Takes a VM from its import or its way back, so that it may start, and stays when it stops.
    pub(super) fn let_go(&mut self, uid: VmId) -> Done {
        let Some(vm) = self.state.vm(uid).cloned() else { return Ok(()) };
        let tasks = [vm.status.task, task_of(&self.state, &vm).map(|task| task.metadata.uid)];
        tasks.into_iter().flatten().try_for_each(|task| self.end_task(task, TaskPhase::Cancelled))?;
        if original(&vm).is_some_and(|original| original.may_run) {
            self.request(&admin(None), keep_import(uid))?;
        } else if original(&vm).is_some_and(|original| original.stage != ImportStage::Done) {
            self.apply(&Command::Import(ImportChange::Finish { vm: uid }))?;
        }
        if vm.spec.transient {
            self.request(&admin(None), set_transient(uid, false))?;
        }
        Ok(())
    }
}

/// The oracle. It goes by what the step has left in the state, whichever write has done that.
pub(super) fn violation(before: &State, site: &Site, step: &Step) -> Option<String> {
    if let Some(vm) = site.state.vms().find(|vm| is_over_limit(before, &site.state, vm) == Some(true)) {
        return Some(format!("VM {} is one import too many for its host", vm.metadata.name));
    }
    let mut imported = before.vms().filter_map(|old| Some((old, original(old)?)));
    imported.find_map(|(old, had)| {
        let after = &site.state;
        let is_held = task_of(before, old).is_some() && had.is_unfinished() || goes_back(before, old);
        let is_let_go = step.let_go == Some(old.metadata.uid);
        let what = match after.vm(old.metadata.uid).filter(|new| original(new).is_some()) {
            None => (is_held && !is_let_go).then(|| "has lost the record of its original".to_owned()),
            Some(new) => started([before, after], old, new)
                .filter(|_| !is_let_go)
                .or_else(|| changed(old, new))
                .or_else(|| lost_source(before, after, old))
                .map(str::to_owned)
                .or_else(|| fills::reader(before, after, old).filter(|_| had.is_unfinished()))
                .or_else(|| task_of(before, old).and_then(|_| stuck(site, new))),
        };
        Some(format!("VM {} ({}): {}", old.metadata.name, stage(before, old)?, what?))
    })
}

fn started([before, after]: [&State; 2], old: &Vm, new: &Vm) -> Option<&'static str> {
    // A way back that ends before it has let the original run leaves the VM free to start.
    let is_leaving = goes_back(before, old) && (goes_back(after, new) || original(new)?.may_run);
    let is_barred = original(old)?.stage != ImportStage::Done || original(old)?.may_run || is_leaving;
    let is_on = |vm: &Vm| vm.spec.power != Power::Stopped;
    let is_bound = old.status.host.is_none() && new.status.host.is_some();
    (is_barred && (is_bound || !is_on(old) && is_on(new))).then_some("was started beside its original")
}

fn changed(old: &Vm, new: &Vm) -> Option<&'static str> {
    let specs = [&*new.spec].into_iter().chain(new.spec.next.as_deref());
    let has_other =
        |differs: fn(&VmSpec, &VmSpec) -> bool| specs.clone().any(|spec| differs(&old.spec, spec));
    let is_out = has_other(|had, has| (&had.nics, &had.devices) != (&has.nics, &has.devices));
    if original(old)?.is_rehearsal && (is_out || old.spec.project != new.spec.project) {
        return Some("has left its isolation");
    }
    (is_unfinished(old) && has_other(|had, has| had.disks != has.disks)).then_some("has other disks")
}

fn is_filled_from_source(vm: &Vm) -> bool {
    vm.status.fills.values().any(|fill| fill.from.source().is_some())
}

fn lost_source(before: &State, after: &State, vm: &Vm) -> Option<&'static str> {
    let source = &original(vm)?.source;
    let is_gone = before.source_named(source).is_some() && after.source_named(source).is_none();
    let is_needed = is_unfinished(vm) || goes_back(before, vm) || is_filled_from_source(vm);
    (is_gone && is_needed).then_some("has lost its source")
}

/// Only for an import that takes its turn: users may lower the limit, and start VMs that still read. A stalled copy has no turn.
fn is_over_limit(before: &State, state: &State, vm: &Vm) -> Option<bool> {
    let had_turn = before.vm(vm.metadata.uid).and_then(original).is_some_and(|had| had.has_turn);
    let has = original(vm).filter(|has| has.has_turn && !had_turn && task_of(state, vm).is_some())?;
    let reads = |other: &&Vm| {
        let is_stalled = other.status.fills.values().all(|fill| !fill.progress.problem.is_empty());
        let is_filling = is_filled_from_source(other)
            && other.status.host.is_some()
            && !is_unfinished(other)
            && !is_stalled;
        original(other).is_some_and(|its| {
            its.host == has.host && (is_filling || its.has_turn && task_of(state, other).is_some())
        })
    };
    let limit = state.source_named(&has.source)?.spec.imports_per_host();
    Some(state.vms().filter(reads).count() > limit as usize)
}

/// After its task there are two ways out for a VM, also if its host is lost. They are tried on copies of the site.
fn stuck(site: &Site, vm: &Vm) -> Option<String> {
    let (uid, source) =
        (vm.metadata.uid, &original(vm).filter(|_| task_of(&site.state, vm).is_none())?.source);
    let mut site = site.clone();
    if vm.spec.protected {
        let lift = patch(Kind::Vm, uid.to_string(), json!({"spec": {"protected": false}}));
        if let Err(fault) = site.request(&admin(None), lift) {
            return Some(format!("is stuck: {}", fault.message));
        }
    }
    if let Some(host) = vm.status.host.or(vm.status.last_host).filter(|host| site.state.host(*host).is_some())
    {
        site.commit(&admin(None), Write::RemoveHost { uid: host, force: true }).unwrap();
    }
    let go_back = Ask::StartTask { kind: Kind::Vm, name: uid.to_string(), act: Act::GoBack };
    let ways = [Ask::Delete(Deletion::of(Kind::Vm, uid.to_string()))].into_iter();
    let mut ways = ways.chain(site.state.source_named(source).map(|_| go_back));
    ways.find_map(|way| site.clone().request(&admin(None), way).err())
        .map(|fault| format!("is stuck: {}", fault.message))
}
