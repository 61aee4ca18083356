//! The replicated core: a log that a quorum of controllers agrees on, and a state machine driven by it.
//!
//! Contains consensus, the store in the data directory, snapshots, and the transport between controllers. It does not know what a command
//! means: everything is generic over a [`Machine`]. Only this crate names openraft and sled, and none of their types leave it.
//!
//! ```text
//!  propose ──> proposer ──pack──> core ──append──> log store ──> writer thread ──> wal, fdatasync
//!                 ^                │  ^                                                │
//!                 │                │  └───────────────── flushed ──────────────────────┘
//!                 │                ├──AppendEntries──> transport ──> other controllers
//!                 │                └──committed──> applier: Machine::apply ──> View (watch channel) ──> readers
//!                 └───outcomes────────────────────────┘      └──> snapshot file
//! ```

mod backlog;
mod client;
mod config;
mod disk;
mod elector;
mod engine;
mod error;
pub mod fleet;
mod handle;
mod identity;
mod log_check;
mod log_memory;
mod log_store;
mod machine;
mod membership;
pub mod metrics;
mod monitor;
mod moves;
mod patience;
mod proposer;
mod reads;
mod record;
mod replica;
mod restore;
mod reversions;
pub mod sealed;
mod server;
mod sled_engine;
mod snapshot;
mod snapshot_transfer;
mod state_machine;
mod stores;
mod threads;
mod types;
mod wal;
mod wire;
mod witness;
mod writer;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod demo_tests;
#[cfg(test)]
mod disk_failure_tests;
#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod store_tests;

pub use config::{Config, Member, SnapshotPolicy, Timers};
pub use error::{Leader, MembershipError, OpenError, ProposeError, ReadError, StopReason, StoreError};
pub use machine::{Machine, Stamp, View};
pub use monitor::Leadership;
pub use replica::{Metrics, Replica};
pub use restore::{replay, restore};
pub use threads::{Threads, yield_to_core};
pub use wire::Wire;
