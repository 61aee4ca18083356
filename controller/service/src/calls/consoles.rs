//! Serial consoles, their logs and displays: connects a client with one, through the leader and the agent of the VM's host.
//!
//! ```text
//!  client ==> this controller ==> the leader --order over the session--> agent
//!                                     ^======tunnel, dialled by the agent==|
//! ```
//! Each side sends only as fast as the other reads: no more than one chunk waits here.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::console::{ConsoleMode, LogPlace};
use dunlin_model::network::Port;
use dunlin_model::rights::Verb;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Level, VmId};
use dunlin_state::State;
use dunlin_state::rights::Scope;
use futures_util::{StreamExt as _, stream};
use tokio_util::sync::CancellationToken;

use super::access;
use super::call::Call;
use super::guests::permitted_vm;
use super::leader::{self, Consistency};
use super::node::Node;
use super::streams::Place;
use crate::audit::Entry;
use crate::caller::Caller;
use crate::hosts::{ConsoleOrder, ConsoleParts, Typed};

/// How long the host that a VM has left may take to send the rest of a followed log.
const MOVED_GRACE: Duration = Duration::from_secs(3);

/// How often it is checked whether somebody with an open console still has the right to it.
const RIGHTS_INTERVAL: Duration = Duration::from_secs(1);

/// Which console a client wants.
#[derive(Clone, Debug)]
pub struct ConsoleRequest {
    /// Name or uid of the VM.
    pub vm: String,
    pub mode: ConsoleMode,
    /// For a followed log: how far its reader has come in each part.
    pub places: Vec<LogPlace>,
}

/// Opens a console, and returns its output. It stays open when `typed` ends, and is closed when the output is dropped.
pub async fn open(
    node: &Arc<Node>,
    call: &Call,
    request: ConsoleRequest,
    typed: Typed,
) -> Result<ConsoleParts, Fault> {
    // One that was passed on counts for its client at the other controller.
    let place = node.streams.enter(call.client.filter(|_| !call.forwarded))?;
    let closed = CancellationToken::new();
    let typed = Box::pin(typed.chain(stream::pending()).take_until(closed.clone().cancelled_owned()));
    node.wait_for_leader().await;
    if node.leading().is_some() {
        let (parts, order) = connect(node, &call.caller, request, typed).await?;
        let (node, caller) = (Arc::clone(node), Arc::clone(&call.caller));
        return Ok(until(parts, async move { must_end(&node, &caller, order).await }, closed, place));
    }
    let parts = node.others.open_console(&node.leader_for(call)?, call, request, typed).await?;
    let closing = node.closing.clone();
    Ok(until(
        parts,
        async move {
            closing.cancelled().await;
            Err(stopping())
        },
        closed,
        place,
    ))
}

/// Returns the error that [`open`] would return for want of rights or of a running guest.
pub async fn check(node: &Node, call: &Call, request: &ConsoleRequest) -> Result<(), Fault> {
    let view = leader::view(node, call, Consistency::Linearizable).await?;
    find(node, &call.caller, &view, request).map(drop)
}

/// The VM and the host that has its console, if the caller may open it.
fn find<'a>(
    node: &Node,
    caller: &Caller,
    state: &'a State,
    request: &ConsoleRequest,
) -> Result<(&'a Vm, HostId), Fault> {
    let vm = permitted_vm(node, caller, state, &request.vm, Verb::Console)?;
    if request.mode.takes_input() {
        awake(vm)?;
    }
    let host = host_of(vm)?;
    let is_on_overlay =
        |port: &Port| state.network_named(&port.network).is_some_and(|network| network.spec.has_gateway());
    if request.mode == ConsoleMode::Ssh && !vm.status.ports.iter().any(is_on_overlay) {
        let message =
            format!("VM {} has no NIC on an overlay, so its host cannot reach it", vm.metadata.name);
        return Err(Fault::new(ErrorCode::Unsupported, message));
    }
    if request.mode != ConsoleMode::Display {
        return Ok((vm, host));
    }
    let name = &vm.metadata.name;
    if vm.spec.vnc.is_none() && vm.status.vnc.is_none() {
        let message =
            format!("VM {name} has no display: stop it, and add one with `dunlin vm set {name} --vnc auto`");
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    // Such an agent would take the unknown mode for the serial console.
    if node.sessions.level(host).is_some_and(|level| level < Level::DISPLAYS) {
        let message = format!(
            "the agent of host {} cannot open displays: upgrade it first",
            node.host_name(state, host)
        );
        return Err(Fault::new(ErrorCode::Unsupported, message));
    }
    Ok((vm, host))
}

/// A console that the leader has opened.
#[derive(Clone, Copy)]
struct Opened {
    vm: VmId,
    host: HostId,
    mode: ConsoleMode,
}

async fn connect(
    node: &Node,
    caller: &Caller,
    request: ConsoleRequest,
    typed: Typed,
) -> Result<(ConsoleParts, Opened), Fault> {
    let view = node.replica.read();
    let (vm, host) = find(node, caller, &view, &request)?;
    let ConsoleRequest { mode, places, .. } = request;
    let opened = Opened { vm: vm.metadata.uid, host, mode };
    let host = (host, node.host_name(&view, host));
    let order = ConsoleOrder { vm: opened.vm, mode, places };
    let parts = node.sessions.agent(&host)?.open_console(&host.1, order, typed).await?;
    if mode.takes_input() {
        let act = match mode {
            ConsoleMode::Display => "display",
            ConsoleMode::Ssh => "ssh",
            _ => "serial",
        };
        let entry = Entry { act: act.to_owned(), ..Entry::of(caller, Verb::Console.as_str()) };
        let entry = entry.about("Vm", vm.metadata.name.as_str(), Some(vm.spec.project.to_string()));
        node.audit.note(entry.with_outcome("ok")).await;
    }
    Ok((parts, opened))
}

/// The output of a console until `end` resolves, followed by its error. `end` runs in a task, so that it also stops the input of a client
/// that reads nothing.
fn until(
    parts: ConsoleParts,
    end: impl Future<Output = Result<(), Fault>> + Send + 'static,
    closed: CancellationToken,
    place: Place,
) -> ConsoleParts {
    let (parts, held) =
        (parts.take_until(closed.clone().cancelled_owned()), (closed.clone().drop_guard(), place));
    let ended = tokio::spawn(async move {
        let result = closed.run_until_cancelled(end).await;
        closed.cancel();
        result?.err()
    });
    let reason = stream::once(async move {
        drop(held);
        ended.await.ok().flatten()
    });
    Box::pin(parts.chain(reason.filter_map(|fault| std::future::ready(fault.map(Err)))))
}

/// Returns when a console has to be closed: with an error if its client has to know why.
async fn must_end(node: &Node, caller: &Caller, opened: Opened) -> Result<(), Fault> {
    tokio::select! {
        result = until_refused(node, caller, opened.vm) => result,
        () = until_moved(node, opened), if opened.mode == ConsoleMode::LogFollow => Ok(()),
        () = node.closing.cancelled() => Err(stopping()),
    }
}

fn stopping() -> Fault {
    Fault::new(ErrorCode::Unavailable, "this controller is stopping; open the console again")
}

/// Returns when the VM is deleted, and fails when the caller loses the right to its console: by a role, a token or a certificate.
async fn until_refused(node: &Node, caller: &Caller, vm: VmId) -> Result<(), Fault> {
    loop {
        tokio::time::sleep(RIGHTS_INTERVAL).await;
        let view = node.replica.read();
        let Some(vm) = view.vm(vm) else { return Ok(()) };
        node.keys.admit_caller(caller)?;
        let right = (Verb::Console, Kind::Vm, Scope::Project(&vm.spec.project));
        access::authorise(node, caller, &view, right, vm.metadata.name.as_str())?;
    }
}

/// Returns some time after the VM has moved to another host. The host that it has left ends a followed log before that, once everything is
/// read, unless it is cut off.
async fn until_moved(node: &Node, Opened { vm, host, .. }: Opened) {
    let mut views = node.replica.watch();
    // An error means that the replica has stopped.
    let _ = views.wait_for(|view| view.vm(vm).is_none_or(|vm| host_of(vm).ok() != Some(host))).await.is_ok();
    tokio::time::sleep(MOVED_GRACE).await;
}

/// Refuses the console of a VM that has no running guest. If the guest is about to start, its host decides.
fn awake(vm: &Vm) -> Result<(), Fault> {
    let (name, phase) = (&vm.metadata.name, vm.status.phase);
    if !matches!(phase, VmPhase::Stopped | VmPhase::Saved | VmPhase::Failed) {
        return Ok(());
    }
    let message = format!(
        "VM {name} is {phase} and has no console: start it with `dunlin vm start {name}`, or read its log with `dunlin vm logs {name}`"
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// The host that has the console of a VM, or the log that is left of it.
fn host_of(vm: &Vm) -> Result<HostId, Fault> {
    let saved = vm.status.saved.as_ref().map(|saved| saved.host);
    let last = vm.status.last_host;
    vm.status.host.or(last).or(saved).or(vm.status.volumes_on).ok_or_else(|| {
        let message = format!("VM {} is {} and has no host", vm.metadata.name, vm.status.phase);
        Fault::new(ErrorCode::WrongState, message)
    })
}
