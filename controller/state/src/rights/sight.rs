//! Where an object belongs, and who may see it.

use dunlin_model::event::About;
use dunlin_model::kinds::Belongs;
use dunlin_model::rights::Verb;
use dunlin_model::task::TaskSpec;
use dunlin_model::{Kind, Name, Object, ProjectId, VmId, VolumeId};

use super::{Grants, Scope};
use crate::State;
use crate::changes::Owner;

impl State {
    /// The scope in which somebody needs the right to read, to see an object. What belongs to a VM is in the VM's project;
    /// once the VM is gone, the right is needed in the whole cluster.
    #[must_use]
    pub fn scope_of<'a>(&'a self, object: &'a Object) -> Scope<'a> {
        if let Some(project) = object.project() {
            return Scope::Project(project);
        }
        match object {
            Object::Migration(migration) => self.scope_of_vm(migration.spec.vm),
            Object::Recommendation(found) => self.scope_of_vm(found.spec.vm),
            Object::Snapshot(snapshot) => self.scope_of_vm(snapshot.spec.vm),
            Object::Task(task) => self.scope_of_task(&task.spec),
            Object::Event(event) => self.scope_about(&event.spec.about),
            other => match other.kind().facts().belongs {
                Belongs::Everybody => Scope::Anywhere,
                Belongs::Fleet | Belongs::Project => Scope::Fleet,
            },
        }
    }

    /// The same as [`Self::scope_of`], in a form that can be kept.
    #[must_use]
    pub fn owner_of(&self, object: &Object) -> Owner {
        match self.scope_of(object) {
            Scope::Anywhere => Owner::Everybody,
            Scope::Project(name) => self
                .project_named(name)
                .map_or(Owner::Cluster, |project| Owner::Project(project.metadata.uid)),
            Scope::Fleet => Owner::Cluster,
        }
    }

    /// Where the objects of an owner are now. Those of a deleted project are left to the whole cluster.
    #[must_use]
    pub fn scope_of_owner(&self, owner: Owner) -> Scope<'_> {
        match owner {
            Owner::Everybody => Scope::Anywhere,
            Owner::Project(uid) => Scope::of(self.project(uid).map(|project| &project.metadata.name)),
            Owner::Cluster => Scope::Fleet,
        }
    }

    /// The project of a VM. Once the VM is gone: the whole cluster.
    #[must_use]
    pub fn scope_of_vm(&self, vm: VmId) -> Scope<'_> {
        self.vm(vm).map_or(Scope::Fleet, |vm| Scope::Project(&vm.spec.project))
    }

    /// Where the object is that a task is about.
    pub(crate) fn scope_of_task(&self, spec: &TaskSpec) -> Scope<'_> {
        match spec.kind {
            Kind::Vm => self.scope_of_vm(VmId(spec.uid)),
            Kind::Volume => {
                let volume = self.volume(VolumeId(spec.uid));
                volume.map_or(Scope::Fleet, |volume| Scope::Project(&volume.spec.project))
            }
            Kind::Project => {
                Scope::of(self.project(ProjectId(spec.uid)).map(|project| &project.metadata.name))
            }
            _ => Scope::Fleet,
        }
    }

    /// The project that an event has noted, or else the one that its object is in.
    fn scope_about(&self, about: &About) -> Scope<'_> {
        match about.project_uid {
            Some(project) => self.scope_of_owner(Owner::Project(project)),
            None => Scope::of(
                self.object(about.kind, about.uid).and_then(|object| self.project_of_events(object)),
            ),
        }
    }

    /// The project that sees the events about an object. Those about public objects are for the whole cluster only.
    pub(crate) fn project_of_events<'a>(&'a self, object: &'a Object) -> Option<&'a Name> {
        match Some(object)
            .filter(|object| !matches!(object.kind(), Kind::Event | Kind::Binding))
            .map(|object| self.scope_of(object))?
        {
            Scope::Project(project) => Some(project),
            Scope::Fleet | Scope::Anywhere => None,
        }
    }
}

impl Grants {
    /// May this object be seen? All users see themselves and their own tokens.
    #[must_use]
    pub fn sees(&self, state: &State, object: &Object) -> bool {
        self.sees_all(object.kind()) || self.sees_in(state.scope_of(object), object)
    }

    /// The same for an object that is, or was, in this scope.
    #[must_use]
    pub fn sees_in(&self, scope: Scope<'_>, object: &Object) -> bool {
        let mine = match (&self.me, object) {
            (Some((me, _, _)), Object::User(user)) => user.metadata.uid == *me,
            (Some((_, name, _)), Object::ApiToken(token)) => token.spec.user == *name,
            _ => false,
        };
        mine || self.may(Verb::Read, object.kind(), scope) && !self.excludes(scope, object)
    }

    /// Does the object exist for the caller? It does for whoever may do anything with it, also without the right to read it.
    #[must_use]
    pub fn knows(&self, state: &State, object: &Object) -> bool {
        let (kind, scope) = (object.kind(), state.scope_of(object));
        // Migrations, tasks and recommendations are cancelled and decided with a right on what they are about.
        let operated = match object {
            Object::Task(task) => Some(task.spec.kind),
            Object::Migration(_) | Object::Recommendation(_) => Some(Kind::Vm),
            _ => None,
        };
        let has_right = |kind| Verb::NEEDED.into_iter().any(|verb| self.may(verb, kind, scope));
        self.sees_in(scope, object)
            || (has_right(kind) || operated.is_some_and(has_right)) && !self.excludes(scope, object)
    }

    /// May all objects of this kind be seen?
    #[must_use]
    pub fn sees_all(&self, kind: Kind) -> bool {
        self.may(Verb::Read, kind, Scope::Fleet) && (self.selected.is_none() || widest(kind) == Scope::Fleet)
    }

    /// Could any object of this kind be seen, if there were one? All users may look for themselves and their own tokens.
    #[must_use]
    pub fn sees_any(&self, kind: Kind) -> bool {
        let mine = self.me.is_some() && matches!(kind, Kind::User | Kind::ApiToken);
        mine || self.may(Verb::Read, kind, widest(kind))
    }
}

/// The scope in which somebody needs the right to read, to see any object of this kind at all.
#[must_use]
pub const fn widest(kind: Kind) -> Scope<'static> {
    match kind.facts().belongs {
        Belongs::Fleet => Scope::Fleet,
        Belongs::Project | Belongs::Everybody => Scope::Anywhere,
    }
}
