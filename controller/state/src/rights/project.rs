//! The project that a request is in: the one that it selects, or the caller's only one.

use dunlin_model::rights::Verb;
use dunlin_model::{Kind, Name, Object};

use super::allowed::Allowed;
use super::{Grants, Scope};
use crate::{Rejected, State};

impl Grants {
    /// The same rights for a request that selects this project, if any.
    pub fn selecting(self, state: &State, project: Option<&Name>) -> Result<Self, Rejected> {
        let Some(project) = project else { return Ok(self) };
        if state.project_named(project).is_none()
            || self.in_scope(Scope::Project(project)) == Allowed::NOTHING
        {
            return Err(Rejected::not_found(Kind::Project, project.as_str()));
        }
        Ok(Self { selected: Some(project.clone()), ..self })
    }

    /// The project that the request selects.
    #[must_use]
    pub const fn selected(&self) -> Option<&Name> {
        self.selected.as_ref()
    }

    /// Has the request selected another project than that of the object? Backups and events outlast theirs.
    pub(super) fn excludes(&self, scope: Scope<'_>, object: &Object) -> bool {
        self.selected.as_ref().is_some_and(|selected| match (scope, object) {
            (Scope::Project(project), _) => project != selected,
            (_, Object::Event(event)) => event.spec.about.project_uid.is_some(),
            (_, Object::Backup(backup)) => backup.status.lost_project.as_ref() != Some(selected),
            _ => false,
        })
    }

    /// The only project or user whose objects of this kind exist for the request. Their short names are unique for it.
    #[must_use]
    pub fn namespace(&self, kind: Kind) -> Option<&Name> {
        match kind {
            Kind::ApiToken => self.user().filter(|_| !self.sees_all(kind)),
            _ => self.only_project(&Verb::NEEDED, kind),
        }
    }

    /// The project for a new object that names none.
    #[must_use]
    pub fn home(&self, kind: Kind) -> Option<&Name> {
        // Members create networks with their right on VMs.
        let is_members = kind == Kind::Network && !self.fleet.has(Verb::Create, kind);
        self.only_project(&[Verb::Create], if is_members { Kind::Vm } else { kind })
    }

    fn only_project(&self, verbs: &[Verb], kind: Kind) -> Option<&Name> {
        let has_any = |allowed: &Allowed| verbs.iter().any(|verb| allowed.has(*verb, kind));
        let mut all =
            self.projects.iter().filter(|(_, allowed)| has_any(allowed)).map(|(project, _)| project);
        self.selected().or_else(|| all.next().filter(|_| !has_any(&self.fleet) && all.next().is_none()))
    }
}
