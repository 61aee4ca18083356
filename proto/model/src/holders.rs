//! The six places in which the spec of a VM lives, and the references in all of them.

use crate::Object;
use crate::vm::references::{Reference, Site};
use crate::vm::{Built, VmSpec};

/// Where a spec lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpecPlace {
    /// `spec` of a VM.
    Spec,
    /// `status.built`: the devices of its process, or of its saved memory.
    Process,
    /// `spec.next`.
    Next,
    /// A snapshot.
    Snapshot,
    /// A version of a template.
    Template,
    /// A backup.
    Backup,
}

impl Object {
    /// Each spec in the object with its place, except for that of a process, which has only devices.
    #[must_use]
    pub fn vm_specs(&self) -> Vec<(SpecPlace, &VmSpec)> {
        match self {
            Self::Vm(vm) => {
                let next = vm.spec.next.as_deref().map(|next| (SpecPlace::Next, next));
                std::iter::once((SpecPlace::Spec, &*vm.spec)).chain(next).collect()
            }
            Self::Snapshot(one) => {
                one.status.vm_spec.iter().map(|spec| (SpecPlace::Snapshot, &**spec)).collect()
            }
            Self::Template(one) => {
                one.spec.versions.iter().map(|version| (SpecPlace::Template, &version.vm)).collect()
            }
            Self::Backup(one) => one.status.vm_spec.iter().map(|spec| (SpecPlace::Backup, &**spec)).collect(),
            _ => Vec::new(),
        }
    }

    /// All that the specs in the object refer to. Left out is what no VM will get from them.
    #[must_use]
    pub fn spec_references(&self) -> Vec<(SpecPlace, Reference<'_>)> {
        let mut all = Vec::new();
        for (place, spec) in self.vm_specs() {
            let references = match place {
                SpecPlace::Next | SpecPlace::Snapshot => spec.machine_references(),
                _ => spec.references(),
            };
            // A template or a backup belongs to a project by a field of its own.
            let counts =
                |reference: &Reference<'_>| reference.site != Site::Project || place == SpecPlace::Spec;
            all.extend(references.into_iter().filter(counts).map(|reference| (place, reference)));
        }
        if let Self::Vm(vm) = self {
            let in_process = vm.status.built.iter().flat_map(|built| built.references());
            all.extend(in_process.map(|reference| (SpecPlace::Process, reference)));
        }
        all
    }

    /// Changes the specs that the object has in this place.
    pub fn edit_vm_specs(&mut self, place: SpecPlace, edit: &dyn Fn(&mut VmSpec)) {
        match (self, place) {
            (Self::Vm(vm), SpecPlace::Spec) => edit(&mut vm.spec),
            (Self::Vm(vm), SpecPlace::Next) => vm.spec.next.iter_mut().for_each(|next| edit(next)),
            (Self::Vm(vm), SpecPlace::Process) => {
                let Some(built) = &mut vm.status.built else { return };
                let mut spec = built.onto(&vm.spec);
                edit(&mut spec);
                let VmSpec { disks, cdroms, nics, .. } = spec;
                *built = Built { disks, cdroms, nics, ..Built::clone(built) }.into();
            }
            (Self::Snapshot(one), SpecPlace::Snapshot) => {
                one.status.vm_spec.iter_mut().for_each(|spec| edit(spec));
            }
            (Self::Template(one), SpecPlace::Template) => {
                one.spec.versions.iter_mut().for_each(|version| edit(&mut version.vm));
            }
            (Self::Backup(one), SpecPlace::Backup) => {
                one.status.vm_spec.iter_mut().for_each(|spec| edit(spec));
            }
            _ => {}
        }
    }
}
