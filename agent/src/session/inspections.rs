//! Responds to the leader's requests to inspect this host.

use std::sync::Arc;

use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::{read, v1};
use tokio::sync::mpsc;

use crate::host::Host;
use crate::inspection::inspect;

pub(super) fn respond(
    host: &Arc<Host>,
    v1::Inspect { id, request }: v1::Inspect,
    outgoing: &mpsc::Sender<v1::FromAgent>,
) {
    let outgoing = outgoing.downgrade();
    host.spawn(async move {
        let found = match read(request, "request") {
            Ok(request) => inspect(&request).await.map_err(|error| error.to_string()),
            Err(invalid) => Err(invalid.to_string()),
        };
        let inspected = match found {
            Ok(found) => v1::Inspected { id, response: Some(found.into()), error: String::new() },
            Err(error) => v1::Inspected { id, response: None, error },
        };
        if let Some(outgoing) = outgoing.upgrade() {
            // If the session has ended, so has the request.
            let _ = outgoing.send(v1::FromAgent { message: Some(Up::Inspected(inspected)) }).await;
        }
    });
}
