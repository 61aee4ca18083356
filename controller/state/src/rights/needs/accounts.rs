//! Which rights the writes of users, tokens, roles, bindings and projects need, and which they give to others.

use std::collections::BTreeSet;

use dunlin_model::project::{HostGrants, ProjectSpec};
use dunlin_model::rights::{BindingSpec, RoleRule, User, Verb};
use dunlin_model::{ApiTokenId, BindingId, Kind, Name, Object, UserId};
use uuid::Uuid;

use super::{Asked, Need, Scope};
use crate::State;
use crate::command::{RightsSpec, RightsWrite};

impl State {
    pub(super) fn asked_of_rights<'a>(&'a self, write: &'a RightsWrite) -> Asked<'a> {
        match write {
            RightsWrite::Create { name, spec, .. } => {
                let scope = match spec {
                    RightsSpec::Binding(spec) => scope_of_binding(spec),
                    _ => Scope::Fleet,
                };
                let asked = Asked::new(Verb::Create, spec.kind(), scope, name);
                let own = match spec {
                    RightsSpec::ApiToken(spec) => self.user_named(&spec.user).map(|user| user.metadata.uid),
                    _ => None,
                };
                Asked { gives: self.given(spec), own, reaches: grants_hosts(spec, None), ..asked }
            }
            RightsWrite::Update { uid, spec, .. } => self.asked_of_rights_update(*uid, spec),
            RightsWrite::Delete { kind: Kind::Binding, uid } => {
                Asked::about(Verb::Delete, self, Kind::Binding, *uid)
            }
            RightsWrite::Delete { kind, uid } => {
                let asked = Asked::fleet(Verb::Delete, self, *kind, *uid);
                let token = self.api_token(ApiTokenId(*uid)).filter(|_| *kind == Kind::ApiToken);
                let own = token.and_then(|token| self.user_named(&token.spec.user));
                Asked { own: own.map(|user| user.metadata.uid), ..asked }
            }
            RightsWrite::SetPassword { user, .. } => {
                let asked = Asked::fleet(Verb::Update, self, Kind::User, user.0);
                let gives = self.user(*user).map(|user| self.rules_of_user(user)).unwrap_or_default();
                Asked { gives, own: Some(*user), ..asked }
            }
            RightsWrite::Login(write) => match write.user().and_then(|user| self.user(user)) {
                Some(user) => Asked {
                    gives: self.rules_of_user(user),
                    ..Asked::fleet(Verb::Update, self, Kind::User, user.metadata.uid.0)
                },
                None => Asked::new(Verb::Create, Kind::User, Scope::Fleet, &"first admin"),
            },
            RightsWrite::Vouch { name, .. } => Asked::new(Verb::Create, Kind::User, Scope::Fleet, name),
        }
    }

    fn asked_of_rights_update<'a>(&'a self, uid: Uuid, spec: &'a RightsSpec) -> Asked<'a> {
        let kind = spec.kind();
        let asked = match kind {
            Kind::Binding => Asked::about(Verb::Update, self, kind, uid),
            _ => Asked::fleet(Verb::Update, self, kind, uid),
        };
        let there = self.binding(BindingId(uid)).map(|binding| scope_of_binding(&binding.spec));
        let more = match spec {
            RightsSpec::Binding(spec) if there != Some(scope_of_binding(spec)) => {
                vec![Need { verb: Verb::Create, kind, scope: scope_of_binding(spec) }]
            }
            _ => Vec::new(),
        };
        let reaches = grants_hosts(spec, asked.object);
        Asked { gives: self.given_by_update(uid, spec), more, reaches, ..asked }
    }

    /// Rights that others get by this spec.
    fn given<'a>(&'a self, spec: &'a RightsSpec) -> Vec<(RoleRule, Scope<'a>)> {
        match spec {
            RightsSpec::Role(spec) => spec.rules.iter().map(|rule| (rule.clone(), Scope::Fleet)).collect(),
            RightsSpec::Binding(spec) => {
                let rules = self.role_named(&spec.role).map(|role| role.spec.rules.as_slice());
                let scope = scope_of_binding(spec);
                rules.unwrap_or_default().iter().map(|rule| (rule.clone(), scope)).collect()
            }
            RightsSpec::User(spec) => self.rules_of(|bound| !bound.groups.is_disjoint(&spec.groups)),
            RightsSpec::ApiToken(spec) => {
                self.user_named(&spec.user).map(|user| self.rules_of_user(user)).unwrap_or_default()
            }
            RightsSpec::Project(_) => Vec::new(),
        }
    }

    /// The same for a change. For a user, these are only the rights of new groups: whoever may disable users needs no more
    /// rights than they have.
    fn given_by_update<'a>(&'a self, uid: Uuid, spec: &'a RightsSpec) -> Vec<(RoleRule, Scope<'a>)> {
        let RightsSpec::User(new) = spec else { return self.given(spec) };
        let Some(old) = self.user(UserId(uid)) else { return Vec::new() };
        if old.spec.disabled && !new.disabled {
            // A user who is enabled again gets all rights back, with the new groups.
            return self.rules_with_groups(&old.metadata.name, &new.groups);
        }
        self.rules_of(|bound| {
            bound.groups.iter().any(|g| new.groups.contains(g) && !old.spec.groups.contains(g))
        })
    }

    /// What bindings allow a user, by name or as a member of these groups.
    fn rules_with_groups(&self, user: &Name, groups: &BTreeSet<String>) -> Vec<(RoleRule, Scope<'_>)> {
        self.rules_of(|bound| bound.users.contains(user) || !bound.groups.is_disjoint(groups))
    }

    fn rules_of_user(&self, user: &User) -> Vec<(RoleRule, Scope<'_>)> {
        self.rules_with_groups(&user.metadata.name, &user.spec.groups)
    }

    fn rules_of(&self, wanted: impl Fn(&BindingSpec) -> bool) -> Vec<(RoleRule, Scope<'_>)> {
        let bound = self.bindings().map(|binding| &binding.spec).filter(|spec| wanted(spec));
        let rules = bound.filter_map(|spec| Some((self.role_named(&spec.role)?, scope_of_binding(spec))));
        rules
            .flat_map(|(role, scope)| role.spec.rules.iter().map(move |rule| (rule.clone(), scope)))
            .collect()
    }
}

/// A grant that a project would newly get. Whoever gives it must have what it allows.
fn grants_hosts(spec: &RightsSpec, stored: Option<&Object>) -> Option<String> {
    let RightsSpec::Project(ProjectSpec { grants, .. }) = spec else { return None };
    let had = match stored {
        Some(Object::Project(stored)) => &stored.spec.grants,
        _ => &HostGrants::default(),
    };
    grants.exceed(had).then(|| "to give a project a grant".to_owned())
}

fn scope_of_binding(spec: &BindingSpec) -> Scope<'_> {
    Scope::of(spec.project.as_ref())
}
