//! Checks whether a caller may do something, and writes every refusal to the audit log.

use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Kind, Timestamp};
use dunlin_state::rights::{Asked, Grants, Scope, Subject};
use dunlin_state::{Rejected, State, Write};

use super::node::Node;
use crate::audit::Entry;
use crate::caller::Caller;
use crate::fault;

/// Writes a refusal to the audit log, and returns it.
pub(super) fn refuse(node: &Node, entry: Entry, fault: Fault) -> Fault {
    node.audit.refusal(entry.with_outcome(fault.code.as_str()));
    fault
}

/// What a caller may do, according to `state`.
pub(super) fn grants(node: &Node, caller: &Caller, state: &State) -> Result<Grants, Fault> {
    grants_at(caller, state, node.time.now())
        .map_err(|fault| refuse(node, Entry::of(caller, "authenticate"), fault))
}

/// Is the caller in a valid session that can do nothing but set up two-factor login, show its account and end?
pub(super) fn must_enrol(node: &Node, caller: &Caller, state: &State) -> bool {
    let Ok(Subject::User { user, token }) = caller.subject else { return false };
    state
        .authenticate(user, token, node.time.now())
        .is_ok_and(|(user, token)| token.spec.session && state.must_enrol(user))
}

/// The same at a given time, without a line in the audit log.
pub(super) fn grants_at(caller: &Caller, state: &State, now: Timestamp) -> Result<Grants, Fault> {
    let grants = state.grants(caller.subject.clone()?, now);
    grants.and_then(|grants| grants.selecting(state, caller.project.as_ref())).map_err(fault::rejected)
}

/// Refuses a caller who has no right to `verb` objects of `kind` in `scope`. `name` is for the audit log.
pub(super) fn authorise(
    node: &Node,
    caller: &Caller,
    state: &State,
    (verb, kind, scope): (Verb, Kind, Scope<'_>),
    name: &str,
) -> Result<Grants, Fault> {
    let granted = grants(node, caller, state)?;
    granted.check(verb, kind, scope).map_err(|rejected| {
        let project = match scope {
            Scope::Project(project) => Some(project.to_string()),
            Scope::Fleet | Scope::Anywhere => None,
        };
        let entry = Entry::of(caller, verb.as_str()).about(&kind.to_string(), name, project);
        refuse(node, entry, fault::rejected(rejected))
    })?;
    Ok(granted)
}

/// Refuses a caller who may not do everything. `what` says for what that is needed.
pub(super) fn authorise_all(
    node: &Node,
    caller: &Caller,
    state: &State,
    verb: &str,
    what: &str,
) -> Result<(), Fault> {
    let granted = grants(node, caller, state)?;
    granted.check_everything(what).map_err(|rejected| {
        let entry = Entry::of(caller, verb).about(&Kind::Cluster.to_string(), what, None);
        refuse(node, entry, fault::rejected(rejected))
    })
}

/// Refuses a write that the caller may not make. Returns its audit entry, which lacks the outcome.
pub(super) fn allow(
    node: &Node,
    caller: &Caller,
    state: &State,
    granted: &Grants,
    write: &Write,
) -> Result<Entry, Fault> {
    let asked: Asked<'_> = state.asked(write);
    let entry = Entry::of(caller, asked.main.verb.as_str()).with_act(state, write);
    let project = asked.project().map(ToString::to_string);
    let kind = asked.object.map_or(asked.main.kind, dunlin_model::Object::kind);
    let entry = entry.about(&kind.to_string(), &asked.name, project);
    let limits = |subject: &Subject| state.refuse_lasting_access(*subject, write);
    let allowed: Result<(), Rejected> =
        asked.allow(granted, state).and_then(|()| caller.subject.iter().try_for_each(limits));
    match allowed {
        Ok(()) => Ok(entry),
        Err(rejected) => Err(refuse(node, entry, fault::rejected(rejected))),
    }
}

/// Removes the hint about other objects from the message that an object does not exist, unless the caller may see all objects.
pub(super) fn hide(fault: Fault, granted: &Grants) -> Fault {
    let all = Kind::ALL.into_iter().all(|kind| granted.sees_all(kind));
    if fault.code != ErrorCode::NotFound || all {
        return fault;
    }
    fault.without_hint()
}

/// Returns the request, or why it could not be read. A caller without the right to make it is told that instead.
pub(super) fn first<T>(
    node: &Node,
    caller: &Caller,
    (right, name): ((Verb, Kind, Scope<'_>), &str),
    asked: Result<T, Fault>,
) -> Result<T, Fault> {
    if asked.is_err() {
        authorise(node, caller, &node.replica.read(), right, name)?;
    }
    asked
}
