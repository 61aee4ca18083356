//! Adds a warning to the response of a write that has ended the protection of VMs.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::task::Act;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Fault, HostId, Kind};
use dunlin_raft::fleet::View;
use dunlin_reconcile::advise::exposure;
use dunlin_state::State;
use tokio::time::Instant;

use super::node::Node;
use super::writes::Ask;
use super::{access, advice, names};
use crate::caller::Caller;

/// Most active VMs of a cluster whose writes get warnings. Each one takes a forecast for all VMs; larger clusters rely on the events, and
/// so do overloaded ones.
const VMS_MAX: u32 = 2_000;
/// How long a response waits for its warning.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Writes of VMs get a forecast for one VM or host in this time, on average. That takes a twentieth of a CPU.
const INTERVAL_PER_OBJECT: Duration = Duration::from_millis(1);
/// How far a burst of them may run ahead of that rate: several writes in the largest cluster.
const BURST: Duration = Duration::from_secs(8);

/// Limits the forecasts for a script that writes one VM after the other. Holds the time until which it is spent.
#[derive(Debug, Default)]
pub(super) struct ForecastBudget(Mutex<Option<Instant>>);

impl ForecastBudget {
    fn take(&self, objects: u32, now: Instant) -> bool {
        let mut spent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let until = spent.unwrap_or(now).max(now) + INTERVAL_PER_OBJECT * objects;
        let is_left = until <= now + BURST;
        if is_left {
            *spent = Some(until);
        }
        is_left
    }
}

/// Runs `write`, which makes these writes, and warns the caller about the VMs that were protected before and are not now.
pub(super) async fn around<T>(
    node: &Node,
    caller: &Caller,
    asks: &[&Ask],
    write: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let before = Some(node.replica.read()).filter(|view| is_checked(node, view, asks));
    let written = write.await?;
    if let Some(before) = before.filter(|before| before.revision() != node.replica.read().revision()) {
        let going_off = asks.iter().find_map(|ask| going_off(&before, ask));
        warn(node, caller, before, going_off).await;
    }
    Ok(written)
}

fn is_checked(node: &Node, state: &State, asks: &[&Ask]) -> bool {
    let (now, mut kinds) = (Instant::now(), asks.iter().filter_map(|ask| exposing_kind(ask)).peekable());
    if kinds.peek().is_none() || !node.sessions.backpressure.placement_pause(now).is_zero() {
        return false;
    }
    let off = [VmPhase::Stopped, VmPhase::Saved, VmPhase::Failed].map(|phase| Some(phase as usize));
    let active = state.count_by_phase(Kind::Vm, None).filter(|(phase, _)| !off.contains(phase));
    let vms = u32::try_from(active.map(|(_, count)| count).sum::<usize>()).unwrap_or(u32::MAX);
    let hosts = u32::try_from(state.count(Kind::Host)).unwrap_or(u32::MAX);
    vms <= VMS_MAX
        && (kinds.any(|kind| kind != Kind::Vm) || node.forecasts.take(vms.saturating_add(hosts), now))
        && state.active_vms().any(|vm| vm.status.lease.is_some())
}

async fn warn(node: &Node, caller: &Caller, before: View, going_off: Option<HostId>) {
    let Ok(grants) = access::grants(node, caller, &node.replica.read()) else { return };
    let warning = advice::on_own_thread(node, (), move |after, ()| {
        let is_seen = |vm: &Vm| advice::is_seen(after.state, &grants, vm);
        Ok::<_, Fault>(exposure(&before, after, going_off, is_seen))
    });
    if let Ok(Ok(Some(warning))) = tokio::time::timeout(WAIT_MAX, warning).await {
        caller.warning.set(&warning);
    }
}

/// The kind of object that is written, if that can end the protection of VMs.
fn exposing_kind(ask: &Ask) -> Option<Kind> {
    let kind = match ask {
        Ask::Create(object) | Ask::Update(object) => object.kind(),
        Ask::Patch(patched) => patched.kind,
        Ask::Apply(applied) => applied.kind,
        Ask::Delete(deletion) if deletion.kind == Kind::Host => Kind::Host,
        Ask::StartTask { kind: kind @ (Kind::Host | Kind::Pool), .. } => *kind,
        Ask::SetPower { .. } => Kind::Vm,
        _ => return None,
    };
    matches!(kind, Kind::Vm | Kind::Host | Kind::Pool | Kind::Network | Kind::DeviceClass | Kind::Cluster)
        .then_some(kind)
}

fn going_off(state: &State, ask: &Ask) -> Option<HostId> {
    let Ask::StartTask { name, act: Act::Power { action, .. }, .. } = ask else { return None };
    let host = names::find(state, Kind::Host, name).ok()?;
    action.switches_off().then(|| HostId(host.uid()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_gets_a_burst_of_forecasts_and_then_a_few() {
        let (budget, now) = (ForecastBudget::default(), Instant::now());
        let granted =
            |after_s| (0..100).filter(|_| budget.take(1_000, now + Duration::from_secs(after_s))).count();
        assert_eq!([0, 2, 3_600].map(granted), [8, 2, 8]);
    }
}
