//! Who refers to an object: the specs of VMs, their processes and next specs, snapshots, templates and backups. Every deletion, rename
//! and move asks here.

mod deletion;

use std::sync::Arc;

pub(crate) use deletion::{blockers, blockers_except, in_use, refuse_deletion, warn_of_deletion};
use dunlin_model::holders::SpecPlace;
use dunlin_model::project::default_project;
use dunlin_model::vm::references::{Reference, Site};
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::{Kind, Level, Name, Object};

use crate::disks::volume;
use crate::draft::Draft;
use crate::{Lookup, State};

/// The kinds of objects that have specs of VMs.
const HOLDING: [Kind; 4] = [Kind::Vm, Kind::Snapshot, Kind::Template, Kind::Backup];

/// One reference to an object.
#[derive(Clone, Copy, Debug)]
pub struct Holder<'a> {
    /// The VM, snapshot, template or backup that has the reference.
    pub object: &'a Arc<Object>,
    /// In which of its specs.
    pub place: SpecPlace,
    /// The reference.
    pub reference: Reference<'a>,
}

impl<'a> Holder<'a> {
    /// The disk that has the reference, if one has.
    fn disk(&self) -> Option<&'a Disk> {
        let (Site::DiskSource(at) | Site::DiskPool(at)) = self.reference.site else { return None };
        match (&**self.object, self.place) {
            (Object::Vm(vm), SpecPlace::Process) => vm.status.built.as_ref()?.disks.get(at),
            (object, place) => object.vm_specs().into_iter().rfind(|(of, _)| *of == place)?.1.disks.get(at),
        }
    }
}

impl State {
    /// The object that a spec in this project means by a reference. None: it is gone, or closed to the project.
    #[must_use]
    pub fn referent(&self, project: &Name, reference: &Reference<'_>) -> Option<&Arc<Object>> {
        let Reference { kind, name, .. } = *reference;
        let named = || self.object_named(kind, name);
        match kind {
            Kind::Vm | Kind::SecurityGroup | Kind::Volume => self.in_namespace(kind, project, name).next(),
            _ => named().filter(|object| match &***object {
                Object::Image(image) => image.spec.is_open_to(Some(project)),
                Object::Network(network) => network.spec.is_open_to(project),
                Object::DeviceClass(class) => class.spec.is_open_to(project),
                _ => true,
            }),
        }
    }

    /// The object that a stored reference leads to. A VM keeps its images and volumes when it moves to another project.
    #[must_use]
    pub fn target_of(&self, holder: &Holder<'_>) -> Option<&Arc<Object>> {
        let (Reference { kind, name, .. }, project) =
            (holder.reference, self.project_of_specs(holder.object));
        match (kind, holder.place) {
            (Kind::Volume, SpecPlace::Next) if self.level() >= Level::ADMISSION => {
                let pool = holder.disk().and_then(|disk| disk.pool.as_ref());
                let is_in_pool = |one: &&Arc<Object>| matches!(&***one, Object::Volume(volume) if Some(&volume.spec.pool) == pool);
                self.in_namespace(kind, &project, name)
                    .find(is_in_pool)
                    .or_else(|| self.referent(&project, &holder.reference))
            }
            (Kind::Volume, SpecPlace::Next | SpecPlace::Template) => {
                self.object_named(kind, name).filter(|volume| volume.project() == Some(&project))
            }
            (Kind::Image, SpecPlace::Next) => self.referent(&project, &holder.reference),
            (Kind::Image | Kind::Volume | Kind::DeviceClass, _) => self.object_named(kind, name),
            _ => self.referent(&project, &holder.reference),
        }
    }

    /// The project in which the names in the specs of an object count.
    fn project_of_specs(&self, object: &Object) -> Name {
        let of_vm = match object {
            Object::Snapshot(snapshot) => self.vm(snapshot.spec.vm).map(|vm| &vm.spec.project),
            _ => None,
        };
        of_vm.or_else(|| object.project()).cloned().unwrap_or_else(default_project)
    }

    /// All references to an object, VMs first. Of backups only those are known whose objects can be renamed.
    pub fn holders_of<'a>(&'a self, object: &'a Object) -> impl Iterator<Item = Holder<'a>> {
        let kind = object.kind();
        let in_pool = if let Object::Volume(volume) = object { Some(volume.called()) } else { None };
        let mut names: Vec<&Name> = [object.name(), object.short_name()].into_iter().chain(in_pool).collect();
        names.sort_unstable();
        names.dedup();
        let keys = HOLDING
            .into_iter()
            .flat_map(move |holding| names.clone().into_iter().map(move |name| (holding, name)));
        let named = keys.flat_map(move |(holding, name)| {
            self.lookup_objects(holding, Lookup::of_reference(kind, name)).flat_map(move |object| {
                let references = object.spec_references().into_iter();
                let own =
                    references.filter(move |(_, reference)| reference.kind == kind && reference.name == name);
                own.map(move |(place, reference)| Holder { object, place, reference })
            })
        });
        named.filter(move |holder| {
            let is_public = holder.place == SpecPlace::Template && holder.object.project().is_none();
            let target = match object.project() {
                // A public template names the security group of whichever project uses it.
                Some(project) if is_public && kind == Kind::SecurityGroup => {
                    self.referent(project, &holder.reference)
                }
                _ => self.target_of(holder),
            };
            target.is_some_and(|target| target.uid() == object.uid())
        })
    }
}

/// The holders of an object, with the name that it is about to get. They are stored with [`store`] once it has that name.
pub(crate) fn renamed(state: &State, object: &Object, to: &Name) -> Vec<Object> {
    let is_rewritten = |holder: &Holder<'_>| match (object.kind(), holder.place) {
        (_, SpecPlace::Spec | SpecPlace::Process | SpecPlace::Snapshot) => true,
        (_, SpecPlace::Next) => state.level() >= Level::NAMESPACES,
        // Members of another project must not learn the new name.
        (_, SpecPlace::Template | SpecPlace::Backup) => {
            state.level() >= Level::ADMISSION && holder.object.project() == object.project()
        }
    };
    let mut changed: Vec<Object> = Vec::new();
    for Holder { object: holding, place, reference } in state.holders_of(object).filter(is_rewritten) {
        let known =
            changed.iter().rposition(|one| (one.kind(), one.uid()) == (holding.kind(), holding.uid()));
        let at = known.unwrap_or_else(|| {
            changed.push(Object::clone(holding));
            changed.len() - 1
        });
        let rename =
            |spec: &mut VmSpec| spec.rename_references(|one| (*one == reference).then(|| to.clone()));
        changed[at].edit_vm_specs(place, &rename);
    }
    changed
}

/// Names what the snapshots of a VM refer to, and cannot have in the project that it moves to, and the VMs that start after it.
pub(crate) fn warn_of_move(draft: &mut Draft, vm: &Vm, to: &Name) {
    let (state, from) = (&*draft.state, &vm.spec.project);
    let is_left = |reference: &Reference<'_>| {
        let uid_in = |project| state.referent(project, reference).map(|object| object.uid());
        match reference.kind {
            Kind::Image => false,
            Kind::Volume => {
                state.volume_named(reference.name).is_some_and(|volume| volume.spec.project != *to)
            }
            _ => uid_in(from) != uid_in(to),
        }
    };
    let warnings = state.snapshots_of(vm.metadata.uid).take_while(|_| from != to).filter_map(|snapshot| {
        let left = snapshot.status.vm_spec.as_ref()?.machine_references().into_iter().find(is_left)?;
        Some(format!(
            "snapshot {} names the {} {} of project {from}",
            snapshot.called(),
            left.kind.noun(),
            left.name
        ))
    });
    let stored = state.object(Kind::Vm, vm.metadata.uid.0).filter(|_| from != to);
    let followers = stored
        .into_iter()
        .flat_map(|vm| state.holders_of(vm))
        .filter(|holder| holder.place == SpecPlace::Spec);
    let followers = followers.map(|holder| {
        format!("VM {} no longer starts after {}", holder.object.short_name(), vm.short_name())
    });
    let warnings: Vec<String> = warnings.chain(followers).collect();
    warnings.into_iter().for_each(|warning| draft.warn(warning));
}

/// Stores holders whose references were rewritten.
pub(crate) fn store(draft: &mut Draft, holders: Vec<Object>) {
    // Snapshots first: the status of a volume follows its VM, which is stored last.
    for mut object in holders.into_iter().rev() {
        match &mut object {
            Object::Vm(vm)
                if draft.state.vm(vm.metadata.uid).is_some_and(|stored| stored.spec != vm.spec) =>
            {
                vm.metadata.generation = vm.metadata.generation.next();
            }
            Object::Backup(backup) => draft.state.share_spec(&mut backup.status),
            _ => {}
        }
        match object {
            Object::Vm(vm) if draft.state.level() >= Level::MERGED_FIELDS => draft.put_with_next(vm),
            other => draft.put(other),
        }
    }
}

/// Gives the volumes in next specs the pool and size that they have after this command.
pub(crate) fn follow_volumes(draft: &mut Draft) {
    if draft.state.level() < Level::ADMISSION {
        return;
    }
    let state = &*draft.state;
    let volumes = draft.changed().filter(|object| object.kind() == Kind::Volume);
    let waiting =
        volumes.flat_map(|volume| state.holders_of(volume)).filter(|holder| holder.place == SpecPlace::Next);
    let mut vms: Vec<Object> = waiting.map(|holder| Object::clone(holder.object)).collect();
    vms.dedup_by_key(|vm| vm.uid());
    for vm in &mut vms {
        let project = state.project_of_specs(vm);
        vm.edit_vm_specs(SpecPlace::Next, &|next| volume::refresh_own(state, &project, next));
    }
    store(draft, vms);
}
