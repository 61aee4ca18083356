//! Errors of commands, with their exit statuses.

use dunlin_client::{ContextError, Error as ClientError};
use dunlin_drivers::import::ImportError;
use dunlin_model::fault::Details;
use dunlin_model::{ErrorCode, Fault, Invalid};
use dunlin_pki::{FileError, PkiError};
use thiserror::Error;

/// Exit status of errors without a public code.
pub const EXIT_OTHER: u8 = 1;
/// Exit status if `--wait` ends without the expected result.
pub const EXIT_WAIT: u8 = 12;

/// Exit status of `diff` if there are differences.
pub const EXIT_DIFFERS: u8 = 13;

/// Exit status of `doctor` if it finds a problem.
pub const EXIT_SICK: u8 = 17;

/// Why a command failed.
#[derive(Debug, Error)]
pub enum Failure {
    /// The cluster has refused the request, or could not be reached.
    #[error("{0}")]
    Fleet(#[from] Fault),
    /// An argument or a file is invalid.
    #[error("{0}")]
    Invalid(#[from] Invalid),
    /// There is no usable context.
    #[error("{}", advised(.0))]
    Context(#[from] ContextError),
    /// There is no current context, for this reason.
    #[error("{}: {}", ContextError::Nowhere, .0)]
    NoContext(&'static str),
    /// `--wait` has ended without the expected result.
    #[error("{0}")]
    Wait(String),
    /// `diff` has found differences.
    #[error("{0}")]
    Differs(String),
    /// `doctor` has found a problem.
    #[error("{0}")]
    Sick(String),
    /// A program in a guest has ended with this status.
    #[error("the program ended with status {0}")]
    Ended(u8),
    /// A file or device of this machine could not be read or written.
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    /// A daemon or a local cluster could not be started.
    #[error("{0}")]
    Local(String),
}

impl Failure {
    /// The data of a refusal, without the hint, which the message has.
    #[must_use]
    pub fn details(&self) -> Details {
        match self {
            Self::Fleet(fault) => Details { hint: None, ..Details::clone(&fault.details) },
            Self::Invalid(invalid) => invalid.clone().into(),
            _ => Details::default(),
        }
    }
    /// For `map_err`: adds what was being done.
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// The exit status. The table is in docs/errors.md.
    pub fn exit(&self) -> u8 {
        match self {
            Self::Fleet(fault) => fault.code.exit(),
            Self::Invalid(_) => ErrorCode::InvalidArgument.exit(),
            Self::Context(_) | Self::NoContext(_) => ErrorCode::InvalidArgument.exit(),
            Self::Wait(_) => EXIT_WAIT,
            Self::Differs(_) => EXIT_DIFFERS,
            Self::Sick(_) => EXIT_SICK,
            Self::Ended(status) => *status,
            Self::Io { .. } | Self::Local(_) => EXIT_OTHER,
        }
    }

    /// The public error code, if there is one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Fleet(fault) => Some(fault.code),
            Self::Invalid(_) => Some(ErrorCode::InvalidArgument),
            _ => None,
        }
    }
}

/// Which command or option solves a problem with the context.
fn advised(error: &ContextError) -> String {
    let advice = match error {
        ContextError::Taken { .. } => ": choose another name, or replace it with --force",
        ContextError::TakenBeside { .. } => {
            ": choose another name, give this context file a folder of its own, or replace them with --force"
        }
        ContextError::Nowhere => {
            ": give --endpoint, set DUNLIN_ENDPOINT, or create a context with `dunlin admin enroll` or `dunlin context join`"
        }
        _ => "",
    };
    format!("{error}{advice}")
}

/// The error for users without an identity. Without a trusted authority no connection is tried.
fn nobody() -> Fault {
    let message = "you have no certificate or login for these controllers: create a context with `dunlin context join NAME URL... --token TOKEN`, log in with `dunlin \
                   login USER --controller URL --authority FINGERPRINT`, or run `dunlin admin enroll --data-dir DIR` on a controller machine";
    Fault::new(ErrorCode::Unauthenticated, message)
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Fleet(fault) => fault.into(),
            ClientError::Invalid(invalid) => invalid.into(),
            ClientError::Context(error) => error.into(),
            ClientError::File(error) => error.into(),
            ClientError::Pki(error) => error.into(),
            ClientError::NoIdentity => nobody().into(),
            missed @ (ClientError::Missed { .. } | ClientError::Late { .. }) => {
                Self::Wait(missed.to_string())
            }
        }
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Invalid(invalid) => invalid.into(),
            ImportError::Io { what, source } => Self::Io { what, source },
        }
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        Self::Local(error.to_string())
    }
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        Self::Local(error.to_string())
    }
}
