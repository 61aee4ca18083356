//! What a VM's spec refers to: images, and files and network interfaces of hosts.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Boot, Disk, DiskSource, FileRef, NicNetwork, VmSpec};
use crate::Name;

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
        let boot = match &self.boot {
            Boot::Kernel { kernel, initrd, .. } => [Some(kernel), initrd.as_ref()],
            Boot::Disk | Boot::Cdrom => [None, None],
        };
        let files = boot.into_iter().flatten().chain(self.media()).filter_map(|file| match file {
            FileRef::Path(path) => Some(path.as_str()),
            FileRef::Image(_) => None,
        });
        self.disks.iter().filter_map(Disk::path).chain(files)
    }

    /// All images that the spec names, without duplicates.
    #[must_use]
    pub fn images(&self) -> BTreeSet<&Name> {
        self.disks.iter().filter_map(|disk| disk.source.image()).chain(self.images_in_use()).collect()
    }

    /// The images that every host of the VM needs, also when the disks exist: kernel, initial RAM disk and media.
    pub fn images_in_use(&self) -> impl Iterator<Item = &Name> {
        let kernel = match &self.boot {
            Boot::Kernel { kernel, initrd, .. } => [kernel.image(), initrd.as_ref().and_then(FileRef::image)],
            Boot::Disk | Boot::Cdrom => [None, None],
        };
        self.media().map(FileRef::image).chain(kernel).flatten()
    }

    /// The same references, to be changed.
    pub fn images_mut(&mut self) -> impl Iterator<Item = &mut Name> {
        let kernel = match &mut self.boot {
            Boot::Kernel { kernel, initrd, .. } => [Some(kernel), initrd.as_mut()],
            Boot::Disk | Boot::Cdrom => [None, None],
        };
        let media = self.cdroms.iter_mut().filter_map(|drive| drive.medium.as_mut()).chain(&mut self.floppy);
        let files = kernel.into_iter().flatten().chain(media).filter_map(|file| match file {
            FileRef::Image(name) => Some(name),
            FileRef::Path(_) => None,
        });
        let disks = self.disks.iter_mut().filter_map(|disk| match &mut disk.source {
            DiskSource::Image(name) => Some(name),
            _ => None,
        });
        disks.chain(files)
    }
}
