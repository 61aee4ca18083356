//! Shows objects under their short names to a caller who sees only one project. Every client then gets back the names that it chose,
//! also one that knows nothing of aliases.

use dunlin_model::vm::{Disk, DiskSource, VmSpec};
use dunlin_model::{Kind, Name, Object, Shared};
use dunlin_state::State;
use dunlin_state::rights::Grants;

/// The names of one caller.
#[derive(Clone, Copy)]
pub(super) struct ShortNames<'a> {
    pub(super) state: &'a State,
    pub(super) grants: &'a Grants,
}

impl ShortNames<'_> {
    /// The alias of an object, if that is what the caller is shown as its name.
    pub(super) fn of(self, object: &Object) -> Option<&Name> {
        let (alias, kind) = (object.alias()?, object.kind());
        let namespace = self.grants.namespace(kind).filter(|own| object.namespace() == Some(own))?;
        // A project may have volumes of that name in several storage pools.
        let is_unique = kind != Kind::Volume
            || self.state.in_namespace(kind, namespace, alias).all(|other| other.uid() == object.uid());
        is_unique.then_some(alias)
    }

    fn lookup(self, kind: Kind, name: &Name) -> Option<Name> {
        self.grants.namespace(kind)?;
        self.of(self.state.object_named(kind, name)?).cloned()
    }

    fn shorten(self, kind: Kind, name: &mut Name) {
        if let Some(short) = self.lookup(kind, name) {
            *name = short;
        }
    }

    /// Shortens the name of an object, and the names of those that it refers to.
    pub(super) fn apply(self, object: &mut Object) {
        if let Some(short) = self.of(object).cloned() {
            object.set_name(short);
        }
        match object {
            Object::Vm(vm) => {
                self.in_spec(&mut vm.spec);
                if let Some(built) = vm.status.built.as_mut().filter(|built| self.changes(&built.disks)) {
                    self.in_disks(&mut built.disks);
                }
            }
            Object::Volume(volume) if self.grants.namespace(Kind::Volume).is_some() => {
                volume.status.name_in_pool =
                    Some(volume.short_name().clone()).filter(|short| *short != volume.metadata.name);
                let holders = std::mem::take(&mut volume.status.vms).into_iter();
                volume.status.vms = holders.map(|vm| self.lookup(Kind::Vm, &vm).unwrap_or(vm)).collect();
            }
            Object::Snapshot(snapshot) => {
                self.shorten(Kind::Vm, &mut snapshot.spec.vm_name);
                snapshot.status.vm_spec.iter_mut().for_each(|spec| self.in_spec(spec));
            }
            Object::Backup(backup) if self.grants.namespace(Kind::Backup).is_some() => {
                backup.spec.vm_name = backup.short_vm_name().clone();
            }
            Object::FloatingAddress(reserved) => {
                reserved.status.vm_name.iter_mut().for_each(|vm| self.shorten(Kind::Vm, vm));
            }
            Object::Migration(migration) => self.shorten(Kind::Vm, &mut migration.spec.vm_name),
            Object::Recommendation(recommendation) => {
                self.shorten(Kind::Vm, &mut recommendation.spec.vm_name);
            }
            Object::Task(task) => self.shorten(task.spec.kind, &mut task.spec.name),
            Object::Event(event) => {
                let about = &mut event.spec.about;
                match self.grants.namespace(about.kind).and(about.name_in_project.as_ref()) {
                    Some(short) if about.kind != Kind::Volume => about.name = short.clone(),
                    _ => self.shorten(about.kind, &mut about.name),
                }
            }
            _ => {}
        }
    }

    /// Does the caller know the volume of one of these disks by an alias?
    pub(super) fn changes(self, disks: &[Disk]) -> bool {
        disks.iter().filter_map(Disk::volume).any(|name| self.lookup(Kind::Volume, name).is_some())
    }

    /// A spec that does not change is not copied.
    fn in_spec(self, spec: &mut Shared<VmSpec>) {
        if self.changes(&spec.disks) || spec.next.as_ref().is_some_and(|next| self.changes(&next.disks)) {
            self.in_disks(&mut spec.disks);
            spec.next.iter_mut().for_each(|next| self.in_disks(&mut next.disks));
        }
    }

    fn in_disks(self, disks: &mut [Disk]) {
        for disk in disks {
            if let DiskSource::Volume(name) = &mut disk.source {
                self.shorten(Kind::Volume, name);
            }
        }
    }
}
