//! Logins: the settings of the cluster, and the requests and responses about login links and two-factor login.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::network::Subnet;
use crate::{ErrorCode, Fault, Invalid, Name, Secret, Timestamp};

/// Most trusted proxies. The list is searched for each request that names a client.
const TRUSTED_PROXIES_MAX: u64 = 64;

/// How users log in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginSettings {
    /// Everybody who logs in with a password needs a second factor.
    #[serde(default)]
    pub require_two_factor: bool,
    /// Trivial passwords are refused, and users need their old password to change it. On in new clusters.
    #[serde(default)]
    pub strict_passwords: bool,
    /// Addresses and subnets of reverse proxies. Only from these is `X-Forwarded-For` accepted.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub trusted_proxies: BTreeSet<Subnet>,
}

impl LoginSettings {
    /// Is nothing set? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        let field = "spec.login.trusted_proxies";
        if let Some(all) = self.trusted_proxies.iter().find(|subnet| subnet.prefix_len() == 0) {
            let problem = format!("{all} would let every client forge its address");
            return Err(Invalid::new(field, problem, "the addresses or subnets of your proxies"));
        }
        in_range(field, self.trusted_proxies.len() as u64, 0..=TRUSTED_PROXIES_MAX)
    }
}

/// The two-factor login of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TwoFactorStatus {
    /// When it was set up.
    pub enabled: Timestamp,
    /// Number of unused recovery codes.
    pub recovery_codes: u64,
}

/// A login link to create.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewLoginLink {
    /// The user whose password it sets. None: it creates the first admin of a cluster that has none.
    pub user: Option<Name>,
    /// Seconds until it expires, up to a week. The default is a day, and an hour for the first admin.
    pub ttl_s: Option<u64>,
}

/// A link with which a password can be set, once.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LoginLink {
    /// A page of the portal. Its fragment has `token`, the fingerprint of the cluster's authority as `ca`, and the `user` if there is one.
    #[schemars(with = "String")]
    pub url: Secret,
    /// When it expires.
    pub expires: Timestamp,
}

/// A password to set with a login link.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkRedemption {
    /// The token in the link.
    #[schemars(with = "String")]
    pub token: Secret,
    /// The user in the link, or else the name of the first admin.
    pub user: Name,
    /// The new password.
    #[schemars(with = "String")]
    pub password: Secret,
}

/// A new key for an authenticator app. The cluster stores it only once a code has confirmed it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TwoFactorKey {
    /// The key, in Base32.
    #[schemars(with = "String")]
    pub key: Secret,
    /// The same as an `otpauth://` URI.
    #[schemars(with = "String")]
    pub uri: Secret,
    /// That URI as a QR code with its margin: a line for each row, with `#` for a dark module and `.` for a light one.
    #[schemars(with = "String")]
    pub qr_code: Secret,
}

/// Sets up two-factor login for the caller.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TwoFactorEnrolment {
    /// The caller's password.
    #[schemars(with = "String")]
    pub password: Secret,
    /// The key that the authenticator app was given.
    #[schemars(with = "String")]
    pub key: Secret,
    /// The code that the app shows.
    #[schemars(with = "String")]
    pub code: Secret,
}

/// Both factors of the caller. A session alone cannot change its user's two-factor login.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reauthentication {
    /// The caller's password.
    #[schemars(with = "String")]
    pub password: Secret,
    /// A code of the authenticator app, or a recovery code.
    #[schemars(with = "String")]
    pub code: Secret,
}

/// Codes that stand in for the authenticator app, each of them once.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RecoveryCodes {
    /// Shown only here; the cluster keeps their hashes.
    #[schemars(with = "Vec<String>")]
    pub codes: Vec<Secret>,
}

/// Why an identity provider has refused a login (RFC 6749, 4.1.2.1 and 5.2).
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ProviderRefusal {
    /// A code such as `invalid_client`.
    pub error: String,
    /// The same for people; may be empty.
    #[serde(default)]
    pub error_description: String,
}

impl From<ProviderRefusal> for Fault {
    fn from(ProviderRefusal { error, error_description }: ProviderRefusal) -> Self {
        let reason = match (error.as_str(), error_description.as_str()) {
            ("", _) => "it sent no authorization code".to_owned(),
            (_, "") => error,
            _ => format!("{error}: {error_description}"),
        };
        Self::new(ErrorCode::Unauthenticated, format!("the identity provider refused the login: {reason}"))
    }
}
