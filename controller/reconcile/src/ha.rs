//! High availability: which leases hosts have confirmed, when a silent host is fenced, and in which order VMs are restarted.

pub(crate) mod confirm;
mod monitor;
pub(crate) mod order;
pub(crate) mod restart;
pub(crate) mod storage;

pub use monitor::{Action, BOOT_MS, Monitor};
