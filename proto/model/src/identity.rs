//! Identities in certificates, and what the cluster stores about the certificates that it has issued.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{ControllerId, HostId, Invalid, Name, Secret, Timestamp};

/// The role in an identity.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "IdentityRole")]
pub enum Role {
    /// One of the controllers.
    Controller,
    /// The agent of one host.
    #[default]
    Host,
    /// A person or program that may do everything.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 3] = [Self::Controller, Self::Host, Self::Admin];

    /// The role as text.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Host => "host",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let found = Self::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or_else(|| {
            Invalid::new("role", format!("{text:?} is not a role"), "host, controller or admin")
        })
    }
}

/// An identity, as certificates contain it. Its text is `controller/1`, `host/UUID` or `admin/NAME`, in exactly one spelling, so that two
/// texts never name the same identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Identity {
    /// The controller with that number.
    Controller(ControllerId),
    /// The agent of the host with that UID.
    Host(HostId),
    /// The admin with that name.
    Admin(Name),
}

impl Identity {
    /// The role in this identity.
    #[must_use]
    pub const fn role(&self) -> Role {
        match self {
            Self::Controller(_) => Role::Controller,
            Self::Host(_) => Role::Host,
            Self::Admin(_) => Role::Admin,
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(id) => write!(f, "controller/{id}"),
            Self::Host(uid) => write!(f, "host/{uid}"),
            Self::Admin(name) => write!(f, "admin/{name}"),
        }
    }
}

impl FromStr for Identity {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let wrong = || {
            let allowed = "controller/NUMBER, host/UUID or admin/NAME";
            Invalid::new("identity", format!("{text:?} is not an identity"), allowed)
        };
        let (role, name) = text.split_once('/').ok_or_else(wrong)?;
        let found = match role.parse()? {
            Role::Controller => {
                let id = name.parse().ok().filter(|id| *id > 0).ok_or_else(wrong)?;
                Self::Controller(ControllerId(id))
            }
            Role::Host => Self::Host(name.parse().map_err(|_| wrong())?),
            Role::Admin => Self::Admin(name.parse()?),
        };
        if found.to_string() == text { Ok(found) } else { Err(wrong()) }
    }
}

impl Serialize for Identity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Identity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A certificate authority of the cluster with its private key. It is stored in the replicated state and in files of the controllers that
/// founded the cluster, and is never shown by the API, in events or in logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Id of the authority, which is part of the certificate's subject.
    pub id: String,
    /// The self-signed certificate, PEM.
    pub certificate: String,
    /// A certificate for the same name and key, signed by the previous authority, PEM. With it, whoever trusts the previous authority
    /// trusts this one too.
    #[serde(default)]
    pub endorsement: Option<String>,
    /// The private key, PKCS #8 in PEM.
    pub key: Secret,
    /// When the authority was made, which is the beginning of its validity.
    pub made: Timestamp,
    /// End of its validity.
    pub expires: Timestamp,
}

/// What the cluster stores about an issued certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// Serial number of the certificate.
    pub serial: u64,
    /// SHA-256 of the certified public key, hex.
    pub key_sha256: String,
    /// Id of the authority that signed it.
    pub authority: String,
    /// When it was issued.
    pub at: Timestamp,
    /// End of its validity.
    pub expires: Timestamp,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn identity() -> impl Strategy<Value = Identity> {
        prop_oneof![
            (1..u64::MAX).prop_map(|id| Identity::Controller(ControllerId(id))),
            any::<u128>().prop_map(|uid| Identity::Host(HostId(uuid::Uuid::from_u128(uid)))),
            "[A-Za-z0-9][A-Za-z0-9._-]{0,62}".prop_map(|name| Identity::Admin(name.parse().unwrap())),
        ]
    }

    proptest! {
        /// The text of an identity is read back, and no other text is read as the same identity.
        #[test]
        fn an_identity_has_one_spelling(identity in identity(), noise in "\\PC{1,3}", at in any::<prop::sample::Index>()) {
            let text = identity.to_string();
            prop_assert_eq!(text.parse::<Identity>(), Ok(identity.clone()));
            let mut other = text.clone();
            other.insert_str(at.index(text.len() + 1), &noise);
            prop_assert_ne!(other.parse::<Identity>(), Ok(identity));
        }

        /// Any text is either refused or written back unchanged.
        #[test]
        fn any_text_is_refused_or_canonical(text in "(controller|host|admin|root)?/?[0-9a-fA-F./ +-]{0,40}|\\PC*") {
            if let Ok(identity) = text.parse::<Identity>() {
                prop_assert_eq!(identity.to_string(), text);
            }
        }
    }

    /// Other spellings of numbers and UIDs are refused.
    #[test]
    fn other_spellings_are_refused() {
        let uid = "6e1d0c46-6a6b-4dd2-a1a6-0f8e5f6c9d01";
        assert!(format!("host/{uid}").parse::<Identity>().is_ok());
        for text in [
            "controller/0",
            "controller/01",
            "controller/+1",
            "controller/",
            "admin/",
            "admin/../x",
            "host/6E1D0C46-6A6B-4DD2-A1A6-0F8E5F6C9D01",
            "host/6e1d0c466a6b4dd2a1a60f8e5f6c9d01",
            "agent/1",
            "",
            "admin",
        ] {
            assert!(text.parse::<Identity>().is_err(), "{text}");
        }
    }
}
