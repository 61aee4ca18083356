//! Enters in the table of VMs what drivers and guest agents report.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_drivers::hypervisor::{Guest, Run};
use dunlin_model::capabilities::DriverName;
use dunlin_model::guest::GuestFacts;
use dunlin_model::observed::EndCause;
use dunlin_model::{Shared, VmId};

use super::{Inner, Slot, VmTable};
use crate::journal::Record;

/// Said of a guest that has ended because of its host.
const HOST_SHUT_DOWN: &str = "its host was shut down";

/// The guest, with its end as the leader is to hear of it. One that was shut down with its host has switched itself off or died, as its
/// driver sees it. But its host was told to end it: its VM is not to stay off, and has not crashed.
fn with_end(guest: Guest, record: &Record) -> Guest {
    if !guest.has_ended() || record.host_shutdown != Some(guest.incarnation) {
        return guest;
    }
    Guest { run: Run::Ended(EndCause::Told, HOST_SHUT_DOWN.to_owned()), ..guest }
}

/// A guest as it is first listed after a start of the agent. If the host has lost power, only the journal knows that a received one ran.
fn with_journaled_run(guest: Guest, record: &Record) -> Guest {
    let is_received = record.started.is_some_and(|started| started.receiving.is_some());
    let has_run = guest.has_ended() && is_received && record.ran == Some(guest.incarnation);
    Guest { ever_ran: guest.ever_ran || has_run, ..guest }
}

impl Inner {
    fn hear(&mut self, driver: DriverName, vm: VmId, guest: Option<Guest>) {
        let slot = match &guest {
            Some(guest) => self.slot(vm, &guest.name.clone()),
            None => match self.slots.get_mut(&vm) {
                Some(slot) => slot,
                None => return,
            },
        };
        slot.news += 1;
        slot.driver = Some(driver);
        // Later lists must not take back what the first has found.
        let is_found_ended = slot.guest.as_ref().is_none_or(|known| known.has_ended() && known.ever_ran);
        let guest =
            guest.map(|guest| if is_found_ended { with_journaled_run(guest, &slot.record) } else { guest });
        let guest = guest.map(|guest| with_end(guest, &slot.record));
        if slot.guest != guest {
            let process = |guest: &Option<Guest>| {
                let alive = guest.as_ref().filter(|guest| !guest.has_ended());
                alive.map(|guest| guest.incarnation)
            };
            if process(&guest) != process(&slot.guest) {
                slot.facts = None;
            }
            slot.guest = guest;
            self.dirty.insert(vm);
        }
    }
}

impl VmTable {
    /// Marks a driver as away: its guests are reported as `Unknown`.
    pub(crate) fn driver_away(&self, driver: DriverName, why: &str) {
        let mut inner = self.lock();
        inner.away.insert(driver, why.to_owned());
        inner.dirty_of(driver);
        drop(inner);
        self.changed.notify_one();
    }

    /// Marks a driver as present again, once its guests were listed. Returns the VMs whose workers have to be woken.
    pub(crate) fn driver_returned(&self, driver: DriverName) -> Vec<VmId> {
        let mut inner = self.lock();
        inner.away.remove(&driver);
        let vms = inner.dirty_of(driver);
        drop(inner);
        self.changed.notify_one();
        vms
    }

    /// Is the driver away?
    pub(crate) fn is_away(&self, driver: DriverName) -> bool {
        self.lock().away.contains_key(&driver)
    }

    /// How many reports on each guest there were so far.
    pub(crate) fn all_news(&self) -> BTreeMap<VmId, u64> {
        self.lock().slots.iter().map(|(vm, slot)| (*vm, slot.news)).collect()
    }

    /// Enters the complete list of a driver's guests. A guest that is not listed is gone. Guests with reports since `before` are passed
    /// over: those are newer than the list.
    pub(crate) fn hear_all(&self, driver: DriverName, guests: Vec<Guest>, before: &BTreeMap<VmId, u64>) {
        let mut inner = self.lock();
        let old = |inner: &Inner, vm: &VmId| {
            inner.slots.get(vm).is_some_and(|slot| slot.news != before.get(vm).copied().unwrap_or(0))
        };
        let mut here: BTreeMap<VmId, Guest> = guests.into_iter().map(|guest| (guest.vm, guest)).collect();
        let missing = |slot: &Slot| slot.driver == Some(driver) && slot.guest.is_some();
        let gone: Vec<_> = inner
            .slots
            .iter()
            .filter(|(vm, slot)| missing(slot) && !here.contains_key(vm) && !old(&inner, vm))
            .map(|(vm, _)| *vm)
            .collect();
        for vm in gone {
            inner.hear(driver, vm, None);
        }
        while let Some((vm, guest)) = here.pop_first() {
            if !old(&inner, &vm) {
                inner.hear(driver, vm, Some(guest));
            }
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Enters what a driver reports of one guest. None: the driver has no such guest.
    pub(crate) fn hear(&self, driver: DriverName, vm: VmId, guest: Option<Guest>) {
        let is_gone = guest.is_none();
        self.lock().hear(driver, vm, guest);
        self.changed.notify_one();
        if is_gone {
            self.rested.send_replace(());
        }
    }

    /// Running guests with a channel for a guest agent, and what that said last.
    pub(crate) fn with_channels(&self) -> BTreeMap<VmId, Option<Shared<GuestFacts>>> {
        let inner = self.lock();
        let runs = |slot: &Slot| slot.guest.as_ref().is_some_and(|guest| guest.run == Run::Running);
        let has_one = |slot: &Slot| {
            slot.record.assignment.as_ref().is_some_and(|assignment| assignment.spec.guest_agent.is_some())
        };
        let all = inner.slots.iter().filter(|(_, slot)| runs(slot) && has_one(slot));
        all.map(|(vm, slot)| (*vm, slot.facts.clone())).collect()
    }

    /// The files of the disks that migrations would copy, by VM.
    pub(crate) fn copied_disks(&self) -> BTreeMap<VmId, Vec<PathBuf>> {
        let inner = self.lock();
        let all = inner.slots.iter().map(|(vm, slot)| (*vm, slot.copied_disks()));
        all.filter(|(_, files)| !files.is_empty()).collect()
    }

    /// Enters the space that these disks take, bytes. `round` turns it into the number to report, MiB, given the last one.
    pub(crate) fn learn_taken(&self, taken_bytes: BTreeMap<VmId, u64>, round: fn(u64, Option<u64>) -> u64) {
        let mut inner = self.lock();
        let Inner { slots, dirty, .. } = &mut *inner;
        for (vm, bytes) in taken_bytes {
            let Some(slot) = slots.get_mut(&vm) else { continue };
            let now = Some(round(bytes, slot.taken_mib));
            if slot.taken_mib != now {
                slot.taken_mib = now;
                dirty.insert(vm);
            }
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Enters what a guest agent has said.
    pub(crate) fn set_facts(&self, vm: VmId, facts: GuestFacts) {
        let mut inner = self.lock();
        if let Some(slot) = inner.slots.get_mut(&vm) {
            slot.facts = Some(facts.into());
            inner.dirty.insert(vm);
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// How many reports on the guest there were so far.
    pub(crate) fn news(&self, vm: VmId) -> u64 {
        self.lock().slots.get(&vm).map_or(0, |slot| slot.news)
    }

    /// The number of guests of each driver.
    pub(crate) fn guests(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        let inner = self.lock();
        for driver in inner.slots.values().filter(|slot| slot.guest.is_some()).filter_map(|slot| slot.driver)
        {
            *counts.entry(driver.to_string()).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::converge::samples::{VM, guest};
    use crate::vm_table::Sent;

    /// A VM whose disks have moved to a storage pool needs no room for them on the host to which it migrates.
    #[test]
    fn disks_that_have_left_take_nothing() {
        let table = VmTable::new(vec![Record::new(VM, "vm".parse().unwrap())], &[]);
        let mut sent = Sent::default();
        let mut taken_mib = |disk_bytes| {
            table.hear(DriverName::Qemu, VM, Some(Guest { disk_bytes, ..guest(Run::Running) }));
            table.changes(&mut sent, 1).vms.pop().unwrap().taken_mib
        };
        assert_eq!(taken_mib(BTreeMap::from([("vda".parse().unwrap(), 9 << 20)])), None);
        table.learn_taken(BTreeMap::from([(VM, 5 << 20)]), |bytes, _| bytes >> 20);
        assert_eq!(taken_mib(BTreeMap::from([("vda".parse().unwrap(), 8 << 20)])), Some(5));
        assert_eq!(taken_mib(BTreeMap::new()), None);
    }

    /// Only after a restart: while the agent runs, a guest that died instead of resuming is handed back.
    #[test]
    fn the_journal_knows_of_a_run_that_the_driver_has_lost() {
        let arrived = Guest { ever_ran: false, ..guest(Run::Arrived) };
        let dead = Guest { run: Run::Ended(EndCause::Died, String::new()), ..arrived.clone() };
        let (vm, incarnation) = (dead.vm, dead.incarnation);
        let started = Some(crate::journal::Started {
            incarnation,
            receiving: Some(dunlin_model::MigrationId(uuid::Uuid::nil())),
            up: true,
        });
        let ever_ran = |ran, guests: [&Guest; 2]| {
            let table =
                VmTable::new(vec![Record { started, ran, ..Record::new(vm, dead.name.clone()) }], &[]);
            for guest in guests {
                table.hear(DriverName::Qemu, vm, Some(guest.clone()));
            }
            table.look(vm).unwrap().guest.unwrap().ever_ran
        };
        assert!(ever_ran(Some(incarnation), [&dead, &dead]));
        assert!(!ever_ran(Some(incarnation), [&arrived, &dead]));
        assert!(!ever_ran(None, [&dead, &dead]));
    }
}
