//! Errors of the replicated core, sorted by what the caller can do about them.

use std::io;
use std::path::PathBuf;

use dunlin_model::{ClusterId, ControllerId, Invalid};

use super::Member;

/// Why a controller could not start. None of these heals by itself.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration is out of range.
    #[error("invalid raft configuration")]
    Config(#[source] Invalid),
    /// The store could not be opened.
    #[error("cannot open the store")]
    Store(#[from] StoreError),
    /// The transport could not listen.
    #[error("cannot listen for other controllers on {address}")]
    Listen {
        /// The address asked for.
        address: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The core did not start.
    #[error("cannot start the raft core: {0}")]
    Core(String),
}

/// What is wrong with a store, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The folder or a file in it cannot be used.
    #[error("cannot {act} {}", path.display())]
    Io {
        /// What was attempted.
        act: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Another process uses it.
    #[error("{} is in use by another process: only one controller may run on a data directory", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// It belongs to another cluster.
    #[error("{} belongs to cluster {found}, but this controller was started for cluster {wanted}: point it at its own data directory", path.display())]
    ForeignCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster that it belongs to.
        found: ClusterId,
        /// The cluster of this controller.
        wanted: ClusterId,
    },
    /// It belongs to another controller of the cluster.
    #[error("{} belongs to controller {found}, but this is controller {wanted}: point it at its own data directory", path.display())]
    ForeignController {
        /// The data directory.
        path: PathBuf,
        /// The controller that it belongs to.
        found: ControllerId,
        /// This controller.
        wanted: ControllerId,
    },
    /// A newer Dunlin wrote it.
    #[error("{} has format {found}, but this release reads formats up to {known} only: install the newer release", path.display())]
    Newer {
        /// The data directory.
        path: PathBuf,
        /// The format of the store.
        found: u32,
        /// The newest format that this release knows.
        known: u32,
    },
    /// Its content contradicts itself. Nothing is guessed and nothing is dropped.
    #[error(
        "the store in {} is damaged: {what}. The other controllers have everything: remove this controller from the \
         cluster, move the directory away, and add the controller again. If it is the only one, restore a backup",
        path.display()
    )]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The storage engine failed.
    #[error("cannot {act}: {cause}")]
    Engine {
        /// What was attempted.
        act: &'static str,
        /// The engine's error.
        cause: String,
    },
}

/// A controller and where to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its number.
    pub id: ControllerId,
    /// Its endpoints.
    pub member: Member,
}

/// Why a proposal has no outcome. [`ProposeError::is_unknown`] tells whether it may still be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another controller leads, or nobody does at this moment. The command was not and will not be applied.
    #[error("this controller is not the leader{}", leader_hint(leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Leader>,
    },
    /// The term of a fenced proposal is over. The command was not and will not be applied.
    #[error("the leadership has changed: term {term} is over")]
    TermOver {
        /// The term the command was meant for.
        term: u64,
    },
    /// The command is larger than one may be. It was not proposed.
    #[error("the command is {bytes} bytes long; the limit is {limit}")]
    TooLarge {
        /// Its length as JSON.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The command cannot be written as JSON. It was not proposed.
    #[error("cannot encode the command: {0}")]
    Encode(String),
    /// Leadership was lost while the command was on its way: it may or may not be applied.
    #[error("leadership changed while the command was in flight; whether it will be applied is unknown")]
    Unavailable,
    /// No quorum answered in time: it may or may not be applied.
    #[error("no quorum within {millis} ms; whether the command will be applied is unknown")]
    Deadline {
        /// The limit that passed.
        millis: u64,
    },
    /// This controller is stopping: it may or may not be applied.
    #[error("this controller is stopping; whether the command will be applied is unknown")]
    Stopped,
}

impl ProposeError {
    /// A short name of the error for the metrics.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "not leader",
            Self::TermOver { .. } => "term over",
            Self::TooLarge { .. } => "too large",
            Self::Encode(_) => "encode",
            Self::Unavailable => "leader lost",
            Self::Deadline { .. } => "deadline",
            Self::Stopped => "stopped",
        }
    }

    /// Whether the command may have been, or may yet be, applied. When false, it may safely be proposed again.
    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unavailable | Self::Deadline { .. } | Self::Stopped)
    }
}

/// Why a linearizable read has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Nobody is known to lead, or the leader could not be asked.
    #[error("no leader could confirm the read{}", leader_hint(leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Leader>,
    },
    /// No quorum confirmed the leadership in time.
    #[error("no quorum confirmed the read within {millis} ms")]
    Deadline {
        /// The limit that passed.
        millis: u64,
    },
    /// This controller is stopping.
    #[error("this controller is stopping")]
    Stopped,
}

/// Why the membership did not change (as far as is known).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Another controller leads.
    #[error("this controller is not the leader{}", leader_hint(leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Leader>,
    },
    /// An earlier change is not finished.
    #[error("another membership change is in progress")]
    InProgress,
    /// The change is not possible.
    #[error("{0}")]
    Refused(String),
    /// The initial members are not acceptable.
    #[error("invalid initial members")]
    Invalid(#[source] Invalid),
    /// It was not finished in time, but may still be.
    #[error("the membership change was not confirmed within {millis} ms")]
    Deadline {
        /// The limit that passed.
        millis: u64,
    },
    /// This controller is stopping.
    #[error("this controller is stopping")]
    Stopped,
}

/// Why the replicated core has stopped. Unless that was requested, the process must end: it can no longer keep its promises.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// `shutdown` was called.
    #[error("shut down")]
    Asked,
    /// The store, the state machine or the core failed.
    #[error("the replicated core failed: {0}")]
    Failed(String),
}

fn leader_hint(leader: Option<&Leader>) -> String {
    leader.map_or_else(String::new, |leader| format!("; the leader is controller {}", leader.id))
}
