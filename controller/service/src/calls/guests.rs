//! Questions to running guests, such as for a screenshot or to run a program. Each is passed to the agent of the guest's host once, and the
//! answer back.
//!
//! ```text
//!  client --> this controller --> the leader --order over the session--> agent --> driver --> guest
//!                                      ^======answer, over a tunnel that the agent dials====|
//! ```
//! They are not in the replicated log, and never tried again: only the caller knows whether a program may run twice.

use std::time::Duration;

use dunlin_model::capabilities::{DriverPower, unsupported};
use dunlin_model::guest::{GuestAnswer, GuestQuestion};
use dunlin_model::rights::Verb;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Level, Object};
use dunlin_reconcile::is_of_its_project;
use dunlin_state::State;
use dunlin_state::rights::Scope;

use super::call::Call;
use super::node::Node;
use super::{access, reads};
use crate::audit::Entry;
use crate::caller::Caller;

/// Time for the way to the guest and back, in addition to what the guest needs.
const WAY: Duration = Duration::from_secs(15);
/// Time for a guest to stop writing to its file systems, or for its hypervisor to take a screenshot.
const WORK: Duration = Duration::from_secs(35);

/// How long the answer to a question may take.
pub fn patience(question: &GuestQuestion) -> Duration {
    match question {
        GuestQuestion::Run(program) => WAY + Duration::from_secs(program.timeout_s),
        GuestQuestion::Freeze
        | GuestQuestion::Thaw
        | GuestQuestion::Screenshot
        | GuestQuestion::Command(_) => WAY + WORK,
        GuestQuestion::Ping
        | GuestQuestion::Look
        | GuestQuestion::Press(_)
        | GuestQuestion::ReadMemory(_)
        | GuestQuestion::Statistics => WAY,
    }
}

/// Asks a guest. Any controller can be called.
pub async fn ask(node: &Node, call: &Call, vm: &str, question: &GuestQuestion) -> Result<GuestAnswer, Fault> {
    node.wait_for_leader().await;
    let answer = async {
        if node.leading().is_some() {
            return ask_here(node, call, vm, question).await;
        }
        node.others.ask_guest(&node.leader_for(call)?, call, vm, question).await
    };
    let late = "the guest did not answer in time; it may still carry out the request";
    let answer = tokio::time::timeout_at(call.deadline, answer).await;
    answer.unwrap_or_else(|_| Err(Fault::new(ErrorCode::Deadline, late)))
}

async fn ask_here(
    node: &Node,
    call: &Call,
    name: &str,
    question: &GuestQuestion,
) -> Result<GuestAnswer, Fault> {
    let view = node.replica.read();
    let vm = permitted_vm(node, &call.caller, &view, name, question.verb())?;
    let host = able(&view, vm, question)?;
    let entry = Entry::of(&call.caller, question.as_str());
    let entry = entry.about("Vm", vm.metadata.name.as_str(), Some(vm.spec.project.to_string()));
    let is_audited = question.verb() != Verb::Read && *question != GuestQuestion::Screenshot;
    let host = (host, node.host_name(&view, host));
    if node.sessions.level(host.0).is_some_and(|level| level < question.level()) {
        let message =
            format!("the agent on host {} is too old for {}: upgrade it", host.1, question.as_str());
        return Err(Fault::new(ErrorCode::Unsupported, message));
    }
    let line = is_audited.then(|| node.audit.begin(entry));
    let uid = vm.metadata.uid;
    let answer = async { node.sessions.agent(&host)?.ask_guest(&host.1, uid, question).await }.await;
    if let Some(line) = line {
        line.end(answer.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok")).await;
    }
    answer
}

/// The VM, if the caller has the right `verb` on it. A VM that he may not see is reported as missing.
pub(super) fn permitted_vm<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    name: &str,
    verb: Verb,
) -> Result<&'a Vm, Fault> {
    let grants = reads::reader(node, caller, state, Kind::Vm, name)?;
    let found = super::names::meant(state, &grants, (Kind::Vm, name))
        .map_err(|fault| access::hide(fault, &grants))?;
    let Object::Vm(vm) = &**found else {
        return Err(Fault::new(ErrorCode::Internal, "the object of this name is not a VM"));
    };
    if !grants.sees(state, found) {
        let fault = crate::fault::rejected(dunlin_state::Rejected::not_found(Kind::Vm, name));
        let entry = Entry::of(caller, verb.as_str()).about("Vm", name, None);
        return Err(access::refuse(node, entry, fault));
    }
    let project = &vm.spec.project;
    access::authorise(node, caller, state, (verb, Kind::Vm, Scope::Project(project)), name)?;
    // Below feature level 6 the state lacks the projects of newer guests.
    let is_own =
        || state.level() < Level::RECORDED_SETTINGS && is_of_its_project(state, &node.reports.snapshot(), vm);
    state
        .refuse_foreign_guest(vm)
        .or_else(|refusal| is_own().then_some(()).ok_or(refusal))
        .map_err(crate::fault::rejected)?;
    Ok(vm)
}

/// Refuses a question that the guest cannot answer, before the host is asked. Returns the host.
fn able(state: &State, vm: &Vm, question: &GuestQuestion) -> Result<HostId, Fault> {
    let wrong = |why: String| Fault::new(ErrorCode::WrongState, format!("VM {} {why}", vm.metadata.name));
    let host = vm.status.host.filter(|_| matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused));
    let host = host.ok_or_else(|| wrong(format!("is {}; its guest must be running", vm.status.phase)))?;
    let driver = state.host(host).and_then(|host| host.status.capabilities.driver(vm.spec.driver));
    if driver.zip(question.power()).is_some_and(|(driver, power)| driver.lacks(power)) {
        return Err(Fault::new(ErrorCode::Unsupported, unsupported(vm.spec.driver, question.as_str())));
    }
    match (question, vm.spec.guest_agent) {
        (GuestQuestion::Screenshot, _) if vm.spec.vnc.is_none() => {
            Err(wrong("has no display: set `vnc` in its spec while it is stopped".to_owned()))
        }
        _ if question.power() != Some(DriverPower::GuestAgent) => Ok(host),
        (_, None) => {
            let why = "has no guest agent channel: set `guest_agent` in its spec while it is stopped";
            Err(wrong(why.to_owned()))
        }
        (_, Some(agent)) if question.verb() == Verb::Exec && !agent.exec => Err(wrong(format!(
            "does not allow running programs: set `guest_agent.exec` in its spec, with `dunlin vm set {} --guest-agent=exec`",
            vm.short_name()
        ))),
        _ => Ok(host),
    }
}
