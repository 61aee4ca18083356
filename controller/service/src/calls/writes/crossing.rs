//! Says when a write has moved or copied something from one project to another.

use dunlin_model::task::Act;
use dunlin_model::{Kind, Name, Object};
use dunlin_state::State;

use super::{Ask, Patched, find};

/// The object that a request changes or copies, before the write.
pub(super) struct Origin {
    name: Name,
    project: Name,
    verb: &'static str,
}

impl Origin {
    /// An `apply` has a warning of its own, which says how to get a second object instead.
    pub(super) fn of(ask: &Ask, state: &State) -> Option<Self> {
        let (found, verb) = match ask {
            Ask::Patch(Patched { kind, name, .. }) => (find(state, *kind, name).ok(), "moves"),
            Ask::Update(object) => {
                let by_name = || find(state, object.kind(), object.name().as_str()).ok();
                (state.object(object.kind(), object.uid()).or_else(by_name), "moves")
            }
            Ask::CloneVm { vm, .. } => (find(state, Kind::Vm, vm).ok(), "copies"),
            Ask::StartTask { kind, name, act } if act.is_workflow() => {
                (find(state, *kind, name).ok(), "copies")
            }
            _ => return None,
        };
        Some(Self { name: found?.short_name().clone(), project: found?.project()?.clone(), verb })
    }

    /// The warning for the object or task that the write has returned.
    pub(super) fn warning(&self, written: &Object) -> Option<String> {
        let to = match written {
            Object::Task(task) => match &task.spec.act {
                Act::Clone(new) => new.vm.project.as_ref(),
                Act::CreateTemplate(new) => new.project.as_ref(),
                Act::CreateImage(new) => new.project.as_ref(),
                Act::CopyVolume(new) => new.project.as_ref(),
                _ => None,
            },
            other => other.project(),
        }?;
        let Self { name, project, verb } = self;
        (to != project).then(|| format!("this {verb} {name} from project {project} to {to}"))
    }
}
