//! Copies the disks of a migration to its destination: for each of them, a mirror writes to an export there.

use std::time::Duration;

use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Fault, Owner};
use crate::hypervisor::Credentials;
use crate::qemu::command::view;
use crate::qemu::incoming::set_capabilities;
use crate::qemu::moved::mirror;
use crate::qemu::{passes, tls};

/// How long the destination may take to accept a connection. It is tried before QEMU does, because the guest is
/// stopped while QEMU connects.
const REACH_DEADLINE: Duration = Duration::from_secs(3);
/// How long the handshake for a disk may take. It takes milliseconds. If the destination dies during it, QEMU 7.2
/// deadlocks with a thread of its own, and without this limit the guest would be stopped for ever.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);

impl Owner {
    pub(super) async fn mirror_all(&mut self, credentials: Option<Credentials>) -> Result<(), Fault> {
        let Some(outgoing) = self.record.outgoing.clone() else { return Ok(()) };
        // An agent that died during a hand-back may have left the mirrors of the last migration.
        self.clear_mirrors().await;
        let dropped = self.drop_logs_in_the_way().await;
        self.note(dropped);
        let (limits, speed) = (&outgoing.limits, outgoing.limits.bandwidth_mib_s << 20);
        let downtime_ms = passes::first_downtime_ms(&self.qmp, limits.downtime_ms).await?;
        let parameters = json!({ "max-bandwidth": speed, "downtime-limit": downtime_ms });
        // All at once, since none depends on another. All are completed even if one fails, because a key is on disk for a moment.
        let folder = self.shared_folder();
        let (able, set, throttled, sealed) = tokio::join!(
            set_capabilities(&self.qmp, Some(limits)),
            self.qmp.run("migrate-set-parameters", parameters),
            passes::set_throttle(&self.qmp, limits.when_stuck),
            tls::set(&self.qmp, &folder, tls::End::Source, credentials.as_ref()),
        );
        able?;
        set?;
        throttled?;
        sealed?;
        for (node, export) in self.record.local_disks.clone() {
            let (host, port) = split(&outgoing.endpoint.disks)?;
            let mut target = json!({
                "driver": "nbd", "node-name": mirror(&node), "export": export,
                "server": { "type": "inet", "host": host, "port": port },
                "discard": "unmap", "detect-zeroes": "unmap",
            });
            if let Some(credentials) = &credentials {
                target["tls-creds"] = json!(tls::OBJECT);
                target["tls-hostname"] = json!(credentials.peer);
                target["open-timeout"] = json!(HANDSHAKE_DEADLINE.as_secs());
            }
            self.add_node(target).await?;
            let source = if self.record.viewed.contains(&node) { view(&node) } else { node.clone() };
            let job = json!({
                "job-id": mirror(&node), "device": source, "target": mirror(&node), "sync": "full", "speed": speed,
                "copy-mode": "background", "auto-dismiss": false,
            });
            self.qmp.run("blockdev-mirror", job).await?;
        }
        if let Some(outgoing) = &mut self.record.outgoing {
            outgoing.mirrored = true;
        }
        Ok(self.store(false).await?)
    }

    /// Adds a block node. QEMU before 7.0 has no limit for the handshake of NBD, and refuses this option.
    pub(in crate::qemu) async fn add_node(&self, mut target: serde_json::Value) -> Result<(), Fault> {
        match self.qmp.run("blockdev-add", target.clone()).await {
            Err(refused) if refused.to_string().contains("open-timeout") => {}
            done => return Ok(done.map(drop)?),
        }
        if let Some(target) = target.as_object_mut() {
            target.remove("open-timeout");
        }
        Ok(self.qmp.run("blockdev-add", target).await.map(drop)?)
    }

    pub(super) async fn clear_mirrors(&self) {
        for (node, _) in &self.record.local_disks {
            let id = mirror(node);
            // Either may not exist any more.
            let _ = self.qmp.run("job-dismiss", json!({ "id": id })).await;
            let _ = self.qmp.run("blockdev-del", json!({ "node-name": id })).await;
        }
    }
}

/// Splits `ADDRESS:PORT` or `[ADDRESS]:PORT`. The address is returned without brackets, as QEMU wants it.
fn split(endpoint: &str) -> Result<(&str, &str), Fault> {
    let parts =
        endpoint.rsplit_once(':').filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    let refused = || Fault::Refused(format!("the destination's address for disks is invalid: {endpoint:?}"));
    let (host, port) = parts.ok_or_else(refused)?;
    Ok((host.trim_start_matches('[').trim_end_matches(']'), port))
}

/// Checks that the destination accepts connections for disks.
pub(super) async fn reach(endpoint: &str) -> Result<(), Fault> {
    let (host, port) = split(endpoint)?;
    let port = port.parse::<u16>().expect("split has parsed it");
    let refused =
        |why: String| Fault::Refused(format!("cannot reach the destination's disks at {endpoint}: {why}"));
    match timeout(REACH_DEADLINE, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(e)) => Err(refused(e.to_string())),
        Err(_) => Err(refused("no answer".to_owned())),
    }
}
