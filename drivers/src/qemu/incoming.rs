//! The destination of a migration: the addresses on which it listens, the exports of its disks, and what is needed
//! before the guest may run.

use std::collections::BTreeSet;
use std::net::TcpListener;

use dunlin_model::Name;
use dunlin_model::migration::{Endpoint, MigrationLimits, WhenStuck};
use dunlin_model::observed::EndCause;
use dunlin_model::vm::DiskFormat;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::outgoing::SETTLE_DEADLINE;
use super::owner::{Owner, RETRY_EVERY};
use super::qmp::{Qmp, QmpError};
use super::shared_folder::SharedFolder;
use super::{confinement, tls};
use crate::hypervisor::{LaunchDisk, Terms};
use crate::{disk_file, on_own_thread};

/// Connections for each exported disk: one for the mirror, and one with which the source tests whether the destination can be reached.
const CONNECTIONS_PER_DISK: usize = 2;

/// Sets the capabilities that must be the same at both ends: those for a migration with these limits, or for memory in a file (`None`).
pub(super) async fn set_capabilities(qmp: &Qmp, moves: Option<&MigrationLimits>) -> Result<(), Fault> {
    let streams = moves.map_or(1, |limits| limits.streams);
    let fetches = moves.is_some_and(|limits| limits.when_stuck == WhenStuck::PostCopy);
    let switches = [
        ("events", true),
        ("pause-before-switchover", moves.is_some()),
        ("multifd", streams > 1),
        ("postcopy-ram", fetches),
    ];
    let all = switches.map(|(name, state)| json!({ "capability": name, "state": state }));
    qmp.run("migrate-set-capabilities", json!({ "capabilities": all })).await?;
    if streams > 1 {
        qmp.run("migrate-set-parameters", json!({ "multifd-channels": streams })).await?;
    }
    Ok(())
}

/// Sets the capabilities of a destination. QEMU refuses post-copy if it may not handle page faults.
async fn prepare_to_receive(qmp: &Qmp, limits: &MigrationLimits) -> Result<(), Fault> {
    match set_capabilities(qmp, Some(limits)).await {
        Err(Fault::Qmp(QmpError::Refused { .. })) if limits.when_stuck == WhenStuck::PostCopy => {
            confinement::allow_userfaultfd();
            set_capabilities(qmp, Some(limits)).await
        }
        result => result,
    }
}

/// Listens for disks and memory on ports that the kernel chooses. With TLS, only the source can connect.
pub(super) async fn listen(
    qmp: &Qmp,
    folder: &SharedFolder,
    address: &str,
    disks: &[(String, Name)],
    terms: &Terms,
) -> Result<Endpoint, Fault> {
    let (able, sealed) = tokio::join!(
        prepare_to_receive(qmp, &terms.limits),
        tls::set(qmp, folder, tls::End::Destination, terms.tls.as_ref()),
    );
    able.and(sealed)?;
    let is_sealed = terms.tls.is_some();
    let disks_at =
        if disks.is_empty() { String::new() } else { export(qmp, address, disks, is_sealed).await? };
    let host = bracketed(address);
    qmp.run("migrate-incoming", json!({ "uri": format!("tcp:{host}:0") })).await?;
    let answer = qmp.run("query-migrate", json!({})).await?;
    let port = answer["socket-address"][0]["port"].as_str();
    let port =
        port.ok_or_else(|| Fault::Refused(format!("QEMU did not report its listening address: {answer}")))?;
    Ok(Endpoint { memory: format!("tcp:{host}:{port}"), disks: disks_at, blank_disks: Default::default() })
}

/// Exports the disks for the mirrors of the source. The socket is created here, because QEMU does not tell which port it has chosen.
async fn export(
    qmp: &Qmp,
    address: &str,
    disks: &[(String, Name)],
    is_sealed: bool,
) -> Result<String, Fault> {
    let bare = address.trim_start_matches('[').trim_end_matches(']');
    let bind = || {
        let listener = TcpListener::bind((bare, 0))?;
        let port = listener.local_addr()?.port();
        std::io::Result::Ok((listener, port))
    };
    let (listener, port) = bind().map_err(|e| Fault::Refused(format!("cannot listen on {address}: {e}")))?;
    qmp.give("disks", listener.into()).await?;
    let connections = disks.len() * CONNECTIONS_PER_DISK;
    let mut server =
        json!({ "addr": { "type": "fd", "data": { "str": "disks" } }, "max-connections": connections });
    if is_sealed {
        server["tls-creds"] = json!(tls::OBJECT);
        server["tls-authz"] = json!(tls::PEER);
    }
    qmp.run("nbd-server-start", server).await?;
    for (node, name) in disks {
        let export = json!({
            "type": "nbd", "id": format!("export-{node}"), "node-name": node, "name": name, "writable": true,
        });
        qmp.run("block-export-add", export).await?;
    }
    Ok(format!("{}:{port}", bracketed(address)))
}

/// The disks to be received that are empty qcow2 files. Writing zeros to all of such a file takes minutes for each TiB.
pub(super) async fn blank(disks: &[LaunchDisk]) -> BTreeSet<Name> {
    let mut blank = BTreeSet::new();
    for disk in disks.iter().filter(|disk| !disk.shared && disk.format == DiskFormat::Qcow2) {
        let path = disk.path.clone();
        if on_own_thread(move || disk_file::is_blank(&path)).await.unwrap_or(false) {
            blank.insert(disk.name.clone());
        }
    }
    blank
}

fn bracketed(address: &str) -> String {
    if address.contains(':') && !address.starts_with('[') {
        format!("[{address}]")
    } else {
        address.to_owned()
    }
}

impl Owner {
    /// Whether the machine has arrived, except for memory that post-copy fetches later. QEMU reports post-copy a moment before that.
    pub(super) async fn is_machine_here(&mut self) -> Result<bool, Fault> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while self.status().await? == "inmigrate" {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(RETRY_EVERY).await;
        }
        Ok(true)
    }

    /// Whether the guest waits for memory of a post-copy migration whose source is gone.
    pub(super) async fn is_starved(&self) -> Result<bool, Fault> {
        if !self.record.incoming || self.record.outgoing.is_some() {
            return Ok(false);
        }
        Ok(self.qmp.run("query-migrate", json!({})).await?["status"] == "postcopy-paused")
    }

    /// Ends a guest that has lost a part of its memory with the source. No host has all of its memory, so it can only boot again.
    pub(super) async fn starve(&mut self) -> Result<(), Fault> {
        self.record.starved = true;
        self.end(EndCause::Died).await
    }

    /// Ends the exports once everything has arrived, so that only the guest writes to its disks.
    pub(super) async fn close_exports(&self) {
        if self.record.local_disks.is_empty() {
            // No disk was exported.
            return;
        }
        // An error means that no server runs, because the exports have ended.
        let _ = self.qmp.run("nbd-server-stop", json!({})).await;
    }

    /// Checks that a received guest may run for the first time, and ends the exports of its disks.
    pub(super) async fn ready_to_run(&mut self) -> Result<(), Fault> {
        if self.status().await? == "inmigrate" {
            return Err(Fault::Refused("its memory has not arrived yet".to_owned()));
        }
        self.arrived = true;
        self.close_exports().await;
        Ok(())
    }
}
