//! Turns errors of the replicated core and of the image store into public errors.

use std::fmt::Display;

use dunlin_model::causes::chain;
use dunlin_model::fault::ErrorReason;
use dunlin_model::{ErrorCode, Fault};
use dunlin_pki::Refusal;
use dunlin_raft::{MembershipError, ProposeError, ReadError};
use dunlin_state::Rejected;

use crate::blob::BlobError;

/// `apply` has refused a command.
pub fn rejected(rejected: Rejected) -> Fault {
    let fault = Fault { details: rejected.details, ..Fault::new(rejected.code, rejected.message) };
    match rejected.current {
        Some(current) => fault.with_current(*current),
        None => fault,
    }
}

/// A certificate was not accepted.
pub fn unauthenticated(refusal: &Refusal) -> Fault {
    let fault = Fault::new(ErrorCode::Unauthenticated, refusal.to_string());
    if matches!(refusal, Refusal::Revoked(_)) { fault.because(ErrorReason::Revoked) } else { fault }
}

/// A command was not proposed, or its outcome is not known.
pub fn not_proposed(error: &ProposeError) -> Fault {
    let code = match error {
        ProposeError::NotLeader { .. } | ProposeError::TermOver { .. } => ErrorCode::NotLeader,
        ProposeError::TooLarge { .. } => ErrorCode::InvalidArgument,
        ProposeError::Encode(_) => ErrorCode::Internal,
        ProposeError::Deadline { .. } => ErrorCode::Deadline,
        ProposeError::Unavailable | ProposeError::Stopped => ErrorCode::Unavailable,
    };
    Fault::new(code, error.to_string())
}

/// No majority has confirmed that a state is the newest.
pub fn not_read(error: &ReadError) -> Fault {
    let code = match error {
        ReadError::NotLeader { .. } => ErrorCode::NotLeader,
        ReadError::Deadline { .. } | ReadError::Stopped => ErrorCode::Unavailable,
    };
    Fault::new(code, error.to_string())
}

/// The members of the cluster were not changed.
pub fn not_changed(error: &MembershipError) -> Fault {
    let code = match error {
        MembershipError::NotLeader { .. } => ErrorCode::NotLeader,
        MembershipError::InProgress | MembershipError::Refused(_) => ErrorCode::WrongState,
        MembershipError::Invalid(_) => ErrorCode::InvalidArgument,
        MembershipError::Deadline { .. } => ErrorCode::Deadline,
        MembershipError::Stopped => ErrorCode::Unavailable,
    };
    Fault::new(code, error.to_string())
}

/// An error inside this controller.
pub fn internal(error: impl Display) -> Fault {
    Fault::new(ErrorCode::Internal, error.to_string())
}

/// The data of an image could not be stored or read.
pub fn blob(error: &BlobError) -> Fault {
    let code = match error {
        BlobError::DiskFull { .. } => ErrorCode::NoCapacity,
        BlobError::TooLarge { .. } | BlobError::Empty | BlobError::Mismatch { .. } => {
            ErrorCode::InvalidArgument
        }
        BlobError::Incomplete(_) | BlobError::Gap { .. } => ErrorCode::WrongState,
        BlobError::Busy => ErrorCode::Unavailable,
        BlobError::Absent(_) => ErrorCode::NotFound,
        BlobError::Io { .. } => ErrorCode::Internal,
    };
    Fault::new(code, chain(error))
}
