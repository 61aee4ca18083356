//! Writes of users, roles, bindings, projects and API tokens.

use dunlin_model::project::ProjectSpec;
use dunlin_model::rights::{ApiTokenSpec, BindingSpec, RoleSpec, UserSpec};
use dunlin_model::{Kind, Labels, Level, Name, Revision, Secret, UserId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::LoginWrite;

/// A user's write of an object of `dunlin_model::rights` or `dunlin_model::project`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightsWrite {
    /// Creates an object. `secret` is the hash of a user's password, in PHC form, or the SHA-256 of an API token, hex.
    Create { uid: Uuid, name: Name, labels: Labels, spec: RightsSpec, secret: Option<Secret> },
    /// Replaces labels and spec.
    Update { uid: Uuid, revision: Revision, labels: Labels, spec: RightsSpec },
    /// Deletes an object. Refused while another one names it. The API tokens of a user and the user's places in bindings go too.
    Delete { kind: Kind, uid: Uuid },
    /// Replaces or removes a password. `hash` is in PHC form. All login sessions of the user end.
    SetPassword { user: UserId, hash: Option<Secret> },
    /// An identity provider has authenticated this user, who is created or gets other groups.
    Vouch { uid: UserId, name: Name, spec: UserSpec },
    /// Writes of second factors and login links.
    Login(LoginWrite),
}

impl RightsWrite {
    /// The feature level that this write needs.
    pub(super) fn level(&self) -> Level {
        match self {
            Self::Login(_) => Level::LOGINS,
            Self::Create { spec: RightsSpec::User(user), .. }
            | Self::Update { spec: RightsSpec::User(user), .. }
                if user.require_two_factor =>
            {
                Level::LOGINS
            }
            Self::Create { spec: RightsSpec::Role(role), .. }
            | Self::Update { spec: RightsSpec::Role(role), .. } => role.level(),
            Self::Create { spec: RightsSpec::Project(project), .. }
            | Self::Update { spec: RightsSpec::Project(project), .. } => project.level(),
            Self::Create { spec: RightsSpec::ApiToken(token), .. } if token.parent.is_some() => {
                Level::ISOLATION
            }
            _ => Level::OLDEST,
        }
    }
}

/// The spec of any of these kinds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)] // Each is the kind of its name.
pub enum RightsSpec {
    User(UserSpec),
    Role(RoleSpec),
    Binding(BindingSpec),
    Project(ProjectSpec),
    ApiToken(ApiTokenSpec),
}

impl RightsSpec {
    /// The kind that this spec belongs to.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::User(_) => Kind::User,
            Self::Role(_) => Kind::Role,
            Self::Binding(_) => Kind::Binding,
            Self::Project(_) => Kind::Project,
            Self::ApiToken(_) => Kind::ApiToken,
        }
    }
}
