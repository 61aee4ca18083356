//! Stores what hosts report of their lease daemons, where that is news.

use std::collections::BTreeSet;

use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Level, VmId};
use dunlin_state::{Command, HaChange, State};

use crate::Observed;

/// Checks these hosts and VMs.
pub(crate) fn step(
    state: &State,
    observed: &Observed,
    hosts: &BTreeSet<HostId>,
    vms: &BTreeSet<VmId>,
    commands: &mut Vec<Command>,
) {
    if state.level() < Level::HIGH_AVAILABILITY {
        return;
    }
    for (host, view) in hosts.iter().filter_map(|host| Some((*host, observed.host(*host)?))) {
        let Some(report) = &view.lease else { continue };
        let known = state.host(host).filter(|known| known.status.session == view.session);
        let Some(lease) = known.map(|known| &known.status.lease).filter(|lease| !lease.is_revoked()) else {
            continue;
        };
        let is_news = match report.daemon {
            None => lease.daemon.is_some(),
            Some(_) => {
                report.epoch == lease.epoch
                    && (report.daemon != lease.daemon || lease.confirmed_epoch != lease.epoch)
            }
        };
        if is_news {
            let (session, epoch, daemon) = (view.session, report.epoch, report.daemon);
            commands.push(Command::Ha(HaChange::ConfirmLease { host, session, epoch, daemon }));
        }
    }
    let unprotected = vms
        .iter()
        .filter_map(|uid| state.vm(*uid))
        .filter(|vm| vm.spec.ha.is_some() && vm.status.lease.is_none());
    commands.extend(unprotected.filter_map(|vm| guarded(state, observed, vm)));
}

/// Confirms a guest that is guarded on its present terms. A report from before the last change of the VM says nothing.
fn guarded(state: &State, observed: &Observed, vm: &Vm) -> Option<Command> {
    let host = vm.status.host.filter(|_| vm.status.migration.is_none())?;
    let report = observed
        .sight(state, host)
        .view()?
        .lease
        .as_ref()
        .filter(|report| report.generation >= vm.metadata.revision)?;
    let guest = report
        .guests
        .iter()
        .find(|guest| (guest.vm, guest.incarnation) == (vm.metadata.uid, vm.status.incarnation))?;
    (state.wanted_lease(vm)? == guest.lease).then(|| {
        let (epoch, generation) = (report.epoch, vm.metadata.generation);
        Command::Ha(HaChange::ConfirmGuest { host, epoch, generation, guest: guest.clone() })
    })
}
