//! Who may do what. `people` and `policy` change that.
//!
//! A [`Subject`] is the authenticated caller. [`State::grants`] collects what it may do at this revision, and refuses one
//! that is gone, disabled or expired. [`Grants`] then answers for any verb, kind and [`Scope`]. What no rule allows is
//! forbidden. This happens for each request, so that a revoked right is gone at once.

mod allowed;
pub(crate) mod directory;
mod host_grants;
mod login_links;
mod needs;
mod nics;
mod people;
mod policy;
mod project;
mod seed;
mod sight;
#[cfg(test)]
mod tests;
mod token_limits;
mod two_factor;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_model::rights::{ApiToken, Right, RoleRule, User, Verb};
use dunlin_model::workflow::Actor;
use dunlin_model::{ApiTokenId, ErrorCode, Kind, Name, Secret, TaskId, TimedActionId, Timestamp, UserId};

use crate::command::{LoginWrite, RightsSpec, RightsWrite};
use crate::draft::Draft;
use crate::{Rejected, State};

use allowed::Allowed;
pub use needs::{Asked, Need};
pub use seed::BUILT_IN_ROLES;
pub(crate) use seed::seed;
pub use sight::widest;

/// The authenticated caller of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Somebody with access to the machine, or with an admin certificate. May do everything.
    Everything,
    /// Another controller, for itself. It asks which cluster this is, and exchanges the data of images.
    Controller,
    /// The agent of a host. It may read images and templates.
    Agent,
    /// A user, authenticated by one of the user's API tokens.
    User { user: UserId, token: ApiTokenId },
    /// A workflow, which has the rights of whoever started it until it ends.
    Workflow(TaskId),
    /// A timed action, which has the rights of its author while it runs.
    Timed(TimedActionId),
}

/// Where a right is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// In the whole cluster.
    Fleet,
    /// In that project.
    Project(&'a Name),
    /// In any one project: for objects that all projects share.
    Anywhere,
}

impl<'a> Scope<'a> {
    /// That project, or else the whole cluster.
    #[must_use]
    pub fn of(project: Option<&'a Name>) -> Self {
        project.map_or(Self::Fleet, Self::Project)
    }
}

impl fmt::Display for Scope<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fleet => f.write_str("in the whole cluster"),
            Self::Project(name) => write!(f, "in project {name}"),
            Self::Anywhere => f.write_str("in some project"),
        }
    }
}

/// What a subject may do, at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grants {
    fleet: Allowed,
    projects: BTreeMap<Name, Allowed>,
    /// The user, if the subject is one, and whether the token allows everything that the user may do.
    me: Option<(UserId, Name, bool)>,
    /// The project to which the request is limited. What other projects have is hidden from it.
    selected: Option<Name>,
}

impl Grants {
    fn everything() -> Self {
        Self { fleet: Allowed::EVERYTHING, ..Self::nothing() }
    }

    /// No rights at all.
    #[must_use]
    pub fn nothing() -> Self {
        Self { fleet: Allowed::NOTHING, projects: BTreeMap::new(), me: None, selected: None }
    }

    fn in_scope(&self, scope: Scope<'_>) -> Allowed {
        match scope {
            Scope::Fleet => self.fleet,
            Scope::Project(name) => self.fleet.and(self.projects.get(name)),
            Scope::Anywhere => self.fleet.and(self.projects.values()),
        }
    }

    /// Is this allowed?
    #[must_use]
    pub fn may(&self, verb: Verb, kind: Kind, scope: Scope<'_>) -> bool {
        self.in_scope(scope).has(verb, kind)
    }

    /// Everything that is allowed: in the whole cluster, and then in each project that has rights of its own.
    #[must_use]
    pub fn list(&self) -> Vec<Right> {
        let right = |project: Option<&Name>, kind| {
            let verbs = Verb::NEEDED.into_iter().filter(|verb| self.may(*verb, kind, Scope::of(project)));
            Right { project: project.cloned(), kind, verbs: verbs.collect() }
        };
        let projects = [None].into_iter().chain(self.projects.keys().map(Some));
        let rights = projects.flat_map(|project| Kind::ALL.map(|kind| right(project, kind)));
        rights.filter(|right| !right.verbs.is_empty()).collect()
    }

    /// Refuses what is not allowed. The error names the missing right.
    pub fn check(&self, verb: Verb, kind: Kind, scope: Scope<'_>) -> Result<(), Rejected> {
        if self.may(verb, kind, scope) {
            return Ok(());
        }
        let who =
            self.me.as_ref().map_or_else(|| "the caller".to_owned(), |(_, name, _)| format!("user {name}"));
        let message = format!("not allowed: {who} needs the verb {verb} on {kind} {scope}");
        Err(Rejected::new(ErrorCode::Forbidden, message))
    }

    /// Does it allow everything that the rule allows? Nobody can give others more rights than they have.
    #[must_use]
    pub fn covers(&self, rule: &RoleRule, scope: Scope<'_>) -> bool {
        self.in_scope(scope).covers(&Allowed::by(rule))
    }

    /// Refuses anybody who may not do everything. Needed for whatever shows or changes the cluster's own keys.
    pub fn check_everything(&self, what: &str) -> Result<(), Rejected> {
        if self.fleet == Allowed::EVERYTHING {
            return Ok(());
        }
        let who =
            self.me.as_ref().map_or_else(|| "the caller".to_owned(), |(_, name, _)| format!("user {name}"));
        let message = format!("not allowed: {who} needs all rights in the whole cluster for {what}");
        Err(Rejected::new(ErrorCode::Forbidden, message))
    }

    /// The user, if the subject is one.
    #[must_use]
    pub fn user(&self) -> Option<&Name> {
        self.me.as_ref().map(|(_, name, _)| name)
    }

    fn is_wholly(&self, user: UserId) -> bool {
        matches!(&self.me, Some((me, _, whole)) if *me == user && *whole)
    }
}

fn unauthenticated(message: impl Into<String>) -> Rejected {
    Rejected::new(ErrorCode::Unauthenticated, message)
}

impl State {
    /// What a subject may do now. Refuses one that is gone, disabled or expired.
    pub fn grants(&self, subject: Subject, now: Timestamp) -> Result<Grants, Rejected> {
        let (user, token) = match subject {
            Subject::Everything => return Ok(Grants::everything()),
            Subject::Controller => {
                let fleet = Allowed::only(&[
                    (Verb::Read, Kind::Cluster),
                    (Verb::Read, Kind::Image),
                    (Verb::Create, Kind::Image),
                ]);
                return Ok(Grants { fleet, ..Grants::nothing() });
            }
            Subject::Agent => {
                let fleet = Allowed::only(&[(Verb::Read, Kind::Image), (Verb::Read, Kind::Template)]);
                return Ok(Grants { fleet, ..Grants::nothing() });
            }
            Subject::Workflow(task) => return self.grants_of_workflow(task),
            Subject::Timed(action) => return self.grants_of_action(action),
            Subject::User { user, token } => self.authenticate(user, token, now)?,
        };
        self.refuse_unenrolled(user, token)?;
        Ok(self.narrowed(self.bound_to(user), &token.spec.roles, token.spec.project.as_ref()))
    }

    /// A user and a token of that user, unless one of them is gone, disabled or expired.
    pub fn authenticate(
        &self,
        user: UserId,
        token: ApiTokenId,
        now: Timestamp,
    ) -> Result<(&User, &ApiToken), Rejected> {
        let (Some(user), Some(token)) = (self.user(user), self.api_token(token)) else {
            return Err(unauthenticated("the token was revoked"));
        };
        if token.spec.expires <= now {
            return Err(unauthenticated(format!("the token {} has expired", token.metadata.name)));
        }
        if user.spec.disabled || user.status.has_left {
            return Err(unauthenticated(format!("the user {} is disabled", user.metadata.name)));
        }
        Ok((user, token))
    }

    fn grants_of_workflow(&self, task: TaskId) -> Result<Grants, Rejected> {
        let task = self.task(task).filter(|task| !task.status.phase.is_terminal());
        let actor = task
            .and_then(|task| task.status.actor.as_ref())
            .ok_or_else(|| unauthenticated("the task has ended"))?;
        self.grants_of_actor(actor)
    }

    fn grants_of_action(&self, action: TimedActionId) -> Result<Grants, Rejected> {
        let action = self.timed_action(action).filter(|action| action.running().is_some());
        let status = &action.ok_or_else(|| unauthenticated("the run has ended"))?.status;
        let is_valid = |token| self.api_token(token).is_some_and(|token| token.spec.expires > self.time());
        if status.token.is_some_and(|token| !is_valid(token)) {
            return Err(unauthenticated("the API token that wrote the action has expired or was revoked"));
        }
        let revoked = || unauthenticated("the certificate of the admin who wrote the action was revoked");
        self.grants_of_actor(status.author.as_ref().ok_or_else(revoked)?)
    }

    fn grants_of_actor(&self, actor: &Actor) -> Result<Grants, Rejected> {
        let Some(user) = actor.user else { return Ok(Grants::everything()) };
        let user = self.user(user).filter(|user| !user.spec.disabled && !user.status.has_left);
        let user =
            user.ok_or_else(|| unauthenticated(format!("the user {} was deleted or disabled", actor.name)))?;
        Ok(self.narrowed(self.bound_to(user), &actor.roles, actor.project.as_ref()))
    }

    /// What bindings allow a user, by name and by groups. A token may allow less.
    #[must_use]
    pub fn bound_to(&self, user: &User) -> Grants {
        let name = &user.metadata.name;
        let mut grants = Grants { me: Some((user.metadata.uid, name.clone(), true)), ..Grants::nothing() };
        for binding in self.bindings() {
            let spec = &binding.spec;
            let named = spec.users.contains(name) || !spec.groups.is_disjoint(&user.spec.groups);
            let Some(role) = self.role_named(&spec.role).filter(|_| named) else { continue };
            let allowed = Allowed::by_all(&role.spec.rules);
            let there = match &spec.project {
                None => &mut grants.fleet,
                Some(project) => grants.projects.entry(project.clone()).or_insert(Allowed::NOTHING),
            };
            *there = there.and([&allowed]);
        }
        grants
    }

    fn narrowed(&self, mut grants: Grants, roles: &BTreeSet<Name>, project: Option<&Name>) -> Grants {
        if !roles.is_empty() {
            let roles = roles.iter().filter_map(|role| self.role_named(role));
            let allowed = Allowed::by_all(roles.flat_map(|role| &role.spec.rules));
            for there in grants.projects.values_mut().chain([&mut grants.fleet]) {
                *there = there.within(&allowed);
            }
        }
        if let Some(project) = project {
            let there = grants.in_scope(Scope::Project(project));
            grants.projects = [(project.clone(), there)].into();
            grants.fleet = Allowed::NOTHING;
        }
        if let Some((_, _, whole)) = &mut grants.me {
            *whole = roles.is_empty() && project.is_none();
        }
        grants
    }

    /// The user and token with this SHA-256 (hex), even if the token can no longer be used.
    #[must_use]
    pub fn bearer(&self, sha256: &Secret) -> Option<Subject> {
        let token = *self.bearers.get(sha256)?;
        let user = self.user_named(&self.api_token(token)?.spec.user)?.metadata.uid;
        Some(Subject::User { user, token })
    }

    /// The hash of a user's password, in PHC form.
    #[must_use]
    pub fn password(&self, user: UserId) -> Option<&Secret> {
        self.passwords.get(&user)
    }
}

pub(crate) fn write(draft: &mut Draft, write: &RightsWrite) -> Result<(), Rejected> {
    match write {
        RightsWrite::Create { uid, name, labels, spec, secret } => {
            dunlin_model::meta::validate_labels(labels)?;
            match spec {
                RightsSpec::User(_) | RightsSpec::ApiToken(_) => {
                    people::create(draft, *uid, name, labels, spec, secret.as_ref())
                }
                _ => policy::create(draft, *uid, name, labels, spec),
            }
        }
        RightsWrite::Update { uid, revision, labels, spec } => {
            dunlin_model::meta::validate_labels(labels)?;
            match spec {
                RightsSpec::User(spec) => people::update(draft, UserId(*uid), *revision, labels, spec),
                _ => policy::update(draft, *uid, *revision, labels, spec),
            }
        }
        RightsWrite::Delete { kind: Kind::User, uid } => people::delete_user(draft, UserId(*uid)),
        RightsWrite::Delete { kind: Kind::ApiToken, uid } => people::revoke(draft, ApiTokenId(*uid)),
        RightsWrite::Delete { kind, uid } => policy::delete(draft, *kind, *uid),
        RightsWrite::SetPassword { user, hash } => people::set_password(draft, *user, hash.as_ref()),
        RightsWrite::Vouch { uid, name, spec } => people::vouch(draft, *uid, name, spec),
        RightsWrite::Login(write) => write_login(draft, write),
    }
}

fn write_login(draft: &mut Draft, write: &LoginWrite) -> Result<(), Rejected> {
    match write {
        LoginWrite::EnableTwoFactor { user, factor, session } => {
            two_factor::enable(draft, *user, factor, *session)
        }
        LoginWrite::SpendCode { user, code } => two_factor::spend(draft, *user, code),
        LoginWrite::RenewRecoveryCodes { user, hashes } => {
            two_factor::renew_recovery_codes(draft, *user, hashes)
        }
        LoginWrite::RemoveTwoFactor { user, session } => two_factor::remove(draft, *user, *session),
        LoginWrite::CreateLink { sha256, link } => login_links::create(draft, sha256, *link),
        LoginWrite::RedeemLink { sha256, uid, name, password } => {
            login_links::redeem(draft, sha256, *uid, name, password)
        }
    }
}

pub(crate) use people::{drop_expired, expired, note_use};
