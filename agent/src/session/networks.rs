//! Managed networks in an open session: the connections of migrating guests, and this host's part in checks.

use std::sync::Arc;

use dunlin_model::network::ProbeResponse;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::{Wire as _, read, v1};
use tokio::sync::mpsc;

use crate::host::Host;

/// Sends the connections of guests that leave, until the session has ended.
pub(super) async fn uplink(host: &Host, outgoing: &mpsc::Sender<v1::FromAgent>) {
    let mut departures = host.departures.subscribe();
    loop {
        let Ok((migration, vm)) = departures.recv().await else { continue };
        let flows = host.networks.managed.export_flows(vm).await;
        let flows =
            flows.inspect_err(|error| tracing::warn!(%vm, %error, "could not read the guest's connections"));
        let flows = v1::Flows {
            migration: migration.to_wire(),
            vm: vm.to_wire(),
            flows: flows.unwrap_or_default().to_wire(),
        };
        if !flows.flows.is_empty()
            && outgoing.send(v1::FromAgent { message: Some(Up::Flows(flows)) }).await.is_err()
        {
            return;
        }
    }
}

/// Takes over the connections of a guest that arrives, beside the session.
pub(super) fn import(host: &Arc<Host>, message: v1::Flows) {
    // The leader has read both before.
    let (Ok(vm), Ok(flows)) = (read(message.vm, "vm"), read(message.flows, "flows")) else { return };
    let own = Arc::clone(host);
    host.spawn(async move {
        if let Err(error) = own.networks.managed.import_flows(vm, flows).await {
            tracing::warn!(%vm, %error, "could not take over all connections of the guest");
        }
    });
}

/// Takes part in a check, beside the session.
pub(super) fn probe(
    host: &Arc<Host>,
    v1::Probe { id, request }: v1::Probe,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let (own, outgoing) = (Arc::clone(host), outgoing.downgrade());
    host.spawn(async move {
        let probed = match send_probes(&own, request).await {
            Ok(response) => v1::Probed { id, response: Some(response.into()), error: String::new() },
            Err(error) => v1::Probed { id, response: None, error },
        };
        if let Some(outgoing) = outgoing.upgrade() {
            // The leader reports a host that does not respond.
            let _ = outgoing.send(v1::FromAgent { message: Some(Up::Probed(probed)) }).await;
        }
    });
}

async fn send_probes(host: &Host, request: Option<v1::ProbeRequest>) -> Result<ProbeResponse, String> {
    let request = read(request, "request").map_err(|e| e.to_string())?;
    host.networks.managed.probe(&request).await.map_err(|e| e.to_string())
}
