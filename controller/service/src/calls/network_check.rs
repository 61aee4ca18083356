//! Checks a network: has all hosts send probes at the same time, and compares what they have received.

use std::time::Duration;

use dunlin_model::network::{ETHERNET_MTU, HostCheck, NetworkCheck, ProbeRequest, ProbeResponse};
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Kind, Name, Object};
use dunlin_state::State;
use dunlin_state::rights::Scope;
use futures_util::future::join_all;

use super::node::Node;
use super::{access, reads};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::mint;

/// How long a check may take as a whole.
pub const CHECK_DEADLINE: Duration = Duration::from_secs(30);
/// How long a host may take: it sends for five seconds, after it has set the network up.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Most missing hosts that are named for one host, so that the result does not grow with the square of the cluster.
const MISSING_MAX: usize = 8;

pub(super) async fn check_here(node: &Node, caller: &Caller, text: &str) -> Result<NetworkCheck, Fault> {
    let view = node.replica.read();
    access::authorise(node, caller, &view, (Verb::Operate, Kind::Host, Scope::Fleet), "check_network")?;
    let network = match &**reads::visible(node, caller, &view, (Kind::Network, text), "check")? {
        Object::Network(network) if !network.spec.host_defined => network,
        _ => {
            return Err(Fault::new(
                ErrorCode::Unsupported,
                format!("network {text} is defined by agents; only managed networks can be checked"),
            ));
        }
    };
    let (name, nonce) = (&network.metadata.name, mint::nonce());
    node.audit
        .note(Entry::of(caller, "check").about("Network", name.as_str(), None).with_outcome("ok"))
        .await;
    let hosts = view.hosts_of_network(network);
    let count = u16::try_from(hosts.len()).unwrap_or(u16::MAX);
    let probes = (0..count).zip(hosts).map(|(position, (host, state))| {
        let (view, request) = (&view, ProbeRequest { network: name.clone(), nonce, position, hosts: count });
        async move {
            let response = if state.problem.is_empty() {
                probe(node, view, &host, request).await
            } else {
                Err(state.problem)
            };
            (host, response)
        }
    });
    Ok(compare(&join_all(probes).await, network.status.mtu.unwrap_or(ETHERNET_MTU)))
}

async fn probe(
    node: &Node,
    state: &State,
    host: &Name,
    request: ProbeRequest,
) -> Result<ProbeResponse, String> {
    let uid = state.host_named(host).ok_or("it was removed")?.metadata.uid;
    let agent = node.sessions.agent(&(uid, host.to_string())).map_err(|fault| fault.message)?;
    let response = tokio::time::timeout(PROBE_TIMEOUT, agent.probe(host.as_str(), request)).await;
    response.map_err(|_| "its agent did not respond in time")?.map_err(|fault| fault.message)
}

/// `responses` are in the order of their positions.
fn compare(responses: &[(Name, Result<ProbeResponse, String>)], mtu: u16) -> NetworkCheck {
    let mut check = NetworkCheck { passed: true, mtu, ..NetworkCheck::default() };
    for (host, response) in responses {
        let mut result = HostCheck::default();
        match response {
            Err(problem) => result.problem.clone_from(problem),
            Ok(ProbeResponse { largest_bytes, firewall, blocked, remedies }) => {
                let senders = responses
                    .iter()
                    .zip(largest_bytes)
                    .filter(|((sender, sent), _)| sender != host && sent.is_ok());
                let (arrived, lost): (Vec<_>, Vec<_>) = senders.partition(|(_, bytes)| **bytes > 0);
                result.received_from = u32::try_from(arrived.len()).unwrap_or(u32::MAX);
                result.mtu = arrived.iter().map(|(_, bytes)| **bytes).min();
                result.missing =
                    lost.iter().take(MISSING_MAX).map(|((sender, _), _)| sender.clone()).collect();
                result.firewall.clone_from(firewall);
                result.blocked.clone_from(blocked);
                result.remedies.clone_from(remedies);
            }
        }
        check.passed &= result.problem.is_empty()
            && result.missing.is_empty()
            && result.blocked.is_empty()
            && result.mtu.is_none_or(|passed| passed >= mtu);
        check.hosts.insert(host.clone(), result);
    }
    check
}
