//! Turns orders into messages, and counts the messages of sessions.

use dunlin_proto::v1::{from_agent, to_agent};
use dunlin_proto::{Wire as _, assignments_digest, v1};
use dunlin_service::calls::agents::{Order, Update};
use dunlin_service::metrics;

/// The messages for an order. `known` is the digest of the assignments that the agent has from its last session.
pub(super) fn to_messages(order: Order, known: Option<u64>) -> Vec<to_agent::Message> {
    vec![match order {
        Order::Trust(authorities) => to_agent::Message::Trust(v1::Trust { authorities }),
        Order::CorrelationIds(ids) => {
            let ids = ids.into_iter().map(|(uid, id)| (uid.to_string(), id)).collect();
            to_agent::Message::Threads(v1::Threads { ids })
        }
        Order::Networks(parts) => {
            metrics::SESSION_NETWORK_UPDATES.inc();
            return parts.iter().map(networks).collect();
        }
        Order::Desired(set) => desired((*set).to_wire(), known),
        Order::DesiredDelta(set, unchanged) => delta((*set).to_wire(), unchanged.to_wire()),
    }]
}

fn networks(update: &Update) -> to_agent::Message {
    let (complete, digest) = (update.complete, update.digest);
    let changes =
        update.entries.iter().map(|entry| entry.encoded(v1::NetworkUpdate::encode_change)).collect();
    let message = to_agent::Message::Networks(v1::NetworkUpdate { complete, changes, digest });
    metrics::SESSION_NETWORK_BYTES.add(message.encoded_len() as u64);
    message
}

fn desired(mut set: v1::DesiredSet, known: Option<u64>) -> to_agent::Message {
    if known.is_some_and(|known| known == assignments_digest(&set.assignments)) {
        let unchanged = set.assignments.drain(..).map(|one| one.vm).collect();
        return delta(set, unchanged);
    }
    metrics::SESSION_ASSIGNMENTS.add(set.assignments.len() as u64);
    to_agent::Message::Desired(set)
}

fn delta(set: v1::DesiredSet, unchanged: Vec<String>) -> to_agent::Message {
    metrics::SESSION_ASSIGNMENTS.add(set.assignments.len() as u64);
    to_agent::Message::DesiredDelta(v1::DesiredDelta { set: Some(set), unchanged })
}

/// Adds a message of an agent to the metrics.
pub(super) fn count(message: Option<&from_agent::Message>) {
    let (kind, bytes) = (word(message), message.map_or(0, from_agent::Message::encoded_len));
    metrics::SESSION_MESSAGES.inc(&[kind]);
    metrics::SESSION_BYTES.add(&[kind], bytes as u64);
}

/// A message's name, for the metrics.
const fn word(message: Option<&from_agent::Message>) -> &'static str {
    match message {
        Some(from_agent::Message::Hello(_)) => "hello",
        Some(from_agent::Message::Report(_)) => "report",
        Some(from_agent::Message::Samples(_)) => "samples",
        Some(from_agent::Message::Pong(_)) => "pong",
        Some(from_agent::Message::Capabilities(_)) => "capabilities",
        Some(from_agent::Message::Unmanaged(_)) => "unmanaged",
        Some(from_agent::Message::Lease(_)) => "lease",
        Some(from_agent::Message::RenewLease(_)) => "renew_lease",
        Some(from_agent::Message::Witnessed(_)) => "witnessed",
        Some(from_agent::Message::StopChecked(_)) => "stop_checked",
        Some(from_agent::Message::Flows(_)) => "flows",
        Some(from_agent::Message::Probed(_)) => "probed",
        Some(from_agent::Message::Inspected(_)) => "inspected",
        Some(from_agent::Message::FileMeasured(_)) => "file_measured",
        Some(from_agent::Message::DiskMeasured(_)) => "disk_measured",
        Some(from_agent::Message::PathsFollowed(_)) => "paths_followed",
        Some(from_agent::Message::PoolListed(_)) => "pool_listed",
        None => "unknown",
    }
}
