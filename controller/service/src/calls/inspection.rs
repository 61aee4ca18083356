//! Passes a request for the disks, network interfaces or logs of a host on to its agent.

use dunlin_model::inspection::{HostDetails, HostPart, InspectHostRequest, LOG_LINES, LOG_LINES_MAX};
use dunlin_model::invalid::in_range;
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, HostId, Kind, Level};
use dunlin_state::rights::Scope;

use super::node::Node;
use super::{access, names};
use crate::caller::Caller;

pub(super) async fn inspect_here(
    node: &Node,
    caller: &Caller,
    request: &InspectHostRequest,
) -> Result<HostDetails, Fault> {
    // Logs are about the VMs of all projects, and about whatever else runs on the host.
    let verb =
        if matches!(request.part, HostPart::Log | HostPart::Journal) { Verb::Operate } else { Verb::Read };
    let view = node.replica.read();
    access::authorise(node, caller, &view, (verb, Kind::Host, Scope::Fleet), &request.host)?;
    let lines = if request.lines == 0 { LOG_LINES } else { request.lines };
    in_range("lines", lines.into(), 1..=LOG_LINES_MAX.into())?;
    let host = names::find(&view, Kind::Host, &request.host)?;
    let (uid, name) = (HostId(host.uid()), host.name().as_str());
    if node.sessions.level(uid).is_some_and(|level| level < Level::HOST_INSPECTION) {
        return Err(Fault::new(
            ErrorCode::Unsupported,
            format!("the agent on host {name} is too old to be inspected: upgrade it"),
        ));
    }
    let request = InspectHostRequest { lines, ..request.clone() };
    let found = async { node.sessions.agent(&(uid, name.to_owned()))?.inspect(name, request).await };
    // Clients would retry `unavailable` until their deadline, which does not help with a host that is down.
    found.await.map_err(|fault| Fault::new(ErrorCode::WrongState, fault.message))
}
