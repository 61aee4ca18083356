//! Writes of second factors and login links. The leader has verified codes and passwords; `apply` checks that nothing is used twice.

use std::collections::BTreeSet;

use dunlin_model::{ApiTokenId, Name, Secret, Timestamp, UserId};
use serde::{Deserialize, Serialize};

/// A change of how a user logs in. Tokens of links and recovery codes are given by their SHA-256, hex.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginWrite {
    /// Gives a user a second factor. All sessions of the user but `session` end.
    EnableTwoFactor { user: UserId, factor: SecondFactor, session: ApiTokenId },
    /// Uses up a code.
    SpendCode { user: UserId, code: OneTimeCode },
    /// Replaces the recovery codes.
    RenewRecoveryCodes { user: UserId, hashes: BTreeSet<Secret> },
    /// Removes the second factor. All sessions of the user but `session` end.
    RemoveTwoFactor { user: UserId, session: Option<ApiTokenId> },
    /// Stores a link, in place of an earlier one of the same user.
    CreateLink { sha256: Secret, link: PendingLink },
    /// Uses up a link, and sets the password of the user `name`, in PHC form. The first admin is created, with `uid`.
    RedeemLink { sha256: Secret, uid: UserId, name: Name, password: Secret },
}

impl LoginWrite {
    /// The existing user that the write names.
    #[must_use]
    pub const fn user(&self) -> Option<UserId> {
        match self {
            Self::EnableTwoFactor { user, .. }
            | Self::SpendCode { user, .. }
            | Self::RenewRecoveryCodes { user, .. }
            | Self::RemoveTwoFactor { user, .. } => Some(*user),
            Self::CreateLink { link, .. } => link.user,
            Self::RedeemLink { .. } => None,
        }
    }
}

/// The secrets of a user's two-factor login. They are in no object, so no read or watch can show them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondFactor {
    /// The TOTP key, in Base32.
    pub key: Secret,
    /// The time step of the last code that was accepted.
    pub last_step: u64,
    /// The hashes of the unused recovery codes.
    pub recovery_codes: BTreeSet<Secret>,
}

/// A code that the leader has verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OneTimeCode {
    /// The TOTP code of this time step.
    Step(u64),
    /// The recovery code with this hash.
    Recovery(Secret),
}

/// A login link that has not been used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingLink {
    /// None: it creates the first admin.
    pub user: Option<UserId>,
    /// When it expires.
    pub expires: Timestamp,
}
