//! The error of all drivers: which verb failed, how, and the hypervisor's own message.

use dunlin_model::capabilities::{DriverName, NOT_SUPPORTED};
use thiserror::Error;

/// The kind of an error, which says what the caller can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverErrorKind {
    /// No such guest, or its process is gone.
    NotFound,
    /// Another operation is under way for this guest, or a port or file is in use.
    Busy,
    /// A backup reads the disk. The verb works once that has ended, which may take hours.
    InUse,
    /// This driver has no such verb, or cannot carry it out.
    Unsupported,
    /// It may succeed when it is tried again.
    Transient,
    /// The hypervisor refused, or the state of the guest does not allow it. Trying again does not help.
    Refused,
    /// There was no answer within the verb's deadline.
    Deadline,
}

/// The error of a verb of a driver.
#[derive(Clone, Debug, Error)]
#[error("{driver} {verb}: {message}")]
pub struct DriverError {
    /// The driver that failed.
    pub driver: DriverName,
    /// The verb that failed, such as `start`.
    pub verb: &'static str,
    /// The kind of the error.
    pub kind: DriverErrorKind,
    /// What went wrong: the hypervisor's own message, where there is one.
    pub message: String,
}

impl DriverError {
    /// A failure of `verb`.
    pub fn new(
        driver: DriverName,
        verb: &'static str,
        kind: DriverErrorKind,
        message: impl Into<String>,
    ) -> Self {
        Self { driver, verb, kind, message: message.into() }
    }

    /// The error of a verb that the driver does not have.
    #[must_use]
    pub fn unsupported(driver: DriverName, verb: &'static str) -> Self {
        Self::new(driver, verb, DriverErrorKind::Unsupported, NOT_SUPPORTED)
    }
}
