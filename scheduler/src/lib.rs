//! The scheduler: chooses hosts for VMs, by pure functions over a snapshot of the cluster.
//!
//! Contains filters, scores, and the reasons for both. It does not know the replicated state, and uses no clock, randomness or I/O. The
//! caller builds a [`Snapshot`], calls [`place`], and proposes the result, which `apply` checks again.
//!
//! ```text
//! Snapshot + Request -> filters (each with a reason) -> scores -> Decision { host, explain }
//!
//! decision::place   evaluates all hosts, gives all reasons    Placer::place   the same host, at a cost that does not grow
//! spare             the same, with room reserved for failures
//! group             a batch, or a gang: all or none           make_room       migrations that make room for a VM
//! simulate          replays the placement of many VMs         replay          measured load, over time
//!
//! balance           lowers overload, in waves                 consolidate     empties hosts, to switch them off
//! evacuate          empties hosts, with a proof               admit           can any k hosts fail?
//! maintenance       which hosts can be out at once            reserve         are the hosts that are on enough?
//! baseline          the best CPU model of all hosts
//! distrust, history which loads to trust, what has helped     habit           the expected demand of a VM
//! ganeti            reads its files, calculates its score, and lowers it
//! ```

pub mod admit;
pub mod balance;
pub mod baseline;
pub mod budget;
pub mod consolidate;
pub mod cost;
pub mod decision;
pub mod distrust;
pub mod evacuate;
pub mod explain;
pub mod filter;
pub mod ganeti;
pub mod group;
mod habit;
pub mod history;
pub mod input;
pub mod maintenance;
pub mod make_room;
pub mod place;
pub mod policy;
mod queued;
pub mod reason;
pub mod replay;
pub mod request;
pub mod reserve;
pub mod score;
pub mod simulate;
pub mod snapshot;
pub mod spare;
pub mod waves;

pub use baseline::{Baseline, baseline};
pub use decision::{Decision, Refusal, Scored, place, why_not};
pub use explain::{No, Remedy, remedies};
pub use place::{Pick, Placer};
pub use policy::{Policy, Term};
pub use reason::Reason;
pub use request::Request;
pub use snapshot::{HostIdx, Location, Pin, Snapshot, VmIdx};
pub use spare::{Standby, keep_spare, place_with_spare, why_not_spare};

#[cfg(test)]
mod balance_tests;
#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod place_tests;
#[cfg(test)]
mod plan_tests;
#[cfg(test)]
mod tests;
