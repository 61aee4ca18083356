//! The spec for the next start, which waits beside that of the running VM.

use serde::de::{Deserialize as _, Deserializer, Error as _};

use super::{Disk, VmSpec};
use crate::{Invalid, Name};

impl VmSpec {
    /// The volumes that its disks name, now or at the next start.
    pub fn named_volumes(&self) -> impl Iterator<Item = &Name> {
        self.disks.iter().chain(self.next.iter().flat_map(|next| &next.disks)).filter_map(Disk::volume)
    }

    /// The spec with which the VM will start next.
    #[must_use]
    pub fn at_next_start(&self) -> Self {
        self.next.as_deref().unwrap_or(self).clone().with_policy_of(self)
    }

    /// Sets the spec for the next start. One that changes nothing is not kept.
    pub fn set_next(&mut self, next: Self) {
        self.next = None;
        let next = next.with_policy_of(self);
        self.next = (next != *self).then(|| Box::new(next.with_policy_of(&Self::new(0))));
    }

    /// This machine, with what `other` says about its owner, its place and its life. A VM has only one version of those.
    #[must_use]
    pub fn with_policy_of(self, other: &Self) -> Self {
        Self {
            project: other.project.clone(),
            power: other.power,
            placement: other.placement.clone(),
            ha: other.ha.clone(),
            uuid: other.uuid,
            transient: other.transient,
            autostart: other.autostart,
            protected: other.protected,
            start_order: other.start_order,
            next: None,
            ..self
        }
    }

    /// Do both have the same next spec? Its addresses do not count, since they follow those of the running devices.
    #[must_use]
    pub fn has_next_of(&self, other: &Self) -> bool {
        self.next.as_deref().zip(other.next.as_deref()).is_some_and(|(own, other)| {
            own == other || Self { addresses: other.addresses.clone(), ..own.clone() } == *other
        })
    }

    /// Repeats in the next spec what has changed since `before`, so that the next start does not undo it.
    pub fn carry_changes(&mut self, before: &Self) {
        let Some(mut next) = self.next.take() else { return };
        macro_rules! carry {
            ($($field:ident)* ; $($other:ident)*) => {
                // Without `..`, so that a new field does not compile until it is listed.
                let Self { $($field,)* $($other: _,)* } = &*self;
                $(if *$field != before.$field { next.$field.clone_from($field); })*
            };
        }
        carry!(
            devices
            dedicated_cpus huge_pages numa_nodes
            cpus mem_mib cpu_tune hotplug driver accel arch machine cpu_model boot vnc restart cloud_init guest_agent uefi tpm clock rng watchdog
            topology io_threads cpu_affinity ignition fw_cfg floppy sim title description xml_metadata on_reboot os generation_id addresses smbios ignored;
            disks cdroms nics project power placement ha uuid transient autostart protected start_order next
        );
        carry_devices(&mut next.disks, &before.disks, &self.disks, |a, b| a.name == b.name);
        carry_devices(&mut next.cdroms, &before.cdroms, &self.cdroms, |a, b| a.name == b.name);
        carry_devices(&mut next.nics, &before.nics, &self.nics, |a, b| a.mac == b.mac);
        // Where two changes contradict each other, the later one wins.
        if next.validate().is_ok() {
            self.set_next(*next);
        }
    }

    pub(super) fn validate_next(&self) -> Result<(), Invalid> {
        let Some(next) = &self.next else { return Ok(()) };
        if next.next.is_some() {
            return Err(Invalid::new("spec.next.next", "only one spec can wait", "none"));
        }
        // The right to a backup is checked when its disk is added, and the name may mean another backup later.
        let is_new = |disk: &Disk| {
            !self.disks.iter().any(|has| (&has.name, &has.source) == (&disk.name, &disk.source))
        };
        if let Some(disk) = next.disks.iter().find(|disk| disk.backup().is_some() && is_new(disk)) {
            let field = format!("spec.next.disks[{}].source", disk.name);
            return Err(Invalid::new(field, "is a backup", "another source, or the disk in spec.disks"));
        }
        next.validate().map_err(in_next)
    }

    /// Like [`Self::carry_changes`], for detached disks that have other settings in the next spec.
    pub fn carry_detached_disks(&mut self, before: &Self) {
        let Some(mut next) = self.next.clone() else { return };
        next.disks.retain(|disk| {
            self.disks.iter().any(|has| has.name == disk.name)
                || !before.disks.iter().any(|had| (&had.name, &had.source) == (&disk.name, &disk.source))
        });
        if next.validate().is_ok() {
            self.set_next(*next);
        }
    }

    /// Like [`Self::carry_changes`], for NICs of which the next spec has changed another setting.
    pub fn carry_nic_settings(&mut self, before: &Self) {
        let Some(mut next) = self.next.clone() else { return };
        next.nics.retain_mut(|nic| {
            let [had, has] = [before, self].map(|spec| spec.nics.iter().find(|other| other.mac == nic.mac));
            let Some((had, has)) = had.zip(has) else { return had.is_none() };
            macro_rules! carry {
                ($($field:ident)*) => {
                    $(if has.$field != had.$field { nic.$field.clone_from(&has.$field); })*
                };
            }
            carry!(groups allow_spoofing publish floating default_route limits link_down);
            if nic.network == had.network {
                carry!(network ip ip6 prefix_len gateway dns vlan trunk);
            }
            true
        });
        if next.validate().is_ok() {
            self.set_next(*next);
        }
    }
}

/// Reads a next spec, unless it has one of its own: to read a long chain of them would overflow the stack.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<VmSpec>>, D::Error> {
    let next = serde_json::Value::deserialize(from)?;
    if !next["next"].is_null() {
        return Err(D::Error::custom("only one spec can wait"));
    }
    serde_json::from_value(next).map_err(D::Error::custom)
}

/// The same refusal for a field of the next spec.
pub(super) fn in_next(invalid: Invalid) -> Invalid {
    Invalid { field: invalid.field.replacen("spec.", "spec.next.", 1), ..invalid }
}

/// Repeats in `next` how the devices have changed. Where `next` has a change of its own for a device, that stays.
fn carry_devices<T: Clone + PartialEq>(
    next: &mut Vec<T>,
    before: &[T],
    now: &[T],
    is_same: fn(&T, &T) -> bool,
) {
    let find = |all: &[T], device: &T| all.iter().find(|other| is_same(other, device)).cloned();
    let follow = |device: T| if before.contains(&device) { find(now, &device) } else { Some(device) };
    *next = std::mem::take(next).into_iter().filter_map(follow).collect();
    let added: Vec<T> =
        now.iter().filter(|device| find(before, device).or(find(next, device)).is_none()).cloned().collect();
    next.extend(added);
}
