//! Keeps the pending changes of a VM when its present spec changes: they are the edits from the old spec to the next one, field by
//! field, and are made again on the new spec.

use crate::Name;
use crate::vm::fields::Fields;
use crate::vm::{Cdrom, Disk, Nic, VmSpec};

/// Which value counts where a pending change and a change of the present spec are about the same field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Winner {
    /// That of the present spec, which a user has just set.
    Present,
    /// The pending one, as in a revert, which nobody has meant for that field.
    Pending,
}

/// One pending change.
struct Edit<'a> {
    /// Its field, below `spec`.
    path: String,
    make: Box<dyn Fn(&mut VmSpec) + 'a>,
}

impl<'a> Edit<'a> {
    fn new(path: String, make: impl Fn(&mut VmSpec) + 'a) -> Self {
        Self { path, make: Box::new(make) }
    }
}

/// A device in one of the lists of a spec.
trait Device: Fields {
    fn list(spec: &VmSpec) -> &[Self];
    fn list_mut(spec: &mut VmSpec) -> &mut Vec<Self>;
    fn path(&self) -> String;

    /// Is `other` this device in a later or earlier spec?
    fn is(&self, other: &Self) -> bool;

    /// Is `added`, which the running VM has got meanwhile, the device that this one was to become?
    fn is_anticipated_by(&self, added: &Self) -> bool {
        self.is(added)
    }

    /// The device with a name that nothing in `spec` has.
    fn named_for(&self, _spec: &VmSpec, _is_reserved: &dyn Fn(&Name) -> bool) -> Self {
        self.clone()
    }
}

impl Device for Disk {
    fn list(spec: &VmSpec) -> &[Self] {
        &spec.disks
    }

    fn list_mut(spec: &mut VmSpec) -> &mut Vec<Self> {
        &mut spec.disks
    }

    fn path(&self) -> String {
        format!("disks[{}]", self.name)
    }

    fn is(&self, other: &Self) -> bool {
        self.name == other.name && self.has_source_of(other)
    }

    fn is_anticipated_by(&self, added: &Self) -> bool {
        if self.is_own() { self == added } else { self.source == added.source }
    }

    fn named_for(&self, spec: &VmSpec, is_reserved: &dyn Fn(&Name) -> bool) -> Self {
        let is_used = |name: &Name| spec.disks.iter().any(|disk| disk.name == *name);
        let mut usual = (0..usize::MAX).map(|index| self.bus.disk_name(index));
        let free = is_used(&self.name).then(|| usual.find(|name| !is_used(name) && !is_reserved(name)));
        Self { name: free.flatten().unwrap_or_else(|| self.name.clone()), ..self.clone() }
    }
}

impl Device for Cdrom {
    fn list(spec: &VmSpec) -> &[Self] {
        &spec.cdroms
    }

    fn list_mut(spec: &mut VmSpec) -> &mut Vec<Self> {
        &mut spec.cdroms
    }

    fn path(&self) -> String {
        format!("cdroms[{}]", self.name)
    }

    fn is(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Device for Nic {
    fn list(spec: &VmSpec) -> &[Self] {
        &spec.nics
    }

    fn list_mut(spec: &mut VmSpec) -> &mut Vec<Self> {
        &mut spec.nics
    }

    fn path(&self) -> String {
        format!("nics[{}]", self.mac.map(|mac| mac.to_string()).unwrap_or_default())
    }

    fn is(&self, other: &Self) -> bool {
        self.mac == other.mac
    }
}

/// The three specs of a merge, and the edits that follow from them.
struct Merge<'a> {
    before: &'a VmSpec,
    pending: &'a VmSpec,
    now: &'a VmSpec,
    winner: Winner,
    is_reserved: &'a dyn Fn(&Name) -> bool,
    edits: Vec<Edit<'a>>,
    /// The paths of pending changes that are given up.
    lost: Vec<String>,
}

fn find<'a, T: Device>(spec: &'a VmSpec, device: &T) -> Option<&'a T> {
    T::list(spec).iter().find(|other| other.is(device))
}

impl<'a> Merge<'a> {
    fn add_fields(&mut self) {
        let Self { before, pending, now, .. } = *self;
        // The lists are merged by device, and the addresses follow the running ones.
        let is_merged = |name| !matches!(name, "disks" | "cdroms" | "nics" | "addresses");
        for field in
            before.changed_fields(pending).filter(|field| !field.class.is_single() && is_merged(field.name))
        {
            if self.winner == Winner::Pending || !(field.differs)(before, now) {
                self.edits.push(Edit::new(field.name.to_owned(), move |spec| (field.copy)(spec, pending)));
            }
        }
    }

    fn add_devices<T: Device>(&mut self) {
        let Self { before, pending, .. } = *self;
        for had in T::list(before) {
            match find(pending, had) {
                Some(wanted) => self.add_changes(had, wanted),
                None => self
                    .edits
                    .push(Edit::new(had.path(), move |spec| T::list_mut(spec).retain(|has| !has.is(had)))),
            }
        }
        let [old_order, new_order] = [(before, pending), (pending, before)].map(|(spec, other)| {
            T::list(spec).iter().filter(|one| find(other, *one).is_some()).collect::<Vec<_>>()
        });
        if let Some((moved, _)) = old_order.iter().zip(&new_order).find(|(old, new)| !old.is(new)) {
            let place = move |one: &T| T::list(pending).iter().take_while(|wanted| !wanted.is(one)).count();
            self.edits.push(Edit::new(format!("the place of {}", moved.path()), move |spec| {
                T::list_mut(spec).sort_by_key(place);
            }));
        }
        for (position, new) in
            T::list(pending).iter().enumerate().filter(|(_, one)| find(before, *one).is_none())
        {
            self.add_device(position, new);
        }
    }

    fn add_changes<T: Device>(&mut self, had: &'a T, wanted: &'a T) {
        let has = find(self.now, had);
        for field in had.changed_fields(wanted) {
            let path = format!("{}.{}", had.path(), field.name);
            match (has, self.winner) {
                (None, Winner::Pending) => self.lost.push(path),
                (None, Winner::Present) => {}
                (Some(has), Winner::Present) if (field.differs)(had, has) => {}
                (Some(_), _) => self.edits.push(Edit::new(path, move |spec| {
                    T::list_mut(spec)
                        .iter_mut()
                        .filter(|has| has.is(had))
                        .for_each(|has| (field.copy)(has, wanted));
                })),
            }
        }
    }

    fn add_device<T: Device>(&mut self, position: usize, new: &'a T) {
        let Self { before, pending, is_reserved, .. } = *self;
        self.edits.push(Edit::new(new.path(), move |spec| {
            T::list_mut(spec).retain(|has| {
                T::list(before).iter().any(|had| had.is(has) && find(pending, had).is_some())
                    || !new.is_anticipated_by(has)
            });
            let named = new.named_for(spec, &|name| {
                is_reserved(name) || pending.disks.iter().any(|disk| disk.name == *name)
            });
            let all = T::list_mut(spec);
            all.insert(position.min(all.len()), named);
        }));
    }

    /// The present spec with the chosen edits. None: a VM cannot have it next.
    fn result(&self, is_chosen: impl Fn(usize) -> bool) -> Option<VmSpec> {
        let mut spec = self.now.clone();
        self.edits
            .iter()
            .enumerate()
            .filter(|(at, _)| is_chosen(*at))
            .for_each(|(_, edit)| (edit.make)(&mut spec));
        (spec.validate().is_ok() && spec.can_follow(self.now).is_ok()).then_some(spec)
    }

    /// The edits that are given up: none, or else a single one, or else each that does not fit those before it.
    fn contradicted(&self) -> Vec<usize> {
        let all = 0..self.edits.len();
        if self.result(|_| true).is_some() {
            return Vec::new();
        }
        if let Some(culprit) = all.clone().find(|culprit| self.result(|at| at != *culprit).is_some()) {
            return vec![culprit];
        }
        all.fold(Vec::new(), |mut left_out, last| {
            if self.result(|at| at <= last && !left_out.contains(&at)).is_none() {
                left_out.push(last);
            }
            left_out
        })
    }
}

impl VmSpec {
    /// Makes the pending changes of `before` those of this spec. Returns the paths of those that contradict it, and are given up.
    /// A pending disk whose name is taken by now gets another one, which is not reserved.
    pub fn keep_pending(
        &mut self,
        before: &Self,
        winner: Winner,
        is_reserved: &dyn Fn(&Name) -> bool,
    ) -> Vec<String> {
        self.next = None;
        let Some(pending) = before.next.as_deref() else { return Vec::new() };
        let now = self.clone();
        let mut merge =
            Merge { before, pending, now: &now, winner, is_reserved, edits: Vec::new(), lost: Vec::new() };
        merge.add_fields();
        merge.add_devices::<Disk>();
        merge.add_devices::<Cdrom>();
        merge.add_devices::<Nic>();
        let left_out = merge.contradicted();
        if let Some(next) = merge.result(|at| !left_out.contains(&at)) {
            self.set_next(next);
        }
        merge.lost.iter().chain(left_out.iter().map(|at| &merge.edits[*at].path)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::{DiskBus, DiskSource, MachineType};

    fn disk(name: &str, source: DiskSource) -> Disk {
        Disk::new(name.parse().unwrap(), source)
    }

    /// The next spec and what is lost, after a change for the next start and then one of the present spec.
    fn merged(
        winner: Winner,
        next: impl Fn(&mut VmSpec),
        live: impl Fn(&mut VmSpec),
    ) -> (VmSpec, Vec<String>) {
        let mut before = VmSpec { disks: vec![disk("vda", DiskSource::EmptyMib(8))], ..VmSpec::new(32) };
        let (mut pending, mut now) = (before.clone(), before.clone());
        next(&mut pending);
        live(&mut now);
        before.set_next(pending);
        let lost = now.keep_pending(&before, winner, &|name| name.as_str() == "vdc");
        (now.at_next_start(), lost)
    }

    #[test]
    fn changes_of_one_disk_are_merged_by_field() {
        let serial = |spec: &mut VmSpec| spec.disks[0].serial = "X1".into();
        let (next, lost) =
            merged(Winner::Present, serial, |spec| spec.disks[0].source = DiskSource::EmptyMib(16));
        assert_eq!(
            (next.disks[0].serial.as_str(), next.disks[0].asked_mib(), lost.len()),
            ("X1", Some(16), 0)
        );
    }

    #[test]
    fn a_pending_disk_makes_way_for_one_of_its_name() {
        let (empty, volume) = (DiskSource::EmptyMib(4), DiskSource::Volume("data".parse().unwrap()));
        let add = |source: DiskSource| move |spec: &mut VmSpec| spec.disks.push(disk("vdb", source.clone()));
        let (next, _) = merged(Winner::Present, add(empty.clone()), add(volume.clone()));
        assert_eq!(next.disks[1..], [disk("vdd", empty), disk("vdb", volume)]);
    }

    #[test]
    fn only_the_contradicted_change_is_given_up() {
        let sata = Disk { bus: DiskBus::Sata, ..disk("sda", DiskSource::EmptyMib(4)) };
        let planned = |spec: &mut VmSpec| (spec.machine, spec.mem_mib) = (MachineType::Pc, 48);
        let (next, lost) = merged(Winner::Present, planned, |spec| spec.disks.push(sata.clone()));
        assert_eq!((next.mem_mib, next.disks.len(), lost), (48, 2, vec!["machine".to_owned()]));
    }

    #[test]
    fn the_winner_decides_about_a_field_that_both_change() {
        let size = |winner| merged(winner, |spec| spec.mem_mib = 48, |spec| spec.mem_mib = 64).0.mem_mib;
        assert_eq!([Winner::Present, Winner::Pending].map(size), [64, 48]);
    }
}
