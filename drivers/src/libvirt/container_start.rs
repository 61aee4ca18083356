//! Starts a container, and repeats the start if libvirt has lost one of two races.
//!
//! - libvirt first searches a free loop device and then takes it, so if two containers start at once, one may fail.
//! - The daemon reads from its connection to `libvirt_lxc` before it has registered the handlers for it (`virLXCMonitorNew`). If the
//!   pid of the first process arrives in between, the daemon closes the connection. It then misses the container's power-off, and does
//!   not restart it after a reboot. On a busy machine this happens in one start of fifteen.

use std::time::Duration;

use dunlin_model::VmId;
use tokio::time::{Instant, sleep};

use super::client::{Client, ClientResult};
use super::link::domain;
use super::start::START_DEADLINE;
use super::wire::Fault;
use super::wire::calls::{DomainCreate, DomainDestroy, DomainIsActive, DomainSendProcessSignal};
use super::wire::fault::OPERATION_INVALID;

/// Each attempt finds the next free loop device, so this is one more than the number of containers that start at once.
const TRIES_MAX: usize = 10;
/// Pause between two attempts. By then the other container has its loop device.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long libvirt may take to learn the pid. `libvirt_lxc` sends it as soon as it has accepted the connection.
const PID_WITHIN: Duration = Duration::from_secs(2);
const PROBE_EVERY: Duration = Duration::from_millis(20);
/// The signal that does nothing, as libvirt numbers it.
const SIGNAL_NOP: u32 = 0;

pub(super) async fn create(client: &Client, vm: VmId) -> ClientResult<()> {
    let create = DomainCreate { domain: domain(vm) };
    for _ in 1..TRIES_MAX {
        match client.call_long(&create, START_DEADLINE).await {
            Err(error) if error.fault().is_some_and(Fault::is_about_loop_device) => {
                tracing::debug!(%vm, %error, "another process took the loop device of its root");
            }
            Ok(()) if is_unmonitored(client, vm).await => {
                tracing::warn!(%vm, "libvirt has lost its connection to the new container; starting it again");
                client.call(&DomainDestroy { domain: domain(vm) }).await?;
            }
            done => return done,
        }
        sleep(RETRY_AFTER).await;
    }
    client.call_long(&create, START_DEADLINE).await
}

/// Whether the container runs, and libvirt does not learn the pid of its first process. Until then it refuses to send signals.
async fn is_unmonitored(client: &Client, vm: VmId) -> bool {
    let probe = DomainSendProcessSignal { domain: domain(vm), pid: 1, signal: SIGNAL_NOP, flags: 0 };
    let deadline = Instant::now() + PID_WITHIN;
    loop {
        let is_late = Instant::now() >= deadline;
        let is_refused = client.call(&probe).await.is_err_and(|error| error.is(OPERATION_INVALID));
        // A container that has ended already gets the same error.
        if !is_refused
            || !client.call(&DomainIsActive { domain: domain(vm) }).await.is_ok_and(|active| active != 0)
        {
            return false;
        }
        if is_late {
            return true;
        }
        sleep(PROBE_EVERY).await;
    }
}
