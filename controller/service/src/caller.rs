//! Who makes a request, and the headers that tell another controller so when the request is passed on.
//!
//! Does not know what is asked for, or what the caller may do.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_model::{ControllerId, ErrorCode, Fault, Identity, Invalid, Name, Secret};
use dunlin_state::keys::OWNER_DIGITS;
use dunlin_state::rights::Subject;

use crate::mint;

/// Header with a token: `Bearer TOKEN` (RFC 6750).
pub const AUTHORIZATION: &str = "authorization";
/// Header with a correlation id, by which all that one command of a user led to is found: 1 to 64 of `A-Z a-z 0-9 - _ .`
pub const CORRELATION: &str = "dunlin-correlation";
/// Header of a call that a controller has passed on, which is not passed on again. Ignored from anybody else.
pub const FORWARDED: &str = "dunlin-forwarded";
/// Header with the address from which a call came that is passed on.
pub const FROM: &str = "dunlin-from";
/// Header with the certificate holder whose call a controller passes on. Ignored from anybody else.
pub const CALLER: &str = "dunlin-caller";
/// Header with the project that a request selects.
pub const PROJECT: &str = "dunlin-project";
/// Name of callers on the local socket of a controller. Nobody joins under this name.
pub const LOCAL_ADMIN: &str = "local-socket";

/// How a caller was recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    Certificate,
    Socket,
    Token,
    /// A workflow acts for whoever has started it.
    Task,
    Nothing,
}

impl Via {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Socket => "socket",
            Self::Token => "token",
            Self::Task => "task",
            Self::Nothing => "nothing",
        }
    }
}

/// The holder of the certificate that was shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The host, controller or admin.
    pub identity: Identity,
    /// Serial number of the certificate; 0 on the local socket.
    pub serial: u64,
    /// The controller that passed the call on. None: it came directly.
    pub via: Option<ControllerId>,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.identity, self.serial)
    }
}

impl FromStr for Peer {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let wrong = || Invalid::new(CALLER, format!("{text:?} is not a caller"), "IDENTITY#SERIAL");
        let (identity, serial) = text.split_once('#').ok_or_else(wrong)?;
        let serial: u64 = serial.parse().map_err(|_| wrong())?;
        let peer = Self { identity: identity.parse()?, serial, via: None };
        if peer.to_string() == text { Ok(peer) } else { Err(wrong()) }
    }
}

/// What a response says beside its result.
#[derive(Clone, Debug, Default)]
pub struct Warning(Arc<Mutex<String>>);

impl Warning {
    /// Longest text, characters: far less than proxies allow for the headers of a response.
    const CHARS_MAX: usize = 2_000;

    /// Adds a sentence, as printable ASCII, which a header can carry.
    pub fn set(&self, text: &str) {
        let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
        let text: String = text.chars().take(Self::CHARS_MAX).map(printable).collect();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains(&text) {
            let separator = if all.is_empty() { "" } else { ". " };
            all.extend([separator, &text]);
            all.truncate(Self::CHARS_MAX);
        }
    }

    pub fn get(&self) -> Option<String> {
        Some(self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()).filter(|all| !all.is_empty())
    }
}

/// The caller of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Whose rights apply, or why the caller is not known.
    pub subject: Result<Subject, Fault>,
    /// For the audit log: the name of the user or in the certificate.
    pub name: String,
    pub via: Via,
    /// The address that the request comes from.
    pub from: String,
    pub correlation: String,
    /// The token that was shown.
    pub bearer: Option<Secret>,
    pub peer: Option<Peer>,
    /// This controller asks for itself: it shows only its own certificate.
    pub own: bool,
    pub warning: Warning,
    /// The project that the request selects: names are those in it, and other projects are hidden.
    pub project: Option<Name>,
}

impl Caller {
    /// An unknown caller, with the reason.
    pub fn nobody(why: &str) -> Self {
        Self {
            subject: Err(Fault::new(ErrorCode::Unauthenticated, why)),
            name: String::new(),
            via: Via::Nothing,
            from: String::new(),
            correlation: String::new(),
            bearer: None,
            peer: None,
            own: false,
            warning: Warning::default(),
            project: None,
        }
    }

    /// This controller itself.
    pub fn itself(peer: Peer) -> Self {
        Self { subject: Ok(Subject::Controller), peer: Some(peer), own: true, ..Self::nobody("") }
    }

    /// To whom the caller's idempotency keys belong: to the user, whatever token is shown, or else to the name in the certificate.
    pub fn key_owner(&self) -> String {
        match &self.subject {
            Ok(Subject::User { user, .. }) => user.0.simple().to_string(),
            _ => mint::sha256_hex(&self.name)[..OWNER_DIGITS].to_owned(),
        }
    }

    /// Headers for a request that is passed on, so that the receiver decides about the caller as this controller would.
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        if self.own {
            return Vec::new();
        }
        let mut headers = vec![
            (FORWARDED, "1".to_owned()),
            (CORRELATION, self.correlation.clone()),
            (FROM, self.from.clone()),
        ];
        headers
            .extend(self.bearer.as_ref().map(|token| (AUTHORIZATION, format!("Bearer {}", token.expose()))));
        headers.extend(self.peer.as_ref().map(|peer| (CALLER, peer.to_string())));
        headers.extend(self.project.as_ref().map(|project| (PROJECT, project.to_string())));
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text form of a caller can be read back, and has one spelling only.
    #[test]
    fn callers_read_back() {
        for text in ["admin/ada#7", "controller/3#0"] {
            assert_eq!(text.parse::<Peer>().unwrap().to_string(), text);
        }
        for text in
            ["admin/ada", "admin/ada#", "admin/ada#07", "admin/ada#-1", "#7", "admin/a#b#7", "root/x#1", ""]
        {
            assert!(text.parse::<Peer>().is_err(), "{text}");
        }
    }
}
