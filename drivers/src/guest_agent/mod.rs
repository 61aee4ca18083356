//! A client for the guest agent (qemu-guest-agent), over the host's end of its channel.
//!
//! ```text
//! verbs --> Channel --asks--> one task: sync, command, answer --> unix socket --> QEMU --> the guest
//!                                   `--> wire: cuts the input into answers and parses them
//! ```
//! Guests are not trusted. Their answers are limited in length, number and time, parsed into types, and freed of
//! characters that would affect a terminal ([`wire`]). Each question begins with a sync, so that no earlier or
//! invented answer is taken for its own. Source: qga/qapi-schema.json of QEMU.

mod channel;
mod freeze;
pub(crate) mod online;
mod verbs;
pub mod wire;

use std::time::Duration;

use thiserror::Error;

pub(crate) use channel::Channel;

use crate::DriverError;
use crate::error::DriverErrorKind;
use dunlin_model::capabilities::DriverName;

/// Deadline of an answer. A guest agent needs milliseconds, or a second in a busy guest without KVM.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// Deadline of a freeze, for which the guest has to write everything that it has cached.
const FREEZE_DEADLINE: Duration = Duration::from_secs(30);

/// Why a guest agent has not done what it was asked.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AgentError {
    /// It has returned this error.
    #[error("error from the guest agent: {0}")]
    Refused(String),
    /// It does not know this command.
    #[error("the guest agent does not support {0}")]
    Unknown(String),
    /// This command is disabled in its configuration, or not possible in this guest.
    #[error("{0} is disabled in the guest agent: see its configuration in the guest")]
    Disabled(String),
    /// There was no answer in time.
    #[error("the guest agent does not answer")]
    Silent,
    /// It has sent something that is no answer.
    #[error("invalid response from the guest agent: {0}")]
    Invalid(String),
    /// The guest's file systems are frozen. Until they are thawed, it accepts no other commands.
    #[error("the guest's file systems are frozen, and its agent does not answer until they are thawed")]
    Frozen,
    /// Its channel is closed, because the process of the guest has ended.
    #[error("the guest agent channel is closed: {0}")]
    Closed(String),
    /// The time limit of the freeze could not be set up, so nothing was frozen.
    #[error("could not set up the freeze timeout: {0}")]
    NoFreezeLimit(String),
}

impl AgentError {
    pub(crate) fn of(&self, driver: DriverName, verb: &'static str) -> DriverError {
        let kind = match self {
            Self::Refused(_) | Self::Invalid(_) => DriverErrorKind::Refused,
            Self::Unknown(_) | Self::Disabled(_) => DriverErrorKind::Unsupported,
            Self::Silent => DriverErrorKind::Deadline,
            Self::Frozen => DriverErrorKind::Busy,
            Self::Closed(_) | Self::NoFreezeLimit(_) => DriverErrorKind::Transient,
        };
        DriverError::new(driver, verb, kind, self.to_string())
    }
}
