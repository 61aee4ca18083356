//! Users' writes of device classes, and what follows from a host's new inventory.

use std::collections::BTreeSet;

use dunlin_model::device_slots;
use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::passthrough::{DeviceClass, DeviceMatch, HostDevice};
use dunlin_model::project::{Project, is_default};
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Invalid, Name};

use crate::draft::Draft;
use crate::plain::Plain;
use crate::{Rejected, State, devices};

impl Plain for DeviceClass {
    fn complete(&mut self, state: &State, stored: Option<&Self>) -> Result<(), Rejected> {
        self.spec.validate()?;
        let known = stored.map_or(&[][..], |stored| &stored.spec.matches);
        for (index, one) in std::mem::take(&mut self.spec.matches).into_iter().enumerate() {
            // The host of an older match may have been removed.
            if let Some(host) = one.host.as_ref().filter(|_| !known.contains(&one)) {
                state.find::<Host>(host)?;
            }
            let one = with_id(state, &one).map_err(|e| e.under(&format!("spec.matches[{index}]")))?;
            if !self.spec.matches.contains(&one) {
                self.spec.matches.push(one);
            }
        }
        stored.map_or(Ok(()), |stored| refuse_other_project(state, stored, self))
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        if self.spec.matches.is_empty() {
            return Err(Invalid::new("spec.matches", "is empty", "at least one device or model").into());
        }
        let mut projects = self.spec.projects.iter().filter(|project| !is_default(project));
        projects.try_for_each(|project| state.find::<Project>(project).map(drop))
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        self.changed(draft, self)
    }

    fn changed(&self, draft: &mut Draft<'_>, _: &Self) -> Result<(), Rejected> {
        refresh_hosts(draft);
        Ok(())
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        refresh_hosts(draft);
    }
}

fn refresh_hosts(draft: &mut Draft<'_>) {
    let changed: Vec<Host> =
        draft.state.hosts().filter_map(|host| devices::refreshed(draft.state, host)).collect();
    changed.into_iter().for_each(|host| draft.put(host));
}

/// The match with an id. An address alone would hand out whatever is there after the cards have been renumbered.
fn with_id(state: &State, one: &DeviceMatch) -> Result<DeviceMatch, Invalid> {
    let one = one.normalized()?;
    if !one.id.is_empty() {
        return Ok(one);
    }
    let named = state.hosts().flat_map(|host| {
        host.status.capabilities.devices.iter().filter(|device| one.names(&host.metadata.name, device))
    });
    let mut ids: BTreeSet<String> = named.map(|device| device.id.clone()).collect();
    let (problem, allowed) = match ids.pop_first() {
        Some(id) if ids.is_empty() => return Ok(DeviceMatch { id, ..one }),
        Some(_) => ("hosts have different devices", "the address with a host or an id"),
        None => ("there is no device", "an address from `dunlin host devices`"),
    };
    Err(Invalid::new("address", format!("{problem} at {}", one.address), allowed))
}

/// A device that cannot be reset may still hold the data of its last guest.
fn refuse_other_project(state: &State, stored: &DeviceClass, new: &DeviceClass) -> Result<(), Rejected> {
    if stored.spec.is_shared() || !new.spec.all_projects && new.spec.projects.is_subset(&stored.spec.projects)
    {
        return Ok(());
    }
    for host in state.hosts() {
        let mut members = device_slots::members(host, &[new]).into_iter();
        let is_offered = |address| {
            host.status
                .devices
                .iter()
                .any(|slot| (&slot.class, &slot.address) == (&stored.metadata.name, address))
        };
        if let Some(member) = members.find(|one| {
            one.device.reset.is_empty() && one.by.vgpu_type.is_empty() && is_offered(&one.device.address)
        }) {
            let message = format!(
                "device {} of host {} cannot be reset, so it does not pass to another project; reboot the host, and put the device in a new class",
                member.device.address, host.metadata.name
            );
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
    }
    Ok(())
}

/// Updates the slots of a host whose inventory was `before`, and warns the VMs whose devices have gone.
pub(crate) fn follow_inventory(draft: &mut Draft<'_>, host: &mut Host, before: &[HostDevice]) {
    let now = &host.status.capabilities.devices;
    if before == now {
        return;
    }
    let holders: Vec<Vm> = devices::holders(draft.state, host).cloned().collect();
    for vm in &holders {
        for held in &vm.status.devices {
            if before.iter().any(|device| held.is(device)) && !now.iter().any(|device| held.is(device)) {
                let message = format!("its device of class {} is no longer at {}", held.class, held.address);
                draft.event(EventLevel::Warning, "DeviceGone", vm, message);
            }
        }
    }
    host.status.devices = devices::slots(draft.state, host);
}
