//! Refuses a write that names an object of another project, before anything is said about that object. The answer is the one for an
//! object that does not exist.

use std::sync::Arc;

use dunlin_model::rights::Verb;
use dunlin_model::task::Act;
use dunlin_model::{Fault, Kind, Object, VmId};
use dunlin_state::rights::{Grants, Scope};
use dunlin_state::{Rejected, State};

use super::{Ask, Caller, Deletion, Move, Node, Patched, access, find, merging};
use crate::audit::Entry;
use crate::fault;

/// An existing object that a request names, and the text by which it does.
struct Named<'a> {
    object: &'a Arc<Object>,
    text: String,
}

/// Refuses a request that names an object which does not exist for the caller.
pub(super) fn refuse(node: &Node, caller: &Caller, ask: &Ask) -> Result<(), Fault> {
    let view = node.replica.read();
    let grants = access::grants(node, caller, &view)?;
    let is_hidden = |named: &Named<'_>| is_hidden(&view, &grants, named.object);
    let Some(Named { object, text }) = named(ask, &view, &grants).into_iter().find(is_hidden) else {
        return Ok(());
    };
    let entry = Entry::of(caller, verb(ask)).about(&object.kind().to_string(), &text, None);
    let missing = match ask {
        Ask::Update(object) if !object.uid().is_nil() => Rejected::no_uid(object.kind(), object.uid()),
        _ => Rejected::not_found(object.kind(), &text),
    };
    Err(access::refuse(node, entry, fault::rejected(missing)))
}

/// Is the object missing for the caller? Who may read none of its kind is told which right is missing instead, unless the object is in a
/// project that is missing for him too.
fn is_hidden(state: &State, grants: &Grants, object: &Object) -> bool {
    let is_in_hidden_project = match state.scope_of(object) {
        scope @ Scope::Project(_) => {
            grants.sees_any(Kind::Project) && !grants.may(Verb::Read, Kind::Project, scope)
        }
        Scope::Fleet | Scope::Anywhere => false,
    };
    (is_in_hidden_project || grants.sees_any(object.kind())) && !grants.knows(state, object)
}

/// The verb of a refused request in the audit log.
fn verb(ask: &Ask) -> &'static str {
    match ask {
        Ask::Create(_) | Ask::Adopt(_) | Ask::Restore(_) => "create",
        Ask::CloneVm { .. } => "clone",
        Ask::Update(_) | Ask::Patch(_) | Ask::Apply(_) | Ask::Transfer { .. } => "update",
        Ask::Delete(_) | Ask::Release { .. } => "delete",
        Ask::Migrate(_)
        | Ask::SetPower { .. }
        | Ask::StartTask { .. }
        | Ask::Cancel { .. }
        | Ask::PauseTask { .. }
        | Ask::Decide { .. } => "operate",
    }
}

/// The objects that a request names. Those in specs of VMs and volumes are left to the rights check and to `apply`.
fn named<'a>(ask: &Ask, state: &'a State, grants: &Grants) -> Vec<Named<'a>> {
    let by = |kind, text: &str| Some(Named { object: find(state, kind, text).ok()?, text: text.to_owned() });
    // What else a request names is only looked for if the caller has the right on its VM.
    let may = |verb, vm: &Option<Named<'_>>| {
        vm.as_ref().is_some_and(|vm| grants.may(verb, Kind::Vm, state.scope_of(vm.object)))
    };
    let named = match ask {
        Ask::Create(Object::Snapshot(snapshot)) if snapshot.spec.vm.0.is_nil() => {
            vec![by(Kind::Vm, snapshot.spec.vm_name.as_str())]
        }
        Ask::Create(Object::Snapshot(snapshot)) => vec![by(Kind::Vm, &snapshot.spec.vm.to_string())],
        Ask::Create(Object::Backup(backup)) => vec![by(Kind::Vm, backup.spec.vm_name.as_str())],
        // A restore looks for its backup among those that the caller sees, and adoption takes rights on all hosts.
        Ask::Create(_) | Ask::Restore(_) | Ask::Adopt(_) => Vec::new(),
        Ask::Migrate(Move { vm, .. }) | Ask::SetPower { vm, .. } | Ask::Release { vm } => {
            vec![by(Kind::Vm, vm)]
        }
        Ask::CloneVm { vm, clone } => {
            let vm = by(Kind::Vm, vm);
            let may_clone = may(Verb::Update, &vm);
            let images = clone.disks.values().filter(|_| may_clone).map(|disk| {
                let object = state.object_named(Kind::Image, &disk.image)?;
                Some(Named { object, text: disk.image.to_string() })
            });
            std::iter::once(vm).chain(images).collect()
        }
        Ask::Update(object) if object.uid().is_nil() => vec![by(object.kind(), object.name().as_str())],
        Ask::Update(object) => vec![by(object.kind(), &object.uid().to_string())],
        Ask::Apply(asked) => {
            let stored =
                merging::stored(asked, state).map(|object| Named { object, text: asked.name.clone() });
            vec![merging::vm_of(asked.kind, &asked.document).and_then(|vm| by(Kind::Vm, vm)), stored]
        }
        Ask::StartTask { kind, name, act: Act::Revert { snapshot } } => {
            let vm = by(*kind, name);
            let is_own =
                vm.as_ref().is_some_and(|vm| state.snapshot_of_vm(VmId(vm.object.uid()), snapshot).is_some());
            let other =
                state.object_named(Kind::Snapshot, snapshot).filter(|_| may(Verb::Operate, &vm) && !is_own);
            vec![vm, other.map(|object| Named { object, text: snapshot.to_string() })]
        }
        Ask::Patch(Patched { kind, name, .. })
        | Ask::Delete(Deletion { kind, name, .. })
        | Ask::StartTask { kind, name, .. }
        | Ask::Transfer { kind, name, .. }
        | Ask::Cancel { kind, name } => vec![by(*kind, name)],
        Ask::PauseTask { name, .. } => vec![by(Kind::Task, name)],
        Ask::Decide { recommendation, .. } => vec![by(Kind::Recommendation, recommendation)],
    };
    named.into_iter().flatten().collect()
}
