//! Recovery of VMs, volumes, images and templates from a storage pool after the cluster was lost: the records beside their data, what a
//! host finds in the pool, and which objects were recovered.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::image::ImageSpec;
use crate::project::ProjectIdentity;
use crate::template::TemplateSpec;
use crate::vm::fill::Fill;
use crate::vm::{KeptPoolDisk, VmSpec};
use crate::volume::VolumeSpec;
use crate::{ImageId, Kind, Labels, Name, Shared, TemplateId, VmId, VolumeId};

/// Most objects that a task lists. Nobody reads longer lists, and the whole list is stored with each step of the task.
pub const LISTED_MAX: usize = 1_000;

/// The record of a VM, which is stored beside its disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmRecord {
    /// UID of the VM, which is also the name of the folder with its disks.
    pub uid: VmId,
    /// Name of the VM.
    pub name: Name,
    /// Labels of the VM.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Spec of the VM, with its power set to stopped.
    pub spec: Shared<VmSpec>,
    /// Identity of the project that the spec names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_identity: Option<ProjectIdentity>,
    /// UIDs of the volumes that the spec names. Each is also the name of the volume's folder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, VolumeId>,
    /// Its removed disks that are still in storage pools. A host reports those that it has found.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_in_pools: BTreeMap<Name, KeptPoolDisk>,
    /// Its disks that are incomplete without their backups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fills: BTreeMap<Name, Fill>,
}

/// The record of a volume, which is stored beside its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// UID of the volume, which is also the name of the folder with its file.
    pub uid: VolumeId,
    /// Name of the volume.
    pub name: Name,
    /// Labels of the volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Spec of the volume. When a host reports it, the pool and the size are those that it has found.
    pub spec: Shared<VolumeSpec>,
    /// Identity of the project that the spec names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_identity: Option<ProjectIdentity>,
}

/// The record of an image, which is stored beside its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// UID of the image.
    pub uid: ImageId,
    /// Name of the image.
    pub name: Name,
    /// Labels of the image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Spec of the image. When a host reports it, the pool is the one in which it was found.
    pub spec: ImageSpec,
    /// Identity of the project that the spec names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_identity: Option<ProjectIdentity>,
}

/// The record of a template, which is stored beside the images that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateRecord {
    /// UID of the template.
    pub uid: TemplateId,
    /// Name of the template.
    pub name: Name,
    /// Labels of the template.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Spec of the template, with its versions.
    pub spec: TemplateSpec,
    /// Identity of the project that the spec names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_identity: Option<ProjectIdentity>,
    /// The highest number that any version has had.
    pub last_number: u32,
}

/// Which part of a storage pool a host is to search next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverOrder {
    /// Name of the storage pool.
    pub pool: Name,
    /// Search the folders that follow this one. None: begin with the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Uuid>,
}

/// What a host has found in some folders of a storage pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolFinds {
    /// The folder that the order named: the search began after it. None: it began with the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Uuid>,
    /// The last folder that was searched. None: there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub up_to: Option<Uuid>,
    /// What was found, in the order of the folders.
    pub finds: Vec<PoolFind>,
    /// There are no more folders.
    pub is_last: bool,
}

/// What was found in one folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolFind {
    /// A VM.
    Vm(FoundVm),
    /// A volume.
    Volume(VolumeRecord),
    /// Disks without a readable record.
    Unknown(UnknownFind),
    /// An image whose data is there.
    Image(ImageRecord),
    /// A template.
    Template(FoundTemplate),
    /// An image or template that cannot be recovered.
    UnknownImage(UnknownFind),
}

/// A VM and the parts of it that were found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundVm {
    /// Record of the VM.
    pub vm: VmRecord,
    /// The VM's own disks that were found.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<Name, FoundDisk>,
    /// The VM's volumes that were found.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeRecord>,
    /// Whether there is a copy of its UEFI variables and TPM data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub firmware: bool,
}

/// A template and the parts of it that were found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundTemplate {
    /// Record of the template.
    pub template: TemplateRecord,
    /// Its images whose data was found.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<ImageRecord>,
}

/// A disk that was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundDisk {
    /// Storage pool with the disk.
    pub pool: Name,
    /// Size of the disk as a guest sees it, MiB.
    pub size_mib: u64,
}

/// A folder whose contents cannot be identified or used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownFind {
    /// Its name.
    pub uid: Uuid,
    /// The reason.
    pub why: String,
}

impl PoolFind {
    /// The project that its record names.
    #[must_use]
    pub fn project(&self) -> Option<(&Name, Option<ProjectIdentity>)> {
        match self {
            Self::Vm(FoundVm { vm, .. }) => Some((&vm.spec.project, vm.project_identity)),
            Self::Volume(volume) => Some((&volume.spec.project, volume.project_identity)),
            Self::Image(image) => Some((image.spec.project.as_ref()?, image.project_identity)),
            Self::Template(FoundTemplate { template, .. }) => {
                Some((template.spec.project.as_ref()?, template.project_identity))
            }
            Self::Unknown(_) | Self::UnknownImage(_) => None,
        }
    }

    /// UID of what was found.
    #[must_use]
    pub fn uid(&self) -> Uuid {
        match self {
            Self::Vm(found) => found.vm.uid.0,
            Self::Volume(volume) => volume.uid.0,
            Self::Unknown(unknown) | Self::UnknownImage(unknown) => unknown.uid,
            Self::Image(image) => image.uid.0,
            Self::Template(found) => found.template.uid.0,
        }
    }
}

/// What was found in a storage pool and the cluster did not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The folder of the pool that was last looked through.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub up_to: Option<Uuid>,
    /// What was found; at most 1000 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub found: Vec<FoundObject>,
    /// How many came back, or could if this is a dry run.
    #[serde(default)]
    pub back: u64,
    /// How many others there are.
    #[serde(default)]
    pub refused: u64,
}

/// An object that was found in a storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FoundObject {
    /// Vm, Volume, Image or Template.
    pub kind: Kind,
    /// Its name. Where nobody can tell that, its uid.
    pub name: String,
    /// Its uid, and the name of its folder in the pool. Only zeros if it was asked for by its name and not found.
    pub uid: Uuid,
    /// Size of its disks or data that are there, MiB. Volumes and images count by themselves.
    #[serde(default)]
    pub size_mib: u64,
    /// What it comes back without.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
    /// Why it does not come back; empty if it does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// The project that it comes back to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
}

impl FoundObject {
    /// Objects that were not found have a nil UID, and are compared by name.
    fn is_same(&self, other: &Self) -> bool {
        self.uid == other.uid && (!self.uid.is_nil() || self.name == other.name)
    }
}

impl Recovery {
    /// Counts an object, and lists it if the list has room. An object that belongs to several others is listed once, and counts as
    /// recovered if that worked with any of them.
    pub fn add(&mut self, found: FoundObject) {
        if let Some(known) = self.found.iter_mut().find(|known| known.is_same(&found)) {
            if !known.problem.is_empty() && found.problem.is_empty() {
                *known = found;
                self.back += 1;
                self.refused = self.refused.saturating_sub(1);
            }
            return;
        }
        let count = if found.problem.is_empty() { &mut self.back } else { &mut self.refused };
        *count += 1;
        if self.found.len() < LISTED_MAX {
            self.found.push(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All objects are counted, also those that the list has no room for.
    #[test]
    fn a_long_list_is_cut() {
        let mut recovery = Recovery::default();
        for number in 0..1_500_u32 {
            let problem = if number % 3 == 0 { "its name is taken".to_owned() } else { String::new() };
            let (name, uid) = ("web".to_owned(), Uuid::from_u128(number.into()));
            let (size_mib, lacks) = (1, Vec::new());
            recovery.add(FoundObject { kind: Kind::Vm, name, uid, size_mib, lacks, problem, project: None });
        }
        assert_eq!((recovery.back, recovery.refused, recovery.found.len()), (1_000, 500, LISTED_MAX));
    }

    /// A volume of two VMs is listed once, and is recovered if either VM could be recovered with it.
    #[test]
    fn each_is_listed_once() {
        let mut recovery = Recovery::default();
        let mut add = |name: &str, uid: u128, problem: &str| {
            let (kind, name, uid) = (Kind::Volume, name.to_owned(), Uuid::from_u128(uid));
            recovery.add(FoundObject {
                kind,
                name,
                uid,
                size_mib: 1,
                lacks: Vec::new(),
                problem: problem.to_owned(),
                project: None,
            });
            (recovery.back, recovery.refused)
        };
        assert_eq!(add("data", 7, "its VM does not come back"), (0, 1));
        assert_eq!(add("data", 7, ""), (1, 0));
        assert_eq!(add("data", 7, "its VM does not come back"), (1, 0));
        assert_eq!((add("web", 0, "it is nowhere"), add("db", 0, "it is nowhere")), ((1, 1), (1, 2)));
    }
}
