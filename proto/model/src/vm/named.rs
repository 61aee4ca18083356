//! What a VM's spec refers to: images, and files and network interfaces of hosts.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::references::{Reference, Site};
use super::{Boot, Disk, DiskSource, FileRef, NicNetwork, VmSpec};
use crate::{Kind, Name};

impl VmSpec {
    /// The media in the CD-ROM and floppy drives.
    fn media(&self) -> impl Iterator<Item = &FileRef> {
        self.cdroms.iter().filter_map(|drive| drive.medium.as_ref()).chain(&self.floppy)
    }

    /// All paths and interfaces of hosts that the spec names, and all disks on the network.
    #[must_use]
    pub fn named_on_hosts(&self) -> BTreeSet<Cow<'_, str>> {
        let kernel = match &self.boot {
            Boot::Kernel { kernel, initrd, .. } => [kernel.path(), initrd.as_ref().and_then(FileRef::path)],
            Boot::Disk | Boot::Cdrom => [None, None],
        };
        let disks = self.disks.iter().map(|disk| match &disk.source {
            DiskSource::Path(path) => Some(path.as_str()),
            DiskSource::Image(_)
            | DiskSource::EmptyMib(_)
            | DiskSource::Volume(_)
            | DiskSource::Url(_)
            | DiskSource::Backup(_) => None,
        });
        let urls =
            self.disks.iter().filter_map(Disk::network).map(|disk| Cow::<str>::Owned(disk.to_string()));
        let media = self.media().map(FileRef::path);
        let vars = self.uefi.as_ref().map(|uefi| uefi.vars.as_str()).filter(|path| !path.is_empty());
        let taps = self.nics.iter().map(|nic| match &nic.network {
            NicNetwork::Tap(interface) => Some(interface.as_str()),
            NicNetwork::User | NicNetwork::Network(_) => None,
        });
        let names = disks.chain(media).chain(kernel).chain([vars]).chain(taps).flatten();
        names.map(Cow::Borrowed).chain(urls).collect()
    }

    /// All paths of files on the host that the spec names.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.disks.iter().filter_map(Disk::path).chain(self.boot_paths())
    }

    /// Those of its kernel, its initial RAM disk and its media.
    pub fn boot_paths(&self) -> impl Iterator<Item = &str> {
        let boot = match &self.boot {
            Boot::Kernel { kernel, initrd, .. } => [Some(kernel), initrd.as_ref()],
            Boot::Disk | Boot::Cdrom => [None, None],
        };
        boot.into_iter().flatten().chain(self.media()).filter_map(FileRef::path)
    }

    /// All images that the spec names, without duplicates.
    #[must_use]
    pub fn images(&self) -> BTreeSet<&Name> {
        self.image_references().map(|image| image.name).collect()
    }

    /// The images that every host of the VM needs, also when the disks exist: kernel, initial RAM disk and media.
    pub fn images_in_use(&self) -> impl Iterator<Item = &Name> {
        self.image_references()
            .filter(|image| !matches!(image.site, Site::DiskSource(_)))
            .map(|image| image.name)
    }

    fn image_references(&self) -> impl Iterator<Item = Reference<'_>> {
        self.machine_references().into_iter().filter(|reference| reference.kind == Kind::Image)
    }
}
