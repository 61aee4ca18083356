//! Opens all files of a disk for QEMU: its own, and those that it refers to.
//!
//! QEMU can write the header of a disk, and so name any file of the host in it. So a disk that Dunlin has made may only refer to files in
//! its own folder, as a linked disk does. A disk that an admin has named by its path may refer to any.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Component, Path, PathBuf};

use dunlin_model::Name;
use rustix::fs::{OFlags, fcntl_setfl};

use super::block_nodes::{Access, FileKind};
use super::boot_file;
use super::caching::{self, Aio};
use super::fault::Fault;
use super::fd_sets::FdSets;
use crate::disk_file::references::{Descriptor, guess_format, references};
use crate::hypervisor::{LaunchDisk, ORIGIN_FILE};

/// Most backing files below a disk: as many as libvirt allows. It also ends a chain that is a circle.
const DEPTH_MAX: usize = 200;

/// Opens the files of a disk, and adds them to `sets`. Blocks.
pub(super) fn open(
    disk: &LaunchDisk,
    read_only: bool,
    is_direct: bool,
    aio: Aio,
    sets: &mut FdSets,
) -> Result<Access, Fault> {
    let mut chain = Chain {
        sets,
        is_direct: caching::bypasses(disk, is_direct),
        may_buffer: !disk.shared && !caching::bypasses(disk, false),
        aio: aio.for_disk(disk),
        is_external: disk.is_external,
        disk: &disk.name,
    };
    Ok(chain.open_image(&disk.path, Some(disk.format.as_str()), read_only, 0)?.1)
}

/// Is this qcow2 still to be filled from its origin? Blocks.
pub fn awaits_origin(path: &Path) -> io::Result<bool> {
    Ok(references(&File::open(path)?, "qcow2")?.backing.as_deref() == Some(Path::new(ORIGIN_FILE)))
}

/// Opens a file as QEMU would. Blocks.
pub(super) fn open_file(path: &Path, read_only: bool) -> Result<File, Fault> {
    File::options().read(true).write(!read_only).open(path).map_err(cannot("open", path))
}

pub(super) fn cannot(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Fault {
    move |error| Fault::Refused(format!("cannot {verb} {}: {error}", path.display()))
}

struct Chain<'a> {
    sets: &'a mut FdSets,
    is_direct: bool,
    /// Direct I/O is only the default, which a backing file elsewhere may lack.
    may_buffer: bool,
    aio: Aio,
    is_external: bool,
    disk: &'a Name,
}

impl Chain<'_> {
    /// Returns the format too, which is guessed if none is given.
    fn open_image(
        &mut self,
        path: &Path,
        format: Option<&str>,
        read_only: bool,
        depth: usize,
    ) -> Result<(String, Access), Fault> {
        if depth > DEPTH_MAX {
            let why = format!("{} is more than {DEPTH_MAX} levels deep in a backing chain", path.display());
            return Err(Fault::Refused(why));
        }
        let file = open_file(path, read_only)?;
        let format = format.map_or_else(|| guess_format(&file), Ok).map_err(cannot("read", path))?;
        let found = references(&file, format).map_err(cannot("read", path))?;
        let mut access = match &found.descriptor {
            Some(descriptor) => self.pass_descriptor(path, descriptor, read_only)?,
            None => self.pass(path, file)?,
        };
        if let Some(name) = &found.data_file {
            access.data_file = Some(Box::new(self.open_part(path, name, read_only)?));
        }
        if depth == 0 && found.backing.as_deref() == Some(Path::new(ORIGIN_FILE)) {
            return Ok((
                format.to_owned(),
                Access { origin: Some(super::origins::node(self.disk)), ..access },
            ));
        }
        // QEMU opens a URL by itself.
        if let Some(name) = found.backing.filter(|name| !(self.is_external && is_url(name))) {
            let (below, format) = (self.resolve(path, &name)?, found.backing_format.as_deref());
            access.backing = Some(Box::new(self.open_image(&below, format, true, depth + 1)?));
        }
        Ok((format.to_owned(), access))
    }

    fn open_part(&mut self, image: &Path, name: &Path, read_only: bool) -> Result<Access, Fault> {
        let path = self.resolve(image, name)?;
        self.pass(&path, open_file(&path, read_only)?)
    }

    fn pass(&mut self, path: &Path, file: File) -> Result<Access, Fault> {
        let is_device = file.metadata().map_err(cannot("read", path))?.file_type().is_block_device();
        // Since 9.1, QEMU takes only a descriptor that has this flag as it wants it.
        if self.is_direct && fcntl_setfl(&file, OFlags::DIRECT).is_err() {
            if self.may_buffer {
                return Ok(Access { kind: FileKind::Buffered, ..Access::named(self.sets.add(path, file)) });
            }
            return Err(Fault::Refused(format!(
                "the file system of {} does not support O_DIRECT",
                path.display()
            )));
        }
        let kind = if is_device { FileKind::Device } else { FileKind::Regular };
        let aio = if self.is_direct { self.aio } else { Aio::Threads };
        Ok(Access { kind, aio, is_direct: self.is_direct, ..Access::named(self.sets.add(path, file)) })
    }

    /// QEMU has no option for the extents of a vmdk. So it gets a copy of the descriptor, which names their sets.
    fn pass_descriptor(
        &mut self,
        path: &Path,
        descriptor: &Descriptor,
        read_only: bool,
    ) -> Result<Access, Fault> {
        let text = descriptor
            .with_extents(|name| Ok::<_, Fault>(self.open_part(path, &name, read_only)?.filename))?;
        let copy = boot_file::in_memory(text.as_slice()).map_err(cannot("copy", path))?;
        let copy = open_file(Path::new(&boot_file::path_of(copy.as_raw_fd())), read_only)?;
        Ok(Access {
            kind: FileKind::Buffered,
            is_direct: self.is_direct,
            ..Access::named(self.sets.add(path, copy))
        })
    }

    /// The path of a file that `image` names.
    fn resolve(&self, image: &Path, name: &Path) -> Result<PathBuf, Fault> {
        let is_beside = matches!(name.components().collect::<Vec<_>>()[..], [Component::Normal(_)]);
        if !is_beside && !self.is_external {
            return Err(Fault::Refused(format!(
                "{} refers to {name:?}, which is not in its folder",
                image.display()
            )));
        }
        Ok(image.parent().unwrap_or(image).join(name))
    }
}

/// Whether QEMU takes a name for a protocol with its address: it has a colon before any slash.
fn is_url(name: &Path) -> bool {
    name.to_string_lossy().split('/').next().is_some_and(|first| first.contains(':'))
}
