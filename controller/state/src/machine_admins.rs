//! The admins whose certificates `dunlin init` and `dunlin join` leave on the machines of controllers.

use dunlin_model::cluster::Controller;
use dunlin_model::{ControllerId, Identity};

use crate::draft::Draft;
use crate::trust::Trust;

impl Trust {
    /// The admins that are not revoked and have a certificate on the machine of a controller, each with that controller.
    pub fn machine_admins(&self) -> impl Iterator<Item = (&Identity, ControllerId)> {
        self.holders().flat_map(|(admin, holder)| holder.machines.iter().map(move |id| (admin, *id)))
    }
}

/// Stores that this admin has a certificate on the machine of that controller.
pub(crate) fn record(draft: &mut Draft, admin: &Identity, controller: ControllerId) {
    let trust: &mut Trust = &mut draft.state.trust;
    if trust.newest(admin).is_some() {
        trust.holders.entry(admin.clone()).or_default().machines.insert(controller);
    }
}

/// Finds the admins that release 0.4 has set up: each has the name of the host at the address of its controller.
pub(crate) fn record_earlier(draft: &mut Draft) {
    let controllers = draft.state.cluster().map_or(&[][..], |cluster| &cluster.status.controllers);
    let found = draft.state.hosts().filter_map(|host| {
        let address = host.status.capabilities.address.as_str();
        let mut there = controllers.iter().filter(|controller| controller.machine() == Some(address));
        let Controller { id, .. } = there.next().filter(|_| there.next().is_none())?;
        Some((Identity::Admin(host.metadata.name.clone()), *id))
    });
    for (admin, controller) in found.collect::<Vec<_>>() {
        record(draft, &admin, controller);
    }
}
