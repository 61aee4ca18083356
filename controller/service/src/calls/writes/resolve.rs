//! Replaces the names in a request by ones that mean the same objects for every caller.

use dunlin_model::project::default_project;
use dunlin_model::rights::Verb;
use dunlin_model::task::Act;
use dunlin_model::{Fault, Invalid, Kind, Level, Name, Object};
use dunlin_state::State;
use dunlin_state::rights::Grants;
use serde_json::Value;

use super::{Applied, Ask, Deletion, Move, Patched, Restore, access, merging};
use crate::calls::names::{OF_OWNER, find, has_owner, is_in_pool, meant};

pub(super) fn names(state: &State, grants: &Grants, ask: &mut Ask) -> Result<(), Fault> {
    let text = |kind, text: &mut String| {
        if let Some(object) = known(state, grants, kind, text)? {
            *text = object.uid().to_string();
        }
        Ok(())
    };
    match ask {
        Ask::Create(object) => vm_of(state, grants, object),
        Ask::Update(object) => {
            replaced(state, grants, object);
            vm_of(state, grants, object)
        }
        Ask::Apply(request) if request.kind.is_namespaced() => {
            let project = request.document.pointer("/spec/project").and_then(Value::as_str);
            if let Some((named, selected)) =
                project.zip(grants.selected()).filter(|(named, selected)| *named != selected.as_str())
            {
                return Err(Invalid::new(
                    "spec.project",
                    format!("is {named}, but project {selected} is selected"),
                    format!("{selected}, or none"),
                )
                .into());
            }
            qualify(state, grants, request);
            Ok(())
        }
        Ask::Apply(request) => match request.document.pointer_mut("/spec/vm_name") {
            Some(Value::String(vm)) => name_vm(state, grants, vm),
            _ => Ok(()),
        },
        Ask::StartTask { act: Act::Recover { .. }, .. } if grants.selected().is_some() => Err(Invalid::new(
            "project",
            "a recovery cannot be limited to a project",
            "no selected project, and VMs by their uids",
        )
        .into()),
        Ask::StartTask { kind, name, act } => {
            if let Some(home) = grants.home(Kind::Image).filter(|_| act.is_workflow()) {
                match act {
                    Act::CreateTemplate(new)
                        if new.project.is_none() && state.template_named(&new.name).is_none() =>
                    {
                        new.project = Some(home.clone());
                    }
                    Act::CreateImage(new) if new.project.is_none() => new.project = Some(home.clone()),
                    Act::ImportImage(_) if *kind == Kind::Cluster => {
                        (*kind, *name) = (Kind::Project, home.to_string());
                    }
                    _ => {}
                }
            }
            text(*kind, name)
        }
        Ask::Delete(Deletion { kind, name, .. })
        | Ask::Patch(Patched { kind, name, .. })
        | Ask::Transfer { kind, name, .. } => text(*kind, name),
        Ask::Migrate(Move { vm, .. }) | Ask::SetPower { vm, .. } | Ask::Release { vm } => text(Kind::Vm, vm),
        Ask::CloneVm { vm, .. } | Ask::Restore(Restore { vm, .. }) => name_vm(state, grants, vm),
        Ask::Adopt(_) | Ask::Cancel { .. } | Ask::PauseTask { .. } | Ask::Decide { .. } => Ok(()),
    }
}

/// The object that the caller means. None: the text can stay, because a later step refuses it in the same way, unless the request is a
/// repeated one or about a deleted object.
fn known<'a>(state: &'a State, grants: &Grants, kind: Kind, text: &str) -> Result<Option<&'a Object>, Fault> {
    if !has_owner(kind) {
        return Ok(None);
    }
    match meant(state, grants, (kind, text)) {
        Ok(object) => Ok(Some(&**object).filter(|object| grants.knows(state, object))),
        Err(fault) if find(state, kind, text).is_err_and(|later| later.message == fault.message) => Ok(None),
        Err(fault) => Err(access::hide(fault, grants)),
    }
}

/// Replaces an alias by the VM's unique name, where a request is stored or compared with its names.
fn name_vm(state: &State, grants: &Grants, text: &mut String) -> Result<(), Fault> {
    if let Some(vm) = known(state, grants, Kind::Vm, text)?.filter(|vm| vm.short_name().as_str() == text) {
        *text = vm.name().to_string();
    }
    Ok(())
}

/// Resolves the VM of a snapshot or backup.
fn vm_of(state: &State, grants: &Grants, object: &mut Object) -> Result<(), Fault> {
    let vm = match object {
        Object::Snapshot(snapshot) => &mut snapshot.spec.vm_name,
        Object::Backup(backup) => &mut backup.spec.vm_name,
        _ => return Ok(()),
    };
    let mut text = vm.to_string();
    name_vm(state, grants, &mut text)?;
    *vm = text.parse()?;
    Ok(())
}

/// An object that replaces a stored one may have its alias, and leave out the caller's only project.
fn replaced(state: &State, grants: &Grants, object: &mut Object) {
    let kind = object.kind();
    if object.uid().is_nil()
        && let Ok(stored) = meant(state, grants, (kind, object.name().as_str()))
        && stored.alias() == Some(object.name())
    {
        object.set_name(stored.name().clone());
    }
    if let Some(project) = grants.namespace(kind).filter(|_| kind.is_namespaced()) {
        object.default_to(project);
    }
}

/// Puts the project of a document in front of its name. Without that it is about the object that has the name in the cluster, as in
/// release 0.4: that remains for callers who may change that object. See [`super::crossing::refuse_takeover`].
fn qualify(state: &State, grants: &Grants, request: &mut Applied) {
    let (kind, field) = (request.kind, |path| request.document.pointer(path).and_then(Value::as_str));
    let Ok(name) = request.name.parse::<Name>() else { return };
    let project = field("/spec/project").and_then(|text| text.parse::<Name>().ok());
    let project = project.or_else(|| grants.home(kind).or(grants.namespace(kind)).cloned());
    let is_there = project.iter().any(|project| {
        state.in_namespace(kind, project, &name).any(|own| is_in_pool(own, field("/spec/pool")))
    });
    let holder = merging::stored(request, state).filter(|holder| {
        state.level() < Level::NAMESPACES
            || grants.knows(state, holder) && grants.may(Verb::Update, kind, state.scope_of(holder))
    });
    if !is_there && holder.is_some_and(|holder| holder.project().is_some()) {
        return;
    }
    if let Some(project) = project.or_else(|| merging::stored(request, state).map(|_| default_project())) {
        request.name = format!("{project}{OF_OWNER}{name}");
    }
}
