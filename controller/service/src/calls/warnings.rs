//! Adds a warning to the response of a write that has ended the protection of VMs.

use std::time::Duration;

use dunlin_model::task::Act;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Fault, HostId, Kind};
use dunlin_raft::fleet::View;
use dunlin_reconcile::advise::exposure;
use dunlin_state::State;

use super::node::Node;
use super::writes::Ask;
use super::{access, advice, reads};
use crate::caller::Caller;

/// Most active VMs of a cluster whose writes get warnings. Each one takes a forecast for all VMs; larger clusters rely on the events, and
/// so do overloaded ones.
const VMS_MAX: usize = 2_000;
/// How long a response waits for its warning.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Runs `write`, which makes these writes, and warns the caller about the VMs that were protected before and are not now.
pub(super) async fn around<T>(
    node: &Node,
    caller: &Caller,
    asks: &[&Ask],
    write: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let is_calm = node.sessions.backpressure.placement_pause(tokio::time::Instant::now()).is_zero();
    let before = (is_calm && asks.iter().any(|ask| may_expose(ask)))
        .then(|| node.replica.read())
        .filter(|view| is_checked(view));
    let written = write.await?;
    if let Some(before) = before.filter(|before| before.revision() != node.replica.read().revision()) {
        let going_off = asks.iter().find_map(|ask| going_off(&before, ask));
        warn(node, caller, before, going_off).await;
    }
    Ok(written)
}

fn is_checked(state: &State) -> bool {
    let off = [VmPhase::Stopped, VmPhase::Saved, VmPhase::Failed].map(|phase| Some(phase as usize));
    let active = state.count_by_phase(Kind::Vm, None).filter(|(phase, _)| !off.contains(phase));
    active.map(|(_, count)| count).sum::<usize>() <= VMS_MAX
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

fn may_expose(ask: &Ask) -> bool {
    let kind = match ask {
        Ask::Create(object) | Ask::Update(object) => object.kind(),
        Ask::Patch(patched) => patched.kind,
        Ask::Apply(applied) => applied.kind,
        Ask::Delete(deletion) => return deletion.kind == Kind::Host,
        Ask::StartTask { kind, .. } => return matches!(kind, Kind::Host | Kind::Pool),
        Ask::SetPower { .. } => Kind::Vm,
        _ => return false,
    };
    matches!(kind, Kind::Vm | Kind::Host | Kind::Pool | Kind::Network | Kind::Cluster)
}

fn going_off(state: &State, ask: &Ask) -> Option<HostId> {
    let Ask::StartTask { name, act: Act::Power { action, .. }, .. } = ask else { return None };
    let host = reads::find(state, Kind::Host, name).ok()?;
    action.switches_off().then(|| HostId(host.uid()))
}
