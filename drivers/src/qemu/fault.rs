//! The errors of the QEMU driver, and their conversion into [`DriverError`].

use std::path::PathBuf;

use dunlin_model::Name;
use dunlin_model::causes::chain;
use thiserror::Error;

use super::fail;
use super::qmp::QmpError;
use crate::DriverError;
use crate::error::DriverErrorKind;
use crate::run_dir::RecordError;

/// Why a verb cannot be carried out.
#[derive(Debug, Error)]
pub(super) enum Fault {
    #[error(transparent)]
    Qmp(#[from] QmpError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Busy(String),
    #[error("disk {0} is being backed up")]
    BackedUp(Name),
    #[error("{0}")]
    NotYet(String),
    #[error("{verb} {path}")]
    File {
        verb: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl Fault {
    pub(super) fn of(&self, verb: &'static str) -> DriverError {
        let kind = match self {
            Self::Qmp(QmpError::Refused { .. } | QmpError::Malformed(_)) | Self::Refused(_) => {
                DriverErrorKind::Refused
            }
            Self::Qmp(QmpError::Deadline { .. }) => DriverErrorKind::Deadline,
            Self::Qmp(QmpError::Closed(_)) | Self::Record(_) | Self::File { .. } | Self::NotYet(_) => {
                DriverErrorKind::Transient
            }
            Self::Busy(_) => DriverErrorKind::Busy,
            Self::BackedUp(_) => DriverErrorKind::InUse,
        };
        fail(verb, kind, chain(self))
    }
}
