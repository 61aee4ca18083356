//! Sessions of agents, on the leader: what agents report, and what they are told.
//!
//! ```text
//!  Hello --open--> HostSession: reports, samples, capabilities in; orders out, when `notify` wakes it or time has passed
//! ```
//! The face that holds the connection defines the messages.

mod capabilities;
mod certify;
mod hello;
mod host_session;
mod leftovers;
mod notify;

use std::time::Duration;

pub use certify::{EndAsked, EndCertificate, certify_migration};
pub use dunlin_reconcile::network_feed::Update;
pub use hello::{Hello, Opened, open};
pub use host_session::{End, HostSession, Order};
pub use leftovers::find_leftovers;
pub use notify::notify;

use super::Node;

/// How long an agent waits to be told the new leader: as long as an election takes. After that it looks for the leader itself.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);

/// The endpoint of the new leader, for agents of a controller that no longer leads. Empty if none is known soon.
pub async fn successor(node: &Node) -> String {
    let mut leadership = node.replica.leadership();
    let this = node.config.id;
    let leads = leadership.wait_for(|now| now.is_me || now.leader.as_ref().is_some_and(|is| is.id != this));
    let known = tokio::select! {
        found = tokio::time::timeout(SUCCESSOR_WAIT, leads) => found.is_ok_and(|found| found.is_ok()),
        () = node.closing.cancelled() => false,
    };
    if known { node.leader_endpoint().unwrap_or_default() } else { String::new() }
}
