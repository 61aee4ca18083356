//! Carries out one write: checks the rights of the caller, commits it, and writes it to the audit log.

use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::{Fault, Kind, Level};
use dunlin_state::{Command, Outcome, Rejected, State, Write, apply};

use super::node::Node;
use super::used_paths::{self, Data};
use super::{access, adoption, image_data, image_sizes, upload_quota, writes};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::fault;

/// Makes a write on the leader, if the caller may.
pub(super) async fn commit(
    node: &Node,
    caller: &Caller,
    key: String,
    dry_run: bool,
    write: impl FnOnce(&State) -> Result<Write, Fault>,
) -> Result<Outcome, Fault> {
    let (write, entry, grants) = {
        let view = node.replica.read();
        let grants = access::grants(node, caller, &view)?;
        let mut write = write(&view).map_err(|fault| access::hide(fault, &grants))?;
        writes::Author { state: &view, caller, grants: &grants }.complete(&mut write)?;
        let entry = access::allow(node, caller, &view, &grants, &write)?;
        if let Write::RemoveHost { uid, force: false } = write.inner() {
            adoption::refuse_unknown_guests(&view, &node.reports.snapshot(), *uid)?;
        }
        if let Some(volume) = adoption::volume_taken(&write) {
            adoption::refuse_unknown_user(&view, &node.reports.snapshot(), volume)?;
        }
        view.refuse_unreplicated(&write)
            .map_err(|refusal| access::hide(fault::rejected(refusal), &grants))?;
        (write, entry, grants)
    };
    node.disk_reserve.admit(&write)?;
    if let Write::CreateTask { spec: TaskSpec { act: Act::RemoveLeftovers { uids }, .. }, .. } = write.inner()
    {
        // What the state alone refuses comes first, and takes no request to the hosts.
        preview(node, key.clone(), write.clone()).map_err(|fault| access::hide(fault, &grants))?;
        used_paths::refuse_reached(node, &node.replica.read(), Data::Of(uids)).await?;
    }
    let warn = |outcome: &Outcome| outcome.warnings.iter().for_each(|warning| caller.warning.set(warning));
    if dry_run {
        return preview(node, key, write).inspect(warn).map_err(|fault| access::hide(fault, &grants));
    }
    let disk_bytes = match writes::needs_bytes(&write) {
        Some(spec) => {
            image_data::refuse_unowned(node, caller, spec).await?;
            image_sizes::ensure_data(node, spec).await.map_err(|fault| access::hide(fault, &grants))?
        }
        None => None,
    };
    // Before the write, since the host may be told of the object before the caller has his answer.
    node.correlation_ids.note(&write, &caller.correlation);
    let made =
        noted(node, entry, key, write).await.inspect(warn).map_err(|fault| access::hide(fault, &grants))?;
    if made.object.as_ref().is_some_and(|object| object.kind() == Kind::Image) {
        upload_quota::forget_ended(node);
    }
    match disk_bytes {
        Some(disk_bytes) => Ok(image_sizes::note(node, made, disk_bytes).await),
        None => Ok(made),
    }
}

/// Refuses a write that the cluster's feature level does not allow, before it is passed on. During an upgrade the leader may be older than
/// this controller, and would leave out the fields that it does not know. `needs` is the level that the request alone calls for.
pub(super) fn refuse_newer(
    node: &Node,
    needs: Level,
    write: impl FnOnce(&State) -> Result<Write, Fault>,
) -> Result<(), Fault> {
    let view = node.replica.read();
    if view.level() >= node.config.level {
        return Ok(());
    }
    dunlin_state::reaches(&view, needs).map_err(fault::rejected)?;
    // This controller's state may lag behind. If the write cannot be made from it, the leader decides.
    let Ok(write) = write(&view) else { return Ok(()) };
    let command = Command::Write { key: String::new(), write };
    dunlin_state::readable(&view, &command).map_err(fault::rejected)
}

/// Proposes a write that is already allowed, and writes its outcome to the audit log.
pub(super) fn noted(
    node: &Node,
    entry: Entry,
    key: String,
    write: Write,
) -> impl Future<Output = Result<Outcome, Fault>> {
    let command = Box::new(Command::Write { key, write });
    async move { carried_out(node, entry, &command).await }
}

/// As [`noted`], for any command.
pub(super) async fn carried_out(node: &Node, entry: Entry, command: &Command) -> Result<Outcome, Fault> {
    let line = node.audit.begin(entry);
    let proposed = node.replica.propose(command).await;
    let result = proposed.map_err(|e| fault::not_proposed(&e)).and_then(|done| done.map_err(fault::rejected));
    let outcome = result.as_ref().map_or_else(|fault| fault.code.as_str(), |_| "ok");
    line.end(outcome).await;
    result
}

/// The outcome that the write would have now. It is applied to a copy of the state, which costs nothing and is dropped.
pub(super) fn preview(node: &Node, key: String, write: Write) -> Result<Outcome, Fault> {
    let view = node.replica.read();
    let stamp = dunlin_state::Stamp { index: view.index + 1, time: node.time.now() };
    let mut copy = view.machine.for_dry_run();
    let outcome: Result<Outcome, Rejected> = apply(&mut copy, &stamp, &Command::Write { key, write });
    outcome.map_err(fault::rejected)
}
