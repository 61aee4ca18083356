//! Copies the disks of a migration to its destination: for each of them, a mirror writes to an export there.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{COMMAND_DEADLINE, Fault, Job, Owner, RETRY_EVERY};
use crate::hypervisor::Credentials;
use crate::qemu::command::view;
use crate::qemu::incoming::set_capabilities;
use crate::qemu::moved::mirror;
use crate::qemu::qmp::QmpError;
use crate::qemu::{passes, tls};

/// How long the destination may take to accept a connection. It is tried before QEMU does, because the guest is
/// stopped while QEMU connects.
const REACH_DEADLINE: Duration = Duration::from_secs(3);
/// How long the handshake for a disk may take. It takes milliseconds. If the destination dies during it, QEMU 7.2
/// deadlocks with a thread of its own, and without this limit the guest would be stopped for ever.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);
/// A mirror that copies for this long without getting further does not keep up with the guest.
const BEHIND_AFTER: Duration = Duration::from_secs(20);
/// QEMU's copy modes.
const BACKGROUND: &str = "background";
const WRITE_BLOCKING: &str = "write-blocking";

/// What a mirror has had left to copy.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The least so far, bytes, and when that was.
    least: Option<(u64, Instant)>,
    copied_bytes: u64,
    is_behind: bool,
}

impl Backlog {
    /// True once: when a mirror still copies, but has not reduced its backlog for [`BEHIND_AFTER`].
    fn falls_behind(&mut self, (copied_bytes, total_bytes): (u64, u64), now: Instant) -> bool {
        if self.is_behind || std::mem::replace(&mut self.copied_bytes, copied_bytes) == copied_bytes {
            return false;
        }
        let left = total_bytes.saturating_sub(copied_bytes);
        match self.least {
            Some((least, since)) if left >= least => self.is_behind = now - since > BEHIND_AFTER,
            _ => self.least = Some((left, now)),
        }
        self.is_behind
    }
}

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
            // With `top` QEMU neither writes zeros to the target first, nor copies backing files.
            let skips_holes =
                outgoing.endpoint.blank_disks.contains(&export) && self.is_one_layer(&node).await?;
            self.mirror(&node, if skips_holes { "top" } else { "full" }, BACKGROUND).await?;
        }
        self.set_mirrored(true).await
    }

    async fn is_one_layer(&self, node: &str) -> Result<bool, Fault> {
        let nodes = self.qmp.run("query-named-block-nodes", json!({ "flat": true })).await?;
        let is_it = |one: &Value| {
            one["node-name"] == node && one["drv"] == "qcow2" && one.get("backing_file").is_none()
        };
        Ok(nodes.as_array().into_iter().flatten().any(is_it))
    }

    async fn mirror(&self, node: &str, sync: &str, mode: &str) -> Result<(), Fault> {
        let speed = self.record.outgoing.as_ref().map_or(0, |outgoing| outgoing.limits.bandwidth_mib_s << 20);
        let source =
            if self.record.viewed.iter().any(|one| one == node) { view(node) } else { node.to_owned() };
        let job = json!({
            "job-id": mirror(node), "device": source, "target": mirror(node), "sync": sync, "speed": speed,
            "copy-mode": mode, "auto-dismiss": false,
        });
        Ok(self.qmp.run("blockdev-mirror", job).await.map(drop)?)
    }

    async fn set_mirrored(&mut self, mirrored: bool) -> Result<(), Fault> {
        self.record.outgoing.iter_mut().for_each(|outgoing| outgoing.mirrored = mirrored);
        Ok(self.store(false).await?)
    }

    /// Has the guest's writes wait for the destination, on each disk whose mirror does not keep up with them. Not from the start:
    /// then a destination that hangs would stall the disks of any guest.
    pub(super) async fn converge_mirrors(&mut self, jobs: &[Job]) -> Result<(), Fault> {
        for (node, _) in self.record.local_disks.clone() {
            let job = jobs.iter().find(|job| job.id == mirror(&node) && !job.is_ready);
            let Some((job, sending)) = job.zip(self.sending.as_mut()) else { continue };
            if !sending.backlogs.entry(node.clone()).or_default().falls_behind(job.bytes, Instant::now()) {
                continue;
            }
            tracing::info!(vm = %self.record.vm, node, "the guest writes as fast as its disk is copied; its writes wait for the copy now");
            let change = json!({ "id": job.id, "type": "mirror", "copy-mode": WRITE_BLOCKING });
            match self.qmp.run("block-job-change", change).await {
                Err(QmpError::Refused { class, .. }) if class == "CommandNotFound" => {
                    self.restart_mirror(&node).await?;
                }
                changed => drop(changed?),
            }
        }
        Ok(())
    }

    /// QEMU before 8.2 cannot change the mode of a mirror.
    async fn restart_mirror(&mut self, node: &str) -> Result<(), Fault> {
        self.set_mirrored(false).await?;
        self.qmp.run("block-job-cancel", json!({ "device": mirror(node), "force": true })).await?;
        let deadline = Instant::now() + COMMAND_DEADLINE;
        while let Err(busy) = self.qmp.run("job-dismiss", json!({ "id": mirror(node) })).await {
            if Instant::now() > deadline {
                return Err(busy.into());
            }
            sleep(RETRY_EVERY).await;
        }
        self.mirror(node, "full", WRITE_BLOCKING).await?;
        self.set_mirrored(true).await
    }

    /// Adds a block node. QEMU before 7.0 has no limit for the handshake of NBD, and refuses this option.
    pub(in crate::qemu) async fn add_node(&self, mut target: Value) -> Result<(), Fault> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mirror_that_copies_in_vain_falls_behind() {
        let seconds = |bytes: fn(u64) -> (u64, u64)| -> Vec<u64> {
            let (mut backlog, start) = (Backlog::default(), Instant::now());
            (0..99).filter(|s| backlog.falls_behind(bytes(*s), start + Duration::from_secs(*s))).collect()
        };
        assert_eq!(seconds(|s| (s, s.max(10) + 5)), [31]);
        assert!(seconds(|s| (2 * s, 500 + s)).is_empty(), "it gains on the guest");
        assert!(seconds(|s| (s.min(3), 500 + s)).is_empty(), "its destination hangs");
    }
}
