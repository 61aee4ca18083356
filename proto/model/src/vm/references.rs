//! The objects that a spec refers to, and where it does. The [table of fields](super::fields) names a function here for each field.

use std::collections::BTreeSet;
use std::fmt;

use super::fields::Fields;
use super::{Boot, Built, DiskSource, FileRef, NicNetwork, Placement, VmSpec};
use crate::ha::HaSpec;
use crate::passthrough::DeviceRequest;
use crate::{Kind, Name};

/// A name of another object in a spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// Kind of the object.
    pub kind: Kind,
    /// Its name, as the spec has it.
    pub name: &'a Name,
    /// Where the spec has it.
    pub site: Site,
}

/// A field of a spec that refers to an object. The number is the position of a device in its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // `Display` has the path of each.
pub enum Site {
    Project,
    Host,
    LeasePool,
    After,
    Kernel,
    Initrd,
    Floppy,
    Medium(usize),
    DiskSource(usize),
    DiskPool(usize),
    Network(usize),
    Group(usize),
    DeviceClass(usize),
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project => write!(f, "spec.project"),
            Self::Host => write!(f, "spec.placement.host"),
            Self::LeasePool => write!(f, "spec.ha.lease_pool"),
            Self::After => write!(f, "spec.ha.after"),
            Self::Kernel => write!(f, "spec.boot.kernel"),
            Self::Initrd => write!(f, "spec.boot.initrd"),
            Self::Floppy => write!(f, "spec.floppy"),
            Self::Medium(at) => write!(f, "spec.cdroms[{at}].medium"),
            Self::DiskSource(at) => write!(f, "spec.disks[{at}].source"),
            Self::DiskPool(at) => write!(f, "spec.disks[{at}].pool"),
            Self::Network(at) => write!(f, "spec.nics[{at}].network"),
            Self::Group(at) => write!(f, "spec.nics[{at}].groups"),
            Self::DeviceClass(at) => write!(f, "spec.devices[{at}].class"),
        }
    }
}

impl VmSpec {
    /// All that it refers to, without the next spec.
    #[must_use]
    pub fn references(&self) -> Vec<Reference<'_>> {
        let mut all = Vec::new();
        self.add_references(0, |_| true, &mut all);
        all
    }

    /// The same for a next spec or a snapshot, whose project and policies do not count.
    #[must_use]
    pub fn machine_references(&self) -> Vec<Reference<'_>> {
        let mut all = Vec::new();
        self.add_references(0, |class| !class.is_single(), &mut all);
        all
    }

    /// Replaces each name for which `renamed` has another one.
    pub fn rename_references(&mut self, renamed: impl Fn(&Reference<'_>) -> Option<Name>) {
        let change =
            |reference: Reference<'_>| Some((reference.site, reference.name.clone(), renamed(&reference)?));
        let changes: Vec<_> = self.references().into_iter().filter_map(change).collect();
        for (site, from, to) in changes {
            self.rename_at(site, &from, to);
        }
    }

    fn rename_at(&mut self, site: Site, from: &Name, to: Name) {
        let replace = |names: &mut BTreeSet<Name>| {
            names.remove(from);
            names.insert(to.clone());
        };
        match (site, &mut self.boot) {
            (Site::Project, _) => self.project = to,
            (Site::Host, _) => self.placement.host = Some(to),
            (Site::LeasePool, _) => self.ha.iter_mut().for_each(|ha| ha.lease_pool = Some(to.clone())),
            (Site::After, _) => self.ha.iter_mut().for_each(|ha| replace(&mut ha.after)),
            (Site::Kernel, Boot::Kernel { kernel, .. }) => *kernel = FileRef::Image(to),
            (Site::Initrd, Boot::Kernel { initrd, .. }) => *initrd = Some(FileRef::Image(to)),
            (Site::Kernel | Site::Initrd, Boot::Disk | Boot::Cdrom) => {}
            (Site::Floppy, _) => self.floppy = Some(FileRef::Image(to)),
            (Site::Medium(at), _) => self.cdroms[at].medium = Some(FileRef::Image(to)),
            (Site::DiskSource(at), _) => match &mut self.disks[at].source {
                DiskSource::Image(name) | DiskSource::Volume(name) => *name = to,
                DiskSource::Backup(backup) => backup.name = to,
                DiskSource::Path(_) | DiskSource::EmptyMib(_) | DiskSource::Url(_) => {}
            },
            (Site::DiskPool(at), _) => self.disks[at].pool = Some(to),
            (Site::Network(at), _) => self.nics[at].network = NicNetwork::Network(to),
            (Site::Group(at), _) => replace(&mut self.nics[at].groups),
            (Site::DeviceClass(at), _) => self.devices[at].class = to,
        }
    }
}

impl Built {
    /// What the devices of the process refer to.
    #[must_use]
    pub fn references(&self) -> Vec<Reference<'_>> {
        let mut all = Vec::new();
        devices(&self.disks, 0, &mut all);
        devices(&self.cdroms, 0, &mut all);
        devices(&self.nics, 0, &mut all);
        all
    }
}

type All<'a> = Vec<Reference<'a>>;

fn add<'a>(all: &mut All<'a>, kind: Kind, site: Site, names: impl IntoIterator<Item = &'a Name>) {
    all.extend(names.into_iter().map(|name| Reference { kind, name, site }));
}

fn add_images<'a>(all: &mut All<'a>, site: Site, files: impl IntoIterator<Item = &'a FileRef>) {
    add(all, Kind::Image, site, files.into_iter().filter_map(FileRef::image));
}

pub(super) const fn none<T>(_: &T, _: usize, _: &mut All<'_>) {}

pub(super) fn devices<'a, T: Fields>(devices: &'a [T], _: usize, all: &mut All<'a>) {
    devices.iter().enumerate().for_each(|(at, device)| device.add_references(at, |_| true, all));
}

pub(super) fn project<'a>(name: &'a Name, _: usize, all: &mut All<'a>) {
    add(all, Kind::Project, Site::Project, [name]);
}

pub(super) fn placement<'a>(placement: &'a Placement, _: usize, all: &mut All<'a>) {
    add(all, Kind::Host, Site::Host, &placement.host);
}

pub(super) fn ha<'a>(ha: impl IntoIterator<Item = &'a HaSpec>, _: usize, all: &mut All<'a>) {
    for HaSpec { priority: _, after, lease_pool } in ha {
        add(all, Kind::Vm, Site::After, after);
        add(all, Kind::Pool, Site::LeasePool, lease_pool);
    }
}

pub(super) fn boot<'a>(boot: &'a Boot, _: usize, all: &mut All<'a>) {
    match boot {
        Boot::Kernel { kernel, initrd, cmdline: _ } => {
            add_images(all, Site::Kernel, [kernel]);
            add_images(all, Site::Initrd, initrd);
        }
        Boot::Disk | Boot::Cdrom => {}
    }
}

pub(super) fn floppy<'a>(file: impl IntoIterator<Item = &'a FileRef>, _: usize, all: &mut All<'a>) {
    add_images(all, Site::Floppy, file);
}

pub(super) fn medium<'a>(file: impl IntoIterator<Item = &'a FileRef>, at: usize, all: &mut All<'a>) {
    add_images(all, Site::Medium(at), file);
}

pub(super) fn device_classes<'a>(requests: &'a [DeviceRequest], _: usize, all: &mut All<'a>) {
    for (at, request) in requests.iter().enumerate() {
        add(all, Kind::DeviceClass, Site::DeviceClass(at), [&request.class]);
    }
}

pub(super) fn disk_source<'a>(source: &'a DiskSource, at: usize, all: &mut All<'a>) {
    let (kind, name) = match source {
        DiskSource::Image(name) => (Kind::Image, name),
        DiskSource::Volume(name) => (Kind::Volume, name),
        DiskSource::Backup(backup) => (Kind::Backup, &backup.name),
        DiskSource::Path(_) | DiskSource::EmptyMib(_) | DiskSource::Url(_) => return,
    };
    add(all, kind, Site::DiskSource(at), [name]);
}

pub(super) fn disk_pool<'a>(pool: impl IntoIterator<Item = &'a Name>, at: usize, all: &mut All<'a>) {
    add(all, Kind::Pool, Site::DiskPool(at), pool);
}

pub(super) fn network<'a>(network: &'a NicNetwork, at: usize, all: &mut All<'a>) {
    match network {
        NicNetwork::Network(name) => add(all, Kind::Network, Site::Network(at), [name]),
        NicNetwork::User | NicNetwork::Tap(_) => {}
    }
}

pub(super) fn groups<'a>(names: &'a BTreeSet<Name>, at: usize, all: &mut All<'a>) {
    add(all, Kind::SecurityGroup, Site::Group(at), names);
}
