//! Disks that migrations copy: how much space they take, and how much the destination hosts have.
//!
//! Hosts report their free space from time to time. Disks that have arrived since the last report, or are still being copied, reduce it by
//! the space that they took on the old host. The space that becomes free on the old host counts only after its next report, because the
//! files are deleted after the migration.

use super::Snapshot;
use super::index::{HostIdx, VmIdx};
use super::vm::VmRow;

impl Snapshot {
    /// Sets the space that the disks of a VM take on its host, as far as a migration copies them, MiB.
    pub fn set_disks(&mut self, vm: VmIdx, taken_mib: u64) {
        self.recount(vm, |row| {
            (row.taken_mib, row.counted_on) = (taken_mib, row.at.map(|location| location.host));
        });
    }

    /// Sets how much of them was already copied to the destination, MiB. The free space that the destination reports accounts for that.
    pub fn set_sent(&mut self, vm: VmIdx, sent_mib: u64) {
        self.recount(vm, |row| row.sent = row.held.map(|location| (location.host, sent_mib)));
    }

    /// Changes data about the disks of a VM, and updates the counts of its hosts.
    fn recount(&mut self, vm: VmIdx, learn: impl FnOnce(&mut VmRow)) {
        let row = self.vm(vm);
        let hosts = [row.at, row.held].map(|location| location.map(|location| location.host));
        for host in hosts.into_iter().flatten() {
            self.count_disks(vm, host, false);
        }
        if let Some(row) = self.vms[vm.at()].as_mut() {
            learn(row);
        }
        for host in hosts.into_iter().flatten() {
            self.count_disks(vm, host, true);
        }
    }

    /// Adds disks that have arrived on a host since it reported its free space, MiB.
    pub fn bring_disks(&mut self, host: HostIdx, taken_mib: u64) {
        let arriving_mib = &mut self.rooms[host.at()].arriving_mib;
        *arriving_mib = arriving_mib.saturating_add(taken_mib);
    }

    /// Undoes [`Snapshot::bring_disks`].
    pub fn forget_disks(&mut self, host: HostIdx, taken_mib: u64) {
        let arriving_mib = &mut self.rooms[host.at()].arriving_mib;
        *arriving_mib = arriving_mib.saturating_sub(taken_mib);
    }

    /// Free space on a host for more disks, MiB. `fills` includes the space that is normally kept free. None if the host does not report
    /// it.
    #[must_use]
    pub fn disk_room_mib(&self, host: HostIdx, fills: bool) -> Option<u64> {
        let row = self.host(host);
        let kept_mib = if fills { row.disk_kept_mib } else { 0 };
        Some((row.disk_room_mib? + kept_mib).saturating_sub(self.room(host).arriving_mib))
    }

    /// Adds the disks of a VM to the counts of a host, or removes them, unless the host's report already accounts for them.
    pub(super) fn count_disks(&mut self, vm: VmIdx, host: HostIdx, comes: bool) {
        let row = self.vm(vm);
        if row.taken_mib == 0 || row.counted_on == Some(host) {
            return;
        }
        let sent_mib = row.sent.filter(|(to, _)| *to == host).map_or(0, |(_, sent_mib)| sent_mib);
        let coming_mib = row.taken_mib.saturating_sub(sent_mib);
        let arriving_mib = &mut self.rooms[host.at()].arriving_mib;
        *arriving_mib = match comes {
            true => arriving_mib.saturating_add(coming_mib),
            false => arriving_mib.saturating_sub(coming_mib),
        };
    }
}
