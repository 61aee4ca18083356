//! The text of a join token: a secret, the fingerprint by which whoever joins recognises the cluster, and where to find it.
//!
//! ```text
//!   host.SECRET.FINGERPRINT                                    role; 64 hex digits; SHA-256 of the authority's certificate, 64 hex digits
//!   host.SECRET.FINGERPRINT@10.0.0.1:7400,10.0.0.2:7400        with the addresses of controllers, for `dunlin join`
//!   host+controller.SECRET.FINGERPRINT@10.0.0.1:7400           a controller's token, for a machine that is to be a host too
//! ```
//! Controllers make the first form, which every release reads. The others only add to it what is no secret and grants nothing: a controller
//! may create a token for its own host anyway. Because of the fingerprint, the secret is sent to no other cluster, whatever the addresses.

use std::fmt;
use std::str::FromStr;

use dunlin_model::{Invalid, Role, Secret, hex};

/// Bytes of the secret and of the fingerprint.
const BYTES: usize = 32;
/// Stands before the role of a controller that is to be a host too.
const ALSO_HOST: &str = "host+";
/// What copying adds besides white space: quotes, the backslash of a continued line, a soft hyphen, a zero-width space, a byte order mark.
const COPIED: [char; 7] = ['\'', '"', '`', '\\', '\u{ad}', '\u{200b}', '\u{feff}'];

/// A join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// What the holder of the token can join as.
    pub role: Role,
    /// The machine of a controller is to be a host too.
    pub also_host: bool,
    /// The secret, hex.
    pub secret: Secret,
    /// SHA-256 of the authority's certificate, hex.
    pub fingerprint: String,
    /// Addresses of controllers, `host:port`. May be empty.
    pub controllers: Vec<String>,
}

impl JoinToken {
    /// A token as controllers make it.
    #[must_use]
    pub const fn new(role: Role, secret: Secret, fingerprint: String) -> Self {
        Self { role, also_host: false, secret, fingerprint, controllers: Vec::new() }
    }

    /// The whole token as text, which has to be kept secret.
    #[must_use]
    pub fn text(&self) -> String {
        let also = if self.also_host { ALSO_HOST } else { "" };
        let at = if self.controllers.is_empty() { "" } else { "@" };
        let (secret, controllers) = (self.secret.expose(), self.controllers.join(","));
        format!("{also}{}.{secret}.{}{at}{controllers}", self.role, self.fingerprint)
    }

    /// The controllers as endpoints.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.controllers.iter().map(|address| format!("https://{address}")).collect()
    }
}

impl FromStr for JoinToken {
    type Err = Invalid;

    /// Errors do not contain the text, because it may be a mistyped token.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let text = text.replace(|c: char| c.is_whitespace() || COPIED.contains(&c), "").to_ascii_lowercase();
        let (text, controllers) = match text.split_once('@') {
            Some((text, addresses)) => (text, addresses.split(',').map(address).collect::<Result<_, _>>()?),
            None => (text.as_str(), Vec::new()),
        };
        let mut parts = text.split('.');
        let (Some(role), Some(secret), Some(fingerprint), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong("it does not have three parts"));
        };
        let (role, also_host) = match role.strip_prefix(ALSO_HOST).map(str::parse) {
            Some(Ok(Role::Controller)) => (Role::Controller, true),
            _ => (role.parse().map_err(|_| wrong("it does not begin with a role"))?, false),
        };
        if !hex::is_bytes(secret, BYTES) {
            return Err(wrong("its secret is incomplete or mistyped"));
        }
        if !hex::is_bytes(fingerprint, BYTES) {
            return Err(wrong("its fingerprint is incomplete or mistyped"));
        }
        Ok(Self { also_host, controllers, ..Self::new(role, Secret::new(secret), fingerprint.to_owned()) })
    }
}

/// Reads `host:port`. The scheme that the API shows before it may be there.
fn address(text: &str) -> Result<String, Invalid> {
    let address = text.strip_prefix("https://").unwrap_or(text);
    let is_name = |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let is_whole = address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_host = !host.is_empty() && is_name(host) || address.parse::<std::net::SocketAddrV6>().is_ok();
        is_host && !port.starts_with('+') && port.parse::<std::num::NonZeroU16>().is_ok()
    });
    if is_whole { Ok(address.to_owned()) } else { Err(wrong("an address in it is incomplete or mistyped")) }
}

fn wrong(problem: &str) -> Invalid {
    Invalid::new("token", problem, "the whole token that `dunlin token create` printed")
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let article = if self.role == Role::Admin { "an" } else { "a" };
        write!(f, "a token for {article} {}", self.role)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn plain() -> impl Strategy<Value = JoinToken> {
        (prop::sample::select(&Role::ALL), "[0-9a-f]{64}", "[0-9a-f]{64}")
            .prop_map(|(role, secret, fingerprint)| JoinToken::new(role, Secret::new(secret), fingerprint))
    }

    fn token() -> impl Strategy<Value = JoinToken> {
        let address = r"([a-z][a-z0-9.-]{0,20}|10\.0\.0\.[1-9]|\[fd00::[1-9a-f]{1,4}\]):[1-9][0-9]{0,3}";
        (plain(), any::<bool>(), prop::collection::vec(address, 0..6)).prop_map(
            |(plain, also, controllers)| JoinToken {
                also_host: also && plain.role == Role::Controller,
                controllers,
                ..plain
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7400), ..ProptestConfig::default() })]

        /// Quotes, capitals, and white space or line breaks anywhere change nothing.
        #[test]
        fn a_copied_token_reads_back(
            token in token(),
            breaks in prop::collection::vec((any::<prop::sample::Index>(), "[ \t\n\u{a0}\u{200b}]|\r\n|\\\\\n"), 0..8),
        ) {
            let mut pieces: Vec<_> = token.text().chars().map(String::from).collect();
            for (at, gap) in breaks {
                pieces.insert(at.index(pieces.len() + 1), gap);
            }
            let text = pieces.concat();
            prop_assert_eq!(text.parse::<JoinToken>(), Ok(token.clone()));
            prop_assert_eq!(format!("'{}'", text.to_uppercase()).parse::<JoinToken>(), Ok(token));
        }

        /// Wherever the text is cut off or mistyped, no other secret or authority is read than was typed, and no error shows the secret.
        #[test]
        fn a_damaged_token_is_refused_or_the_same(token in token(), at in any::<prop::sample::Index>(), noise in "\\PC") {
            let text = token.text();
            let (head, tail) = text.split_at(at.index(text.len()));
            for damaged in [head.to_owned(), format!("{head}{noise}{tail}")] {
                match damaged.parse::<JoinToken>() {
                    Ok(read) => prop_assert_eq!((&read.secret, &read.fingerprint), (&token.secret, &token.fingerprint)),
                    Err(refused) => prop_assert!(!refused.to_string().contains(token.secret.expose())),
                }
            }
            let shown = format!("{token:?} {token}");
            prop_assert!(!shown.contains(token.secret.expose()));
        }

        /// What controllers make has the three parts that releases 0.2 and 0.3 read. Only a controller can be a host too.
        #[test]
        fn the_plain_form_stays(token in plain()) {
            let text = token.text();
            prop_assert_eq!(&text, &format!("{}.{}.{}", token.role, token.secret.expose(), token.fingerprint));
            prop_assert_eq!(format!("host+{text}").parse::<JoinToken>().is_ok(), token.role == Role::Controller);
            let read: JoinToken = format!("{text}@https://a:1").parse().unwrap();
            prop_assert_eq!(read.endpoints(), ["https://a:1"]);
            for rest in ["0", ".", "@", "@a", "@a:0", "@a:1,", "@:1", "@a/b:1", "@a:1@b:2", "@::1:7400"] {
                let longer = format!("{text}{rest}");
                prop_assert!(longer.parse::<JoinToken>().is_err(), "{}", rest);
            }
        }
    }
}
