//! The table of VMs: for each one its assignment, its guest, its journal record, and whether a worker is busy with it.
//!
//! It is in memory only, behind one lock that is never held across an await. The session, the drivers and the workers enter what they
//! learn. The table decides nothing, but says which workers have to be woken.

pub(crate) mod fills;
mod firmware;
mod guests;
pub(crate) mod observe;
mod pinning;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dunlin_drivers::hypervisor::{Guest, Run};
use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::{ActOrder, Assignment, DesiredSet, Role};
use dunlin_model::guest::GuestFacts;
use dunlin_model::image::ImageSpec;
use dunlin_model::observed::{ObservedVm, SendProgress};
use dunlin_model::task::Act;
use dunlin_model::vm::{Disk, Power};
use dunlin_model::{Incarnation, Level, Name, Revision, Shared, VmId};
use thiserror::Error;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

pub(crate) use self::report::{Changes, Sent};
use crate::journal::{Damaged, Record};

/// Why a desired set is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum RefusedSet {
    #[error("the desired set is for another host")]
    OtherHost,
    #[error("the desired set has generation {came}, but generation {known} was already accepted")]
    Stale { came: Revision, known: Revision },
}

/// Everything about one VM at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Look {
    pub(crate) driver: Option<DriverName>,
    pub(crate) guest: Option<Guest>,
    pub(crate) desired: Option<Arc<Assignment>>,
    /// The spec in `desired` is that of a restored backup, and the record has another.
    pub(crate) is_from_backup: bool,
    pub(crate) orders: Vec<ActOrder>,
    pub(crate) record: Arc<Record>,
    /// The record is not on disk yet.
    pub(crate) is_unsaved: bool,
    /// Why its driver is away. None: it is there.
    pub(crate) away: Option<String>,
    /// A desired set has come since this process began: `desired` and `orders` are what the leader wants now.
    pub(crate) has_desired_set: bool,
    /// A leader could answer now.
    pub(crate) has_leader: bool,
}

#[derive(Debug)]
struct Slot {
    driver: Option<DriverName>,
    guest: Option<Guest>,
    /// What the guest agent said last; empty: it does not answer. None: it was not asked yet.
    facts: Option<Shared<GuestFacts>>,
    /// The space of the disks that a migration would copy, as it is reported, MiB.
    taken_mib: Option<u64>,
    /// How far the disks of the process with this incarnation are filled.
    fills: (Incarnation, BTreeMap<Name, dunlin_model::vm::fill::FillProgress>),
    firmware: firmware::Copies,
    /// Counts the reports on the guest, so that an older list does not undo a newer notice.
    news: u64,
    desired: Option<Arc<Assignment>>,
    is_from_backup: bool,
    orders: Vec<ActOrder>,
    record: Arc<Record>,
    /// Why the record in the journal cannot be read. Nothing is done to such a VM: only that record could say whether it may run here.
    unread: Option<String>,
    /// `record` is not on disk yet: the incarnation in the one that is there.
    unsaved: Option<Incarnation>,
    doing: Option<String>,
    /// Progress of the copy of a disk that moves while no guest uses it, percent.
    copied_percent: u32,
    /// Progress of an offline migration from this host.
    sent: SendProgress,
    working: bool,
    awake: bool,
    woken: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Inner {
    slots: BTreeMap<VmId, Slot>,
    /// Drivers that are away, and why.
    away: BTreeMap<DriverName, String>,
    generation: Revision,
    has_desired_set: bool,
    /// When the leader last said something in the session that is open.
    leader_heard: Option<Instant>,
    images: Arc<BTreeMap<Name, ImageSpec>>,
    dirty: BTreeSet<VmId>,
    /// A desired set was taken in, and the leader has not been told yet.
    taken_in: bool,
    /// Correlation ids of the users' commands behind present work, by the UID of its VM or task.
    correlation_ids: BTreeMap<Uuid, String>,
}

/// Correlation ids that are remembered: a host has fewer VMs and tasks than that.
const CORRELATION_IDS_MAX: usize = 16_384;

/// A leader sends something every two seconds. One that has been silent for so long may be gone, though its session is open.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The table of VMs. All tasks of the agent share it.
#[derive(Debug, Default)]
pub(crate) struct VmTable {
    inner: Mutex<Inner>,
    changed: Notify,
    /// Notified when a VM may have come to rest: see [`Look::is_at_rest`].
    rested: watch::Sender<()>,
}

impl Slot {
    fn new(record: Record) -> Self {
        Self {
            driver: record.assignment.as_ref().map(|assignment| assignment.spec.driver),
            guest: None,
            facts: None,
            taken_mib: None,
            fills: Default::default(),
            firmware: firmware::Copies::default(),
            news: 0,
            desired: None,
            is_from_backup: false,
            orders: Vec::new(),
            record: Arc::new(record),
            unread: None,
            unsaved: None,
            doing: None,
            copied_percent: 0,
            sent: SendProgress::default(),
            working: false,
            awake: false,
            woken: Arc::default(),
        }
    }

    /// The driver that has the VM, or else the one that is to have it.
    fn driver(&self) -> Option<DriverName> {
        self.driver.or_else(|| self.desired.as_ref().map(|desired| desired.spec.driver))
    }

    /// The paths of all files that the VM names, in its assignments and in its running process.
    fn paths(&self) -> Vec<PathBuf> {
        let stays = |desired: &&Assignment| !matches!(desired.role, Role::Discard { .. } | Role::Release);
        let desired = self.desired.as_deref().filter(stays);
        let assigned = [desired, self.record.assignment.as_ref()].into_iter().flatten();
        let has = self.record.built.iter().flat_map(|built| built.disks.iter().filter_map(Disk::path));
        assigned.flat_map(|one| one.spec.paths()).chain(has).map(PathBuf::from).collect()
    }

    /// The files of the disks that a migration would copy, if the driver has reported which those are.
    fn copied_disks(&self) -> Vec<PathBuf> {
        let built = self.record.built.iter().flat_map(|built| &built.disks);
        let assigned = self.record.assignment.iter().flat_map(|one| &one.spec.disks);
        let disks: Vec<&Disk> = built.chain(assigned).collect();
        let elsewhere = |name: &Name| {
            let disk = disks.iter().find(|disk| disk.name == *name)?;
            let Some(volume) = disk.volume() else { return disk.path().map(PathBuf::from) };
            let is_its =
                |file: &&PathBuf| file.parent().is_some_and(|folder| folder.ends_with(volume.as_str()));
            self.record.pooled.iter().find(is_its).cloned()
        };
        let file = |name: &Name| self.record.volumes.get(name).cloned().or_else(|| elsewhere(name));
        self.guest.iter().flat_map(|guest| guest.disk_bytes.keys()).filter_map(file).collect()
    }

    /// Does the leader want another spec than the one in the record?
    fn has_new_spec(&self) -> bool {
        let both = self.desired.as_ref().zip(self.record.assignment.as_ref());
        both.is_some_and(|(desired, recorded)| desired.spec != recorded.spec)
    }

    fn observed(&self, away: Option<&str>) -> Option<ObservedVm> {
        let (desired, guest) = (self.desired.as_deref(), self.guest.as_ref());
        if let Some(why) = &self.unread {
            return Some(observe::unread(&self.record, desired, guest, why));
        }
        let seen = observe::observe(&self.record, desired, guest, self.doing.as_deref(), away)?;
        let seen = observe::with_transfer(seen, &self.record, self.sent);
        // A VM whose disks have all moved to storage pools has none to copy, and the last measurement is out of date.
        let taken_mib = self.taken_mib.filter(|_| !seen.disk_bytes.is_empty());
        let firmware = self.copied_firmware().filter(|_| away.is_none());
        let fills = if self.fills.0 == seen.incarnation { self.fills.1.clone() } else { BTreeMap::new() };
        Some(ObservedVm { guest: self.facts.clone(), fills, taken_mib, firmware, ..seen })
    }
}

impl Inner {
    fn slot(&mut self, vm: VmId, name: &Name) -> &mut Slot {
        self.slots.entry(vm).or_insert_with(|| Slot::new(Record::new(vm, name.clone())))
    }

    /// The orders of each VM. A VM that is not in the table yet is added for an order about a snapshot or a disk.
    fn orders_by_vm(&mut self, acts: Vec<ActOrder>) -> BTreeMap<VmId, Vec<ActOrder>> {
        let mut orders: BTreeMap<VmId, Vec<ActOrder>> = BTreeMap::new();
        for order in acts {
            let disk = match &order.act {
                Act::DiscardDisk { disk } | Act::MoveDisk { disk, .. } => Some(disk),
                _ => None,
            };
            if let Some(about) = order.act.snapshot().or(disk) {
                // A VM that is gone may have left a snapshot on a disk that another VM has now. And a volume moves without a VM.
                self.slot(order.vm, about);
            }
            orders.entry(order.vm).or_default().push(order);
        }
        orders
    }

    /// Marks all VMs of a driver to be reported again, and returns them.
    fn dirty_of(&mut self, driver: DriverName) -> Vec<VmId> {
        let of = |slot: &Slot| slot.driver() == Some(driver);
        let vms: Vec<VmId> = self.slots.iter().filter(|(_, slot)| of(slot)).map(|(vm, _)| *vm).collect();
        self.dirty.extend(&vms);
        vms
    }
}

fn is_recent(leader_heard: Option<Instant>) -> bool {
    leader_heard.is_some_and(|heard| heard.elapsed() < LEADER_SILENCE_MAX)
}

impl VmTable {
    /// The table for a journal with these records. A VM whose record is damaged has an empty one among `records`.
    pub(crate) fn new(records: Vec<Record>, damaged: &[Damaged]) -> Self {
        let mut inner = Inner::default();
        for record in records {
            inner.generation = inner.generation.max(record.generation);
            inner.dirty.insert(record.vm);
            inner.slots.insert(record.vm, Slot::new(record));
        }
        for one in damaged {
            if let Some(slot) = one.vm.and_then(|vm| inner.slots.get_mut(&vm)) {
                slot.unread = Some(one.to_string());
            }
        }
        Self { inner: Mutex::new(inner), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes in a desired set. Returns the VMs whose workers have to be woken.
    pub(crate) fn take_in(
        &self,
        set: DesiredSet,
        host: dunlin_model::HostId,
    ) -> Result<Vec<VmId>, RefusedSet> {
        if set.host != host {
            return Err(RefusedSet::OtherHost);
        }
        let mut inner = self.lock();
        if set.generation < inner.generation {
            return Err(RefusedSet::Stale { came: set.generation, known: inner.generation });
        }
        let first = !std::mem::replace(&mut inner.has_desired_set, true);
        let previous = std::mem::replace(&mut inner.generation, set.generation);
        inner.taken_in = true;
        if *inner.images != set.images {
            inner.images = Arc::new(set.images);
        }
        let mut wanted: BTreeMap<VmId, Arc<Assignment>> =
            set.assignments.into_iter().map(|assignment| (assignment.vm, Arc::new(assignment))).collect();
        for assignment in wanted.values() {
            inner.slot(assignment.vm, &assignment.name);
        }
        let mut orders = inner.orders_by_vm(set.acts);
        let mut to_wake = Vec::new();
        let Inner { slots, dirty, .. } = &mut *inner;
        for (vm, slot) in slots.iter_mut() {
            let (desired, orders) = (wanted.remove(vm), orders.remove(vm).unwrap_or_default());
            if first || slot.desired != desired || slot.orders != orders {
                (slot.desired, slot.orders) = (desired, orders);
                dirty.insert(*vm);
                to_wake.push(*vm);
            }
            let previous = if first { slot.record.generation } else { previous };
            slot.is_from_backup |=
                set.level < Level::RECORDED_SETTINGS && previous.is_restored_before(set.generation);
            slot.is_from_backup &= slot.has_new_spec();
        }
        drop(inner);
        self.changed.notify_one();
        Ok(to_wake)
    }

    /// VMs that this host has and the leader does not name, with the present power state of their guests.
    pub(crate) fn unnamed(&self) -> Vec<(VmId, DriverName, Arc<Record>, Power)> {
        let inner = self.lock();
        let unnamed = |slot: &Slot| slot.desired.is_none() && slot.record.assignment.is_some();
        let power = |guest: &Guest| match guest.run {
            Run::Ended(..) => Power::Stopped,
            Run::Paused if guest.halted.is_none() => Power::Paused,
            _ => Power::Running,
        };
        let all = inner.slots.iter().filter(|(_, slot)| inner.has_desired_set && unnamed(slot));
        let all = all.filter_map(|(vm, slot)| {
            // If the driver is away, nobody knows whether the guest runs.
            let driver = slot.driver().filter(|driver| !inner.away.contains_key(driver))?;
            let power = slot.guest.as_ref().map_or(Power::Stopped, power);
            Some((*vm, driver, Arc::clone(&slot.record), power))
        });
        all.collect()
    }

    /// The files that other VMs than `but` name by their paths. VMs that name none are left out.
    pub(crate) fn named_paths(&self, but: VmId) -> Vec<(Name, Vec<PathBuf>)> {
        let inner = self.lock();
        let others = inner.slots.iter().filter(|(vm, _)| **vm != but).map(|(_, slot)| slot);
        let paths = others.map(|slot| (slot, slot.paths()));
        let some = paths.filter(|(_, paths)| !paths.is_empty());
        some.map(|(slot, paths)| (slot.record.name.clone(), paths)).collect()
    }

    /// The drivers of guests that may run here: they were started, and are not known to have ended.
    pub(crate) fn drivers(&self) -> BTreeSet<DriverName> {
        let inner = self.lock();
        let may_run = |slot: &&Slot| {
            let record = &slot.record;
            let is_to_run = record.assignment.as_ref().is_some_and(|last| !matches!(last.role, Role::Hold));
            is_to_run && record.started.is_some() && record.ended.is_none()
        };
        inner.slots.values().filter(may_run).filter_map(Slot::driver).collect()
    }

    /// Everything about one VM.
    pub(crate) fn look(&self, vm: VmId) -> Option<Look> {
        let inner = self.lock();
        let slot = inner.slots.get(&vm)?;
        Some(Look {
            driver: slot.driver,
            guest: slot.guest.clone(),
            desired: slot.desired.clone(),
            is_from_backup: slot.is_from_backup,
            orders: slot.orders.clone(),
            record: Arc::clone(&slot.record),
            is_unsaved: slot.unsaved.is_some(),
            away: slot.driver().and_then(|driver| inner.away.get(&driver)).cloned(),
            has_desired_set: inner.has_desired_set,
            has_leader: is_recent(inner.leader_heard),
        })
    }

    /// `look` with what has been journaled since.
    pub(crate) fn with_current_record(&self, look: &Look) -> Look {
        let record = self.look(look.record.vm).map_or_else(|| Arc::clone(&look.record), |now| now.record);
        Look { record, ..look.clone() }
    }

    pub(crate) fn has_leader(&self) -> bool {
        is_recent(self.lock().leader_heard)
    }

    /// Notes that the leader has just sent something, or that its session has ended.
    pub(crate) fn hear_leader(&self, is_there: bool) {
        self.lock().leader_heard = is_there.then(Instant::now);
    }

    /// Notes which commands have led to the next desired set: correlation ids by the UID of a VM or task.
    pub(crate) fn follow(&self, ids: impl IntoIterator<Item = (String, String)>) {
        let known = ids.into_iter().filter_map(|(uid, id)| Some((uid.parse().ok()?, id)));
        let mut inner = self.lock();
        if inner.correlation_ids.len() > CORRELATION_IDS_MAX {
            inner.correlation_ids.clear();
        }
        inner.correlation_ids.extend(known);
    }

    /// The correlation id of the command that led to work on a VM or for a task. Empty: no command is known.
    pub(crate) fn correlation_id(&self, of: Uuid) -> String {
        self.lock().correlation_ids.get(&of).cloned().unwrap_or_default()
    }

    /// The images that the last desired set named.
    pub(crate) fn images(&self) -> Arc<BTreeMap<Name, ImageSpec>> {
        Arc::clone(&self.lock().images)
    }

    /// SHA-256 of all images that VMs assigned to this host may need. None: no desired set has come yet.
    pub(crate) fn needed_images(&self) -> Option<BTreeSet<String>> {
        let inner = self.lock();
        let desired = inner.slots.values().filter_map(|slot| slot.desired.as_deref());
        let needed = inner.images.values().chain(desired.flat_map(|desired| desired.disk_copies.values()));
        inner.has_desired_set.then(|| needed.map(|spec| spec.sha256.clone()).collect())
    }

    /// The generation of the last desired set.
    pub(crate) fn generation(&self) -> Revision {
        self.lock().generation
    }

    /// The highest incarnation of each VM that the host was told, as far as that is on disk.
    pub(crate) fn incarnations(&self) -> BTreeMap<VmId, Incarnation> {
        let incarnation = |slot: &Slot| slot.unsaved.unwrap_or(slot.record.incarnation);
        self.lock().slots.iter().map(|(vm, slot)| (*vm, incarnation(slot))).collect()
    }

    /// Enters a record that is durable.
    pub(crate) fn remember(&self, record: Record) {
        self.set_record(record, false);
    }

    /// Enters a record that is not on disk yet: it could not be written, or will be written with the next change.
    pub(crate) fn remember_unsaved(&self, record: Record) {
        self.set_record(record, true);
    }

    fn set_record(&self, record: Record, is_unsaved: bool) {
        let mut inner = self.lock();
        let vm = record.vm;
        let is_held = record.assignment.as_ref().is_some_and(|last| matches!(last.role, Role::Hold));
        if let Some(slot) = inner.slots.get_mut(&vm) {
            slot.unsaved = is_unsaved.then(|| slot.unsaved.unwrap_or(slot.record.incarnation));
            slot.driver = record.assignment.as_ref().map(|a| a.spec.driver).or(slot.driver);
            slot.record = Arc::new(record);
            slot.is_from_backup &= slot.has_new_spec();
            inner.dirty.insert(vm);
        }
        drop(inner);
        self.changed.notify_one();
        if is_held {
            self.rested.send_replace(());
        }
    }

    /// Notes what the agent is doing to start a VM that has no process yet.
    pub(crate) fn doing(&self, vm: VmId, doing: Option<String>) {
        let mut inner = self.lock();
        if let Some(slot) = inner.slots.get_mut(&vm)
            && slot.doing != doing
        {
            slot.doing = doing;
            inner.dirty.insert(vm);
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Notes how much of a disk's file is copied, percent.
    pub(crate) fn copied(&self, vm: VmId, percent: u32) {
        let mut inner = self.lock();
        if let Some(slot) = inner.slots.get_mut(&vm) {
            slot.copied_percent = percent;
            inner.dirty.insert(vm);
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Notes how much of the files of a VM that is off was sent.
    pub(crate) fn sent(&self, vm: VmId, progress: SendProgress) {
        let mut inner = self.lock();
        if let Some(slot) = inner.slots.get_mut(&vm) {
            slot.sent = progress;
            inner.dirty.insert(vm);
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Wakes the VM's worker. True if there is none and the caller must start one. A VM whose record cannot be read never has one.
    pub(crate) fn wake(&self, vm: VmId) -> bool {
        let mut inner = self.lock();
        let Some(slot) = inner.slots.get_mut(&vm).filter(|slot| slot.unread.is_none()) else { return false };
        slot.awake = true;
        slot.woken.notify_one();
        !std::mem::replace(&mut slot.working, true)
    }

    /// Notified when the VM's worker is woken.
    pub(crate) fn woken(&self, vm: VmId) -> Arc<Notify> {
        self.lock().slots.get(&vm).map(|slot| Arc::clone(&slot.woken)).unwrap_or_default()
    }

    /// The worker begins to look: changes from now on wake it again.
    pub(crate) fn begin_look(&self, vm: VmId) {
        if let Some(slot) = self.lock().slots.get_mut(&vm) {
            slot.awake = false;
        }
    }

    /// The worker has nothing to do. True if it may end; false if it was woken meanwhile.
    pub(crate) fn leave(&self, vm: VmId) -> bool {
        let mut inner = self.lock();
        let Some(slot) = inner.slots.get_mut(&vm) else { return true };
        slot.working = slot.awake;
        !slot.working
    }

    /// Removes the oldest tombstones from the table, except for the last `max`, and returns their VMs.
    pub(crate) fn thin(&self, max: usize) -> Vec<VmId> {
        let mut inner = self.lock();
        let buried = |slot: &Slot| {
            let is_left = slot.record.is_tombstone() && slot.unread.is_none();
            is_left && slot.guest.is_none() && slot.desired.is_none()
        };
        let mut tombs: Vec<_> = inner
            .slots
            .iter()
            .filter(|(_, slot)| buried(slot) && !slot.working)
            .map(|(vm, slot)| (slot.record.generation, *vm))
            .collect();
        tombs.sort_unstable();
        let surplus = tombs.len().saturating_sub(max);
        tombs.truncate(surplus);
        tombs.into_iter().map(|(_, vm)| vm).inspect(|vm| drop(inner.slots.remove(vm))).collect()
    }
}
