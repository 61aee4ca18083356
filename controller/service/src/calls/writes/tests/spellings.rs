//! Names the object of a request in any form that a user may. The forms are listed for each object, so that no text is parsed here.

use dunlin_model::{ErrorCode, Kind, Name, Object};
use dunlin_state::State;
use uuid::Uuid;

use super::super::{Ask, Deletion, Move, Patched, find, resolve};
use super::Regression;
use super::site::admin;
use super::turn::Turn;
use crate::caller::Caller;
use crate::calls::access;

#[derive(Debug, PartialEq, Eq)]
enum Reached {
    Nothing,
    One(Uuid),
    Several,
}

/// The texts that name an object for a caller who works in the project `own`.
fn spellings(state: &State, object: &Object, own: Option<&Name>) -> Vec<String> {
    let called = match object {
        Object::Volume(volume) => volume.called(),
        Object::Snapshot(snapshot) => snapshot.called(),
        other => other.name(),
    };
    let names = [object.name(), called, object.short_name()].map(Name::to_string);
    let bare = if own == object.project() { &names[..] } else { &names[..2] };
    let under = |owner: &str, names: &[String]| {
        names.iter().map(|name| format!("{owner}/{name}")).collect::<Vec<_>>()
    };
    let mut all = [&[object.uid().to_string()], bare].concat();
    all.extend(
        object
            .project()
            .filter(|_| object.kind().is_namespaced())
            .into_iter()
            .flat_map(|project| under(project.as_str(), &names)),
    );
    match object {
        Object::Volume(volume) => {
            all.extend(under(volume.spec.pool.as_str(), bare));
            all.extend(under(&format!("{}/{}", volume.spec.project, volume.spec.pool), &names));
        }
        Object::Snapshot(snapshot) => {
            let vms = state
                .object(Kind::Vm, snapshot.spec.vm.0)
                .into_iter()
                .flat_map(|vm| spellings(state, vm, own));
            all.extend(vms.flat_map(|vm| under(&vm, &names)));
        }
        _ => {}
    }
    all
}

/// The text by which a request names its object.
fn target(ask: &mut Ask) -> Option<(Kind, &mut String)> {
    match ask {
        Ask::Patch(Patched { kind, name, .. })
        | Ask::Delete(Deletion { kind, name, .. })
        | Ask::Transfer { kind, name, .. }
        | Ask::StartTask { kind, name, .. }
        | Ask::Cancel { kind, name } => Some((*kind, name)),
        Ask::Migrate(Move { vm, .. })
        | Ask::SetPower { vm, .. }
        | Ask::Release { vm }
        | Ask::CloneVm { vm, .. } => Some((Kind::Vm, vm)),
        Ask::Create(_)
        | Ask::Update(_)
        | Ask::Apply(_)
        | Ask::Adopt(_)
        | Ask::Restore(_)
        | Ask::PauseTask { .. }
        | Ask::Decide { .. } => None,
    }
}

impl Turn<'_> {
    /// The request with another text in place of its uid. None if that text does not name just this object for the caller.
    pub(super) fn respelled(&mut self, mut ask: Ask) -> Option<Ask> {
        let (state, (kind, text)) = (&self.site.state, target(&mut ask)?);
        let object = state.object(kind, text.parse().ok()?)?;
        let mut texts = spellings(state, object, super::oracles::project_of(state, object));
        let uid = object.uid();
        text.clone_from(self.dice.any_of(&mut texts)?);
        self.reach(&admin(None), None, ask.clone());
        let (caller, member_of) = (self.caller.clone(), self.step.member_of.clone());
        let reached = self.reach(&caller, caller.project.as_ref().or(member_of.as_ref()), ask.clone());
        (reached == Reached::One(uid)).then_some(ask)
    }

    /// What the request reaches. The step notes it if the table says otherwise.
    fn reach(&mut self, caller: &Caller, own: Option<&Name>, mut ask: Ask) -> Reached {
        let state = &self.site.state;
        let grants = access::grants_at(caller, state, state.time()).unwrap();
        let (kind, text) = target(&mut ask).map(|(kind, text)| (kind, text.clone())).unwrap();
        let known = state.objects_of(kind).filter(|object| grants.knows(state, object));
        let expected = match known
            .filter(|object| spellings(state, object, own).contains(&text))
            .collect::<Vec<_>>()[..]
        {
            [] => Reached::Nothing,
            [only] => Reached::One(only.uid()),
            _ => Reached::Several,
        };
        let resolved = match self.regression {
            Some(Regression::UnresolvedNames) => Ok(()),
            _ => resolve::names(state, &grants, &mut ask),
        };
        let reached = match resolved.and_then(|()| find(state, kind, target(&mut ask).unwrap().1)) {
            Ok(object) if grants.knows(state, object) => Reached::One(object.uid()),
            Err(fault) if fault.code != ErrorCode::NotFound => Reached::Several,
            _ => Reached::Nothing,
        };
        if reached != expected {
            self.step.misnamed = Some(format!(
                "for {} in {own:?}, {kind} {text} is {reached:?} instead of {expected:?}",
                caller.name
            ));
        }
        reached
    }
}
