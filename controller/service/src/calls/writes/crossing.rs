//! Says when a write has moved or copied something from one project to another, and refuses a document that would do so by mistake.

use dunlin_model::project::DEFAULT_PROJECT;
use dunlin_model::task::Act;
use dunlin_model::{ErrorCode, Fault, Kind, Name, Object};
use dunlin_state::State;
use serde_json::Value;

use super::{Ask, Patched, find, merging};

/// Refuses a document that would take an object from its project because their names are equal. `applied` is the object afterwards.
pub(super) fn refuse_takeover(state: &State, stored: &Object, applied: &Value) -> Result<(), Fault> {
    let kind = stored.kind();
    let to = applied["spec"]["project"].as_str().or(kind.is_namespaced().then_some(DEFAULT_PROJECT));
    let is_strict = state.cluster().is_some_and(|cluster| cluster.spec.strict_projects);
    let Some((from, to)) = stored.project().zip(to).filter(|(from, to)| is_strict && from.as_str() != *to)
    else {
        return Ok(());
    };
    let (noun, name) = (kind.noun(), stored.short_name());
    let advice = match kind {
        Kind::Vm | Kind::Volume => {
            format!("{}, and `dunlin {noun} transfer {from}/{name} --to {to}` moves it", second_one(to))
        }
        _ if kind.is_namespaced() => second_one(to),
        _ => "choose another name".to_owned(),
    };
    let message = format!("this would move {noun} {name} from project {from} to {to}; {advice}");
    Err(Fault::new(ErrorCode::AlreadyExists, message))
}

fn second_one(project: &str) -> String {
    format!("`--in-project {project}` creates a second one instead")
}

/// The object that a request changes or copies, before the write.
pub(super) struct Origin {
    name: Name,
    project: Name,
    verb: &'static str,
    /// A document may have meant a new object of the same name.
    may_mean_another: bool,
}

impl Origin {
    pub(super) fn of(ask: &Ask, state: &State) -> Option<Self> {
        let (found, verb) = match ask {
            Ask::Patch(Patched { kind, name, .. }) => (find(state, *kind, name).ok(), "moves"),
            Ask::Apply(request) => (merging::stored(request, state), "moves"),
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
        let may_mean_another = matches!(ask, Ask::Apply(request) if request.kind.is_namespaced());
        Some(Self {
            name: found?.short_name().clone(),
            project: found?.project()?.clone(),
            verb,
            may_mean_another,
        })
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
        let Self { name, project, verb, .. } = self;
        let advice =
            if self.may_mean_another { format!("; {}", second_one(to.as_str())) } else { String::new() };
        (to != project).then(|| format!("this {verb} {name} from project {project} to {to}{advice}"))
    }
}
