//! Machines that cannot take part in the cluster although they run: why, and what helps. `doctor` and the machine's own log say the same.

use crate::{Identity, Role};

/// Why a machine is turned away, or stays away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalCause {
    /// Its certificate has expired.
    Expired,
    /// Its certificate was revoked.
    Revoked,
    /// One side does not trust the authority of the other.
    OtherAuthority,
    /// By its clock, the controller's certificate has expired.
    ClockAhead,
    /// Its release does not read the cluster's feature level.
    OldRelease,
    /// It has the identity of another machine.
    Copy,
    /// It is a controller from before the restore of this cluster.
    BeforeRestore,
    /// It is a controller that was restored from a backup of this cluster.
    Restored,
    /// It is a host that has followed a later state of the cluster than the controllers have.
    NewerState,
    /// It is a host with a certificate of the cluster that the state does not have.
    NotInBackup,
}

/// A machine that a controller has lately turned away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Whom its certificate names, which is not proven if the cause is the authority. None: it ended the handshake before it showed one.
    pub identity: Option<Identity>,
    /// Its address.
    pub address: String,
    /// The cause.
    pub cause: RefusalCause,
    /// Time since its last attempt, ms.
    pub age_ms: u64,
}

impl RefusalCause {
    /// What is wrong, as a sentence about the machine.
    #[must_use]
    pub const fn problem(self) -> &'static str {
        match self {
            Self::Expired => "its certificate has expired",
            Self::Revoked => "its certificate was revoked",
            Self::OtherAuthority => "it has another certificate authority than the cluster",
            Self::ClockAhead => {
                "its clock is so far ahead that it takes the controllers' certificates for expired"
            }
            Self::OldRelease => "its release is too old for the cluster's feature level",
            Self::Copy => "it is a copy with the same identity",
            Self::BeforeRestore => "it is from before the restore, and goes on with the old state",
            Self::Restored => "it was restored from a backup of this cluster",
            Self::NewerState => "it has followed a newer state of the cluster than the controllers have",
            Self::NotInBackup => "it has joined after the restored backup was taken",
        }
    }

    /// What to do about a machine of that role. It never involves deleting the data of a host.
    #[must_use]
    pub const fn remedy(self, role: Role) -> &'static str {
        match (self, role) {
            (Self::ClockAhead, _) => "correct its clock, and it reconnects by itself",
            (Self::OldRelease, _) => "install the release of the controllers there; its VMs keep running",
            (Self::Copy, _) => {
                "stop the copy; to use it as a machine of its own, run `dunlin leave --force` there, and join it with a new token"
            }
            (Self::BeforeRestore, _) => {
                "stop it; it stops by itself once most hosts have reported to the restored cluster"
            }
            (Self::Restored, _) => {
                "keep a rehearsal away from the hosts, or use `--new-identity` for it; after a real restore, stop the old controllers"
            }
            (Self::NewerState, _) => {
                "the controllers were set back: unless others still run this cluster, stop them and run `dunlin restore --in-place` on one, again until the host is accepted (see `dunlin manual troubleshooting`). Its VMs keep running"
            }
            (Self::NotInBackup, _) => {
                "before you uncordon hosts, restart its agent with a token from `dunlin token create` in DUNLIN_TOKEN: it may run VMs that the backup places elsewhere"
            }
            (Self::Expired, Role::Controller) => "check the clocks; it renews its certificate by itself",
            (_, Role::Controller) => "replace it with `dunlin controller replace`, or remove it",
            (Self::Expired, _) => {
                "check the clocks; if they are right, restart its agent with a token from `dunlin token create` in DUNLIN_TOKEN. Its VMs keep running"
            }
            (Self::Revoked, _) => {
                "if you trust the machine, restart its agent with a token from `dunlin token create` in DUNLIN_TOKEN; if not, switch it off and remove the host. Until then its VMs keep running"
            }
            (Self::OtherAuthority, _) => {
                "restart its agent with a token from `dunlin token create` in DUNLIN_TOKEN; after a restore, one token serves all hosts. Its VMs keep running"
            }
        }
    }
}
