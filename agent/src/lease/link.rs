//! The agent's side of leases: what it has for the lease daemon, what that has reported, and the socket between them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_model::desired::Assignment;
use dunlin_model::ha::Timing;
use dunlin_model::ha::lease::{LeaseRenewal, LeaseReport};
use dunlin_model::{Name, VmId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};

use super::order::{Order, Request};

/// Folder of the daemon in the data folder of the agent.
pub(super) const FOLDER: &str = "lease";
/// How long the daemon may take to respond. It writes one small file before that.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The path of the socket in this open folder. It is short enough for a socket, however long that of the folder is.
pub(super) fn socket_in(folder: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/daemon.sock", folder.as_raw_fd()))
}

/// What the tasks of the agent share about leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// From the last desired set.
    pub(crate) order: watch::Sender<Option<Order>>,
    /// The last renewal that the leader has granted.
    pub(crate) grant: watch::Sender<Option<LeaseRenewal>>,
    /// What the daemon has reported. None: it is not known yet whether there is one.
    pub(crate) report: watch::Sender<Option<LeaseReport>>,
    /// For each VM and pid, the disks that are registered with a barrier, and their pools.
    pub(crate) registered: watch::Sender<BTreeMap<(VmId, u32), BTreeMap<Name, Name>>>,
    /// Notified when a new process waits to be guarded.
    pub(crate) started: Notify,
}

impl Leases {
    /// The request for a renewal that begins now, and the times of the lease. None while no VM needs a lease.
    pub(crate) fn renewal(&self) -> Option<(LeaseRenewal, Timing)> {
        let order = self.order.borrow();
        let order = order.as_ref().filter(|order| order.leased().next().is_some())?;
        let renewal = LeaseRenewal { epoch: order.epoch, requested_ms: super::now_ms() };
        Some((renewal, order.timing))
    }

    /// Waits for a moment until the daemon guards the guest on the terms of its assignment. Returns whether it does.
    pub(crate) async fn guards(&self, desired: &Assignment) -> bool {
        let is_guarded = |report: &Option<LeaseReport>| {
            report.iter().flat_map(|report| &report.guests).any(|guest| {
                let is_current =
                    guest.incarnation == desired.incarnation || Some(guest.incarnation) == desired.continues;
                guest.vm == desired.vm && is_current && desired.ha.lease.as_ref() == Some(&guest.lease)
            })
        };
        self.started.notify_one();
        let mut reports = self.report.subscribe();
        tokio::time::timeout(RESPONSE_TIMEOUT, reports.wait_for(is_guarded)).await.is_ok()
    }
}

/// Sends a request to the daemon of this data folder, and returns its response.
pub(crate) async fn exchange(data_dir: &Path, request: &Request) -> io::Result<LeaseReport> {
    let exchange = async {
        let folder = File::open(data_dir.join(FOLDER))?;
        let mut stream = UnixStream::connect(socket_in(&folder)).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        Ok(serde_json::from_slice(&response)?)
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await?
}
