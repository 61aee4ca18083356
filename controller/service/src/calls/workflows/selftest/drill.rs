//! The drill of high availability. The leader cuts a host off and revokes its lease; the rest is what happens after any failure.
//!
//! DECISION: no power is cut. A machine may also run a controller or storage, whose loss would disturb other VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_model::ha::HaSpec;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::task::Act;
use dunlin_model::vm::VmPhase;
use dunlin_model::{ErrorCode, Fault, HostId, Kind};
use dunlin_reconcile::advise::forecast;
use dunlin_state::State;
use serde_json::json;
use tokio::time::Instant;

use super::super::steps::Stop;
use super::guest::{Guest, WAIT_LIMIT, failure};
use super::objects;
use super::plan::occupant;
use crate::calls::advice;
use crate::calls::node::Node;
use crate::calls::writes::Ask;

/// How often all VMs are searched for one that needs the host back.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The drill would pass, although no real failure restarts anything.
pub(super) fn refuse_suspension(node: &Node) -> Result<(), Fault> {
    match node.replica.read().ha_settings().suspension(node.time.now()) {
        Some(_) => Err(Fault::new(
            ErrorCode::WrongState,
            "no drill is possible: fencing is suspended; see `dunlin ha resume`",
        )),
        None => Ok(()),
    }
}

pub(super) async fn run(guest: &Guest<'_>) -> Result<String, Stop> {
    let host = guest.vm()?.status.host.ok_or_else(|| failure("its VM has no host"))?;
    protect(guest, host).await?;
    let (token, boot) = (guest.write_token().await?, guest.request("boot").await?);
    let begun = Instant::now();
    fence(guest, host).await?;
    guest.until_running().await?;
    if guest.request("boot").await? == boot {
        return Err(failure("the old guest still runs"));
    }
    guest.expect_token(&token).await?;
    let (took, now_on) = (begun.elapsed(), guest.vm()?.status.host_name.map(|name| name.to_string()));
    let is_back = |state: &State| {
        state.host(host).is_none_or(|host| host.status.phase == HostPhase::Up).then_some(Ok(()))
    };
    guest.wait(("the return of the host", WAIT_LIMIT), is_back).await?;
    Ok(format!("restarted on {} {} s after the cut", now_on.unwrap_or_default(), took.as_secs()))
}

/// Makes the VM highly available, and fails unless the forecast says that it would restart.
async fn protect(guest: &Guest<'_>, host: HostId) -> Result<(), Stop> {
    let node = &guest.steps.node;
    let taints: BTreeMap<_, _> =
        node.replica.read().hosts().flat_map(|host| host.spec.taints.clone()).collect();
    guest.unpin(json!(taints), Some(HaSpec::default())).await?;
    let is_alone = |state: &State, _: &Host| {
        let is_guarded = state.vm(guest.uid).is_some_and(|vm| vm.status.lease.is_some());
        is_guarded && state.host_vms(host).all(|vm| vm.metadata.uid == guest.uid)
    };
    until(guest, host, "getting a lease", is_alone).await?;
    refuse_suspension(node)?;
    let found =
        advice::on_own_thread(node, guest.uid, |fleet, uid| Ok(forecast(fleet, |vm| vm.metadata.uid == uid)))
            .await?;
    match found.vms.into_iter().find(|vm| vm.bound_s.is_none()) {
        Some(vm) => Err(failure(format!("the guest would not restart: {}", vm.why))),
        None => Ok(()),
    }
}

/// Returns once another host has the VM. The host then rejoins and kills its frozen guest, which frees any locks of the disk.
async fn fence(guest: &Guest<'_>, host: HostId) -> Result<(), Stop> {
    let node = &guest.steps.node;
    let before = troubles(&node.replica.read(), host);
    let _cut_off = node.sessions.cut_off(host);
    // Without a heartbeat the confirmation would count at once, for a host that runs.
    let is_silent =
        |_: &State, host: &Host| host.status.phase != HostPhase::Up && host.status.lease.has_heartbeat;
    tokio::select! {
        silent = until(guest, host, "finding the heartbeat of the host", is_silent) => silent,
        trouble = new_trouble(node, host, &before) => Err(trouble),
    }?;
    let confirmation = Ask::StartTask { kind: Kind::Host, name: host.to_string(), act: Act::ForceConfirmOff };
    objects::write(guest.steps, confirmation).await?;
    let has_left = |state: &State, _: &Host| {
        state.vm(guest.uid).and_then(|vm| vm.status.host).is_some_and(|now| now != host)
    };
    tokio::select! {
        left = until(guest, host, "the failover", has_left) => left,
        trouble = new_trouble(node, host, &before) => Err(trouble),
    }
}

/// What the drilled host might be needed for.
fn troubles(state: &State, drilled: HostId) -> BTreeSet<String> {
    let is_lost = |host: &&Host| {
        let status = &host.status;
        host.metadata.uid != drilled
            && status.standby.is_none()
            && (status.phase != HostPhase::Up || status.lease.is_revoked())
    };
    let hosts = state.hosts().filter(is_lost).map(|host| format!("host {} has failed", host.metadata.name));
    let vms = state.active_vms().filter_map(|vm| {
        let is_waiting = vm.status.phase == VmPhase::Pending && !vm.status.reason.is_empty();
        let what = is_waiting.then_some("waits for a host").or(vm
            .status
            .unprotected
            .as_ref()
            .map(|_| "has lost its protection"))?;
        state.selftest_of(vm).is_none().then(|| format!("VM {} {what}", vm.metadata.name))
    });
    hosts.chain(vms).collect()
}

async fn new_trouble(node: &Node, drilled: HostId, before: &BTreeSet<String>) -> Stop {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if let Some(trouble) = troubles(&node.replica.read(), drilled).difference(before).next() {
            return failure(format!("the drill was broken off, since {trouble}"));
        }
    }
}

/// Waits for a condition. It gives up as soon as the host has another VM.
async fn until(
    guest: &Guest<'_>,
    host: HostId,
    what: &str,
    holds: impl Fn(&State, &Host) -> bool,
) -> Result<(), Stop> {
    let result = |state: &State| {
        let host = state.host(host)?;
        occupant(state, host).map(Err).or_else(|| holds(state, host).then_some(Ok(())))
    };
    guest.wait((what, WAIT_LIMIT), result).await
}
