//! The handle of the consensus core, which runs with this crate's state machine.

use openraft::async_runtime::WatchReceiver as _;

use super::Machine;
use super::state_machine::Applier;
use super::types::{RaftMetrics, Types};

pub(super) type Raft<M> = openraft::Raft<Types, Applier<M>>;

/// A copy of the core's present metrics.
pub(super) fn metrics_of<M: Machine>(raft: &Raft<M>) -> RaftMetrics {
    raft.metrics().borrow_watched().clone()
}
