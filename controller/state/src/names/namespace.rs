//! Finds objects by their short names, and names new ones. See [`Object::short_name`].

use std::sync::Arc;

use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, Kind, Level, Name, Object};
use uuid::Uuid;

use crate::names::own_names;
use crate::{Lookup, Rejected, State, Typed};

/// The names of a new or renamed object.
pub(crate) struct Names {
    pub(crate) unique: Name,
    pub(crate) alias: Option<Name>,
}

impl Names {
    pub(crate) fn plain(name: &Name) -> Self {
        Self { unique: name.clone(), alias: None }
    }

    pub(crate) fn prefixed(state: &State, key: (Kind, Uuid), namespace: &Name, name: &Name) -> Self {
        Self { unique: own_names::prefixed(state, key, namespace, name), alias: Some(name.clone()) }
    }

    /// A name is prefixed only if another namespace has it, so whatever an older release accepted keeps its name. One that cannot be
    /// used and is taken in the cluster is returned as it is, and refused when it is stored.
    pub(crate) fn choose(
        state: &State,
        key: (Kind, Uuid),
        namespace: &Name,
        name: &Name,
    ) -> Result<Self, Rejected> {
        if state.aliased(key.0, name).any(|other| other.namespace() == Some(namespace)) {
            return Err(Rejected::taken(key.0, name));
        }
        let is_foreign =
            state.object_named(key.0, name).is_some_and(|other| other.namespace() != Some(namespace));
        Ok(match is_foreign && state.level() >= Level::NAMESPACES {
            true => Self::prefixed(state, key, namespace, name),
            false => Self::plain(name),
        })
    }
}

impl State {
    /// The objects of all namespaces that have this alias.
    pub fn aliased<'a>(&'a self, kind: Kind, name: &Name) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        self.lookup_objects(kind, Lookup::Alias(name.clone()))
    }

    /// The objects of a project or user that go by this name. Only of volumes can there be several, in different storage pools.
    pub fn in_namespace<'a>(
        &'a self,
        kind: Kind,
        namespace: &Name,
        name: &Name,
    ) -> impl Iterator<Item = &'a Arc<Object>> {
        let all = self.objects_called(kind, name).chain(self.aliased(kind, name));
        all.filter(move |object| object.namespace() == Some(namespace))
    }

    /// The object that a spec in this project means by the name.
    #[must_use]
    pub fn in_project<T: Typed>(&self, project: &Name, name: &Name) -> Option<&T> {
        T::of(self.in_namespace(T::KIND, project, name).next()?)
    }
}

/// Refuses to move a VM to a project that has one of its name.
pub(crate) fn refuse_move(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let to = &spec.project;
    if *to == vm.spec.project || state.level() < Level::NAMESPACES {
        return Ok(());
    }
    let is_taken = |name: &&Name| state.in_project::<Vm>(to, name).is_some();
    if let Some(name) = [vm.short_name(), &vm.metadata.name].into_iter().find(is_taken) {
        let message = format!(
            "project {to} already has a VM called {name}; rename one of the two first with `dunlin vm rename`"
        );
        return Err(Rejected::new(ErrorCode::AlreadyExists, message));
    }
    // Disks name their volumes within the project, so these would silently get somebody else's data.
    let has_moved = |name: &Name| {
        let held = state.volume_named(name).filter(|volume| volume.status.vms.contains(&vm.metadata.name));
        state.level() >= Level::TRANSFERS && held.is_some_and(|volume| volume.spec.project == *to)
    };
    let is_kept = |name: &Name| {
        vm.spec
            .named_volumes()
            .filter(|had| !has_moved(had))
            .any(|had| had == name || state.volume_named(had).is_some_and(|had| had.short_name() == name))
    };
    let has_namesake = |name: &Name| state.in_namespace(Kind::Volume, to, name).next().is_some();
    let Some(name) = spec.named_volumes().find(|name| is_kept(name) && has_namesake(name)) else {
        return Ok(());
    };
    let message = format!(
        "project {to} has another volume called {name}; detach it from VM {} first with `dunlin volume detach`",
        vm.metadata.name
    );
    Err(Rejected::new(ErrorCode::AlreadyExists, message))
}
