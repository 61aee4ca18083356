//! Starts copies of the VMs on networks that lead nowhere, waits until they are up, and deletes them.

use dunlin_model::backup::Backup;
use dunlin_model::network::NetworkSpec;
use dunlin_model::recovery_plan::{DRILL_LABEL, SiteVm};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Kind, Labels, Metadata, Name, NetworkId, Object, VmId};
use dunlin_state::State;
use dunlin_state::rights::Subject;
use uuid::Uuid;

use super::super::steps::{Steps, Stop, new_object};
use super::scope::Scope;
use super::{create_missing, forecast, start_all, write};
use crate::caller::Caller;
use crate::calls::restore::{Purpose, Restore};
use crate::calls::writes::{Ask, Deletion};
use crate::mint;

/// A copy lives for minutes, so filling its disks would only load the link.
const FILL_MIB_S: u64 = 1;

fn marks(steps: &Steps) -> Labels {
    [(DRILL_LABEL.to_owned(), steps.task.metadata.uid.to_string())].into()
}

fn is_own(steps: &Steps, name: &Name, labels: &Labels) -> bool {
    *labels == marks(steps) && name.as_str().ends_with(&steps.tail())
}

fn copies<'a>(steps: &'a Steps, state: &'a State) -> impl Iterator<Item = &'a Vm> {
    state.vms().filter(|vm| is_own(steps, vm.short_name(), &vm.metadata.labels))
}

fn is_up(vm: &Vm) -> bool {
    vm.status.phase == VmPhase::Running && (vm.spec.guest_agent.is_none() || vm.status.guest.is_some())
}

pub(super) async fn run(steps: &Steps, scope: &Scope) -> Result<Vec<SiteVm>, Stop> {
    // The copies of an earlier leader would take the room in the forecast.
    while clean_up(steps).await.is_err() {
        steps.check_cancelled()?;
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
    let (mut rows, mut started) = (forecast::run(steps, scope).await?, Vec::new());
    create_missing(steps, scope).await?;
    for (index, (row, (vm, _))) in
        rows.iter_mut().zip(&scope.vms).enumerate().filter(|(_, (row, _))| row.problem.is_empty())
    {
        steps.check_cancelled()?;
        let Some(backup) =
            row.backup.as_ref().and_then(|name| steps.node.replica.read().backup_named(name).cloned())
        else {
            continue;
        };
        match copy(steps, scope, (index, *vm), &backup).await? {
            Ok(copy) => started.push((index, copy)),
            Err(why) => row.problem = why,
        }
        if backup.status.vm_spec.as_ref().is_some_and(|spec| spec.guest_agent.is_none()) {
            row.notes.push("it has no guest agent, so the drill only shows that it starts".to_owned());
        }
    }
    start_all(steps, &mut rows, started, is_up).await.map(|()| rows)
}

/// Creates the copy of one VM, and the network for the copies in its project.
async fn copy(
    steps: &Steps,
    scope: &Scope,
    (index, vm): (usize, VmId),
    backup: &Backup,
) -> Result<Result<VmId, String>, Stop> {
    let project = backup
        .status
        .vm_spec
        .as_ref()
        .map_or_else(dunlin_model::project::default_project, |spec| spec.project.clone());
    let network = steps.own_name(&format!("drill-{:.8}", mint::sha256_hex(project.as_str())), 0)?;
    let has_nics = backup.status.vm_spec.as_ref().is_some_and(|spec| !spec.nics.is_empty());
    if has_nics && steps.node.replica.read().network_named(&network).is_none() {
        let spec = NetworkSpec { project: Some(project), no_subnet: true, ..NetworkSpec::default() };
        let new = new_object(Metadata::new(network.clone(), NetworkId(Uuid::nil()), marks(steps)), spec);
        if let Err(why) = write(steps, mint::secret(), Ask::Create(Object::Network(new))).await? {
            return Ok(Err(why));
        }
    }
    let name = steps.own_name(&format!("drill-{}", backup.short_vm_name()), index)?;
    let request = scope.restore(vm, backup, Purpose::Drill(marks(steps), network));
    let request = Restore { name: Some(name.clone()), instant_mib_s: Some(FILL_MIB_S), ..request };
    let restored = write(steps, mint::secret(), Ask::Restore(request)).await?;
    let view = steps.node.replica.read();
    let copy = copies(steps, &view).find(|vm| *vm.short_name() == name).map(|vm| vm.metadata.uid);
    Ok(restored.and_then(|()| copy.ok_or_else(|| "its copy was deleted".to_owned())))
}

fn own_networks(steps: &Steps, state: &State) -> Vec<Uuid> {
    let own =
        state.networks().filter(|network| is_own(steps, &network.metadata.name, &network.metadata.labels));
    own.map(|network| network.metadata.uid.0).collect()
}

pub(in super::super) fn is_left(steps: &Steps) -> bool {
    let view = steps.node.replica.read();
    copies(steps, &view).next().is_some() || !own_networks(steps, &view).is_empty()
}

/// Deletes the copies and their networks. It is repeated until it succeeds. A network that somebody uses by now is left to them.
pub(in super::super) async fn clean_up(steps: &Steps) -> Result<(), Fault> {
    let (view, caller) =
        (steps.node.replica.read(), Caller { subject: Ok(Subject::Everything), ..steps.caller.clone() });
    let vms: Vec<_> = copies(steps, &view).map(|vm| (vm.metadata.uid.0, vm.status.phase)).collect();
    let networks = own_networks(steps, &view);
    drop(view);
    let delete = async |kind, uid: Uuid| {
        steps.write(&caller, mint::secret(), Ask::Delete(Deletion::of(kind, uid.to_string()))).await
    };
    for (vm, _) in vms.iter().filter(|(_, phase)| *phase != VmPhase::Deleting) {
        delete(Kind::Vm, *vm).await?;
    }
    if !vms.is_empty() {
        steps.report(99, "deleting the copies").await;
        return Err(Fault::new(ErrorCode::Unavailable, "the copies are being deleted"));
    }
    for network in networks {
        delete(Kind::Network, network)
            .await
            .or_else(|fault| if fault.code.retryable() { Err(fault) } else { Ok(()) })?;
    }
    Ok(())
}
