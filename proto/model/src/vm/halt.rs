//! Why a guest is halted, that is, why its vCPUs are stopped although no user has paused it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Level, Timestamp};

/// Why a VM is halted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum HaltCause {
    /// A disk cannot be written because there is no space left for its file. The VM continues when there is.
    NoSpace,
    /// A disk has failed. The VM continues when it works again.
    IoError,
    /// The hypervisor cannot continue the VM. A reset helps, or a stop and a start.
    InternalError,
    /// The kernel of the guest has crashed, and the process was kept. A reset helps, or a stop and a start.
    Crashed,
    /// The guest has suspended itself to memory. It wakes up by itself, or with `resume`.
    Suspended,
    /// A disk on NFS keeps failing although its server answers, as after the server has dropped the locks of the host. Only a new process
    /// helps.
    LocksLost,
}

impl HaltCause {
    /// The cause as a cluster or a client at that level knows it.
    #[must_use]
    pub fn at(self, level: Level) -> Self {
        if self == Self::LocksLost && level < Level::LOST_LOCKS { Self::IoError } else { self }
    }

    /// Does the guest continue by itself once the problem is solved?
    #[must_use]
    pub const fn is_of_disks(self) -> bool {
        matches!(self, Self::NoSpace | Self::IoError)
    }

    /// Does only a restart of the machine help? Then the restart policy treats the halt as a crash.
    #[must_use]
    pub const fn is_crash(self) -> bool {
        matches!(self, Self::InternalError | Self::Crashed)
    }

    /// What a user can do about it.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::NoSpace => "free some space there; the VM then continues by itself",
            Self::IoError => "repair the disk or the connection to it; the VM then continues by itself",
            Self::InternalError | Self::Crashed => "run `dunlin vm reset`, or stop and start the VM",
            Self::Suspended => "wake it up with `dunlin vm resume`",
            Self::LocksLost => "restart the VM: run `dunlin vm destroy`, then `dunlin vm start`",
        }
    }
}

impl fmt::Display for HaltCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::NoSpace => "NoSpace",
            Self::IoError => "IoError",
            Self::InternalError => "InternalError",
            Self::Crashed => "Crashed",
            Self::Suspended => "Suspended",
            Self::LocksLost => "LocksLost",
        })
    }
}

/// A halt, as reported by a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    /// The cause.
    pub cause: HaltCause,
    /// The same as a sentence, with the name of the disk or the message of the hypervisor.
    pub message: String,
}

impl Halt {
    /// How the message about an error of this disk begins.
    #[must_use]
    pub fn subject(disk: &str) -> String {
        format!("disk {disk}")
    }

    /// Has the guest run out of room on this disk?
    #[must_use]
    pub fn has_filled(&self, disk: &str) -> bool {
        self.cause == HaltCause::NoSpace && self.message.starts_with(&(Self::subject(disk) + " "))
    }
}

/// Why and since when a VM is halted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Halted {
    /// The cause: one word for programs.
    pub cause: HaltCause,
    /// The same as a sentence.
    pub message: String,
    /// When it was halted.
    pub since: Timestamp,
    /// The guest is to wake up, and its host was told so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wake: bool,
}
