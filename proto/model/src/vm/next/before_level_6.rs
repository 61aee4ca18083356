//! How the next spec follows the present one below [`Level::MERGED_FIELDS`]: by whole devices. Logs of those levels are applied with it,
//! so it must not change.

use crate::Level;
use crate::vm::VmSpec;
use crate::vm::fields::Fields as _;

impl VmSpec {
    /// Repeats in the next spec what has changed since `before`, as a cluster of that level does.
    pub fn carry_whole_devices(&mut self, before: &Self, level: Level) {
        self.carry_changes(before);
        if level >= Level::MORE_NETWORKING {
            self.carry_nic_settings(before);
            self.carry_detached_disks(before);
        }
    }

    fn carry_changes(&mut self, before: &Self) {
        let Some(mut next) = self.next.take() else { return };
        let is_device = |name| matches!(name, "disks" | "cdroms" | "nics");
        next.copy_fields(self, |field| {
            !field.class.is_single() && !is_device(field.name) && (field.differs)(self, before)
        });
        carry_devices(&mut next.disks, &before.disks, &self.disks, |a, b| a.name == b.name);
        carry_devices(&mut next.cdroms, &before.cdroms, &self.cdroms, |a, b| a.name == b.name);
        carry_devices(&mut next.nics, &before.nics, &self.nics, |a, b| a.mac == b.mac);
        // Where two changes contradict each other, the later one wins.
        if next.validate().is_ok() {
            self.set_next(*next);
        }
    }

    /// Like [`Self::carry_changes`], for detached disks that have other settings in the next spec.
    fn carry_detached_disks(&mut self, before: &Self) {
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
    fn carry_nic_settings(&mut self, before: &Self) {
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
