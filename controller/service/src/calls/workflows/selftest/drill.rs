//! The drill of high availability. The leader cuts a host off and revokes its lease; the rest is what happens after any failure.
//!
//! DECISION: no power is cut. A machine may also run a controller or storage, whose loss would disturb other VMs.

use dunlin_model::ha::HaSpec;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::task::Act;
use dunlin_model::{HostId, Kind};
use dunlin_state::State;
use serde_json::json;
use tokio::time::Instant;

use super::super::steps::Stop;
use super::guest::{Guest, WAIT_LIMIT, failure};
use super::objects;
use super::plan::occupant;
use crate::calls::writes::Ask;

pub(super) async fn run(guest: &Guest<'_>) -> Result<String, Stop> {
    let host = guest.vm()?.status.host.ok_or_else(|| failure("its VM has no host"))?;
    guest.unpin(json!({}), Some(HaSpec::default())).await?;
    let (token, boot) = (guest.write_token().await?, guest.request("boot").await?);
    let is_alone = |state: &State, _: &Host| {
        let is_guarded = state.vm(guest.uid).is_some_and(|vm| vm.status.lease.is_some());
        is_guarded && state.host_vms(host).all(|vm| vm.metadata.uid == guest.uid)
    };
    until(guest, host, "getting a lease", is_alone).await?;
    let begun = Instant::now();
    fence(guest, host).await?;
    guest.until_running().await?;
    if guest.request("boot").await? == boot {
        return Err(failure("the old guest still runs"));
    }
    guest.expect_token(&token).await?;
    let (took, now_on) = (begun.elapsed(), guest.vm()?.status.host_name.map(|name| name.to_string()));
    until(guest, host, "the return of the host", |_, host| host.status.phase == HostPhase::Up).await?;
    Ok(format!("restarted on {} {} s after the cut", now_on.unwrap_or_default(), took.as_secs()))
}

/// Returns once another host has the VM. The host then rejoins and kills its frozen guest, which frees any locks of the disk.
async fn fence(guest: &Guest<'_>, host: HostId) -> Result<(), Stop> {
    let _cut_off = guest.steps.node.sessions.cut_off(host);
    // Without a heartbeat the confirmation would count at once, for a host that runs.
    let is_silent =
        |_: &State, host: &Host| host.status.phase != HostPhase::Up && host.status.lease.has_heartbeat;
    until(guest, host, "finding the heartbeat of the host", is_silent).await?;
    let confirmation = Ask::StartTask { kind: Kind::Host, name: host.to_string(), act: Act::ForceConfirmOff };
    objects::write(guest.steps, confirmation).await?;
    let has_left = |state: &State, _: &Host| {
        state.vm(guest.uid).and_then(|vm| vm.status.host).is_some_and(|now| now != host)
    };
    until(guest, host, "the failover", has_left).await
}

/// Waits for a condition. It gives up as soon as the host has another VM.
async fn until(
    guest: &Guest<'_>,
    host: HostId,
    what: &str,
    holds: impl Fn(&State, &Host) -> bool,
) -> Result<(), Stop> {
    let result = |state: &State| {
        let Some(host) = state.host(host) else { return Some(Err("the host was removed".to_owned())) };
        let is_back = host.status.phase == HostPhase::Up
            && state.vm(guest.uid).is_some_and(|vm| vm.status.host != Some(host.metadata.uid));
        occupant(state, host).filter(|_| !is_back).map(Err).or_else(|| holds(state, host).then_some(Ok(())))
    };
    guest.wait((what, WAIT_LIMIT), result).await
}
