//! Translates between the disks and media of a spec and the paths by which clients know them.
//!
//! | path | stands for |
//! | --- | --- |
//! | `/dunlin/POOL/NAME` | a volume; as a medium or kernel, an image that is a copy of it |
//! | `/dunlin/image/NAME` | an image; as a disk, one of the VM's own that is made from it |
//! | `/dunlin/vm/VM/DISK` | a disk of the VM's own |
//! | `DIRECTORY/NAME` | a volume, if a pool that a client has defined for that directory has one of this name |

use dunlin_domain_xml::nic_target;
use dunlin_domain_xml::storage::volume_name;
use dunlin_model::image::{Image, MEDIUM_LABEL};
use dunlin_model::vm::{Boot, Disk, DiskSource, FileRef, VmSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{Invalid, Name};
use dunlin_service::calls::volume_content::copy_to_image;

use crate::error::{Error, Result};
use crate::session::Session;
use crate::view::{IMAGE_POOL, Item, View, path_of, split_path};

/// The path of a disk. None for one on the network.
pub(crate) fn of_disk(view: &View<'_>, vm: &Name, disk: &Disk) -> Option<String> {
    match &disk.source {
        DiskSource::Path(path) => Some(path.clone()),
        DiskSource::Url(_) => None,
        DiskSource::Volume(name) => {
            let volume = view
                .inventory
                .named::<Volume>(name.as_str())
                .filter(|volume| disk.pool.as_ref().is_none_or(|pool| *pool == volume.spec.pool));
            volume
                .map(|volume| Item::Volume(volume).path())
                .or_else(|| Some(path_of(disk.pool.as_ref()?, name)))
        }
        DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Backup(_) => {
            Some(path_of(format_args!("vm/{vm}"), &disk.name))
        }
    }
}

/// The disk that a client names by its target or its path.
pub(crate) fn find_disk<'a>(view: &View<'_>, vm: &Name, spec: &'a VmSpec, text: &str) -> Result<&'a Disk> {
    let found = spec
        .disks
        .iter()
        .find(|disk| disk.name.as_str() == text || of_disk(view, vm, disk).as_deref() == Some(text));
    found.ok_or_else(|| Error::argument(format_args!("invalid path {text} not assigned to domain")))
}

/// The position of the NIC that a client names by its target, its MAC address, or as `domifaddr` does.
pub(crate) fn find_nic(spec: &VmSpec, text: &str) -> Result<usize> {
    let mac = text.parse().ok();
    let found = spec.nics.iter().enumerate().position(|(index, nic)| {
        mac.is_some() && nic.mac == mac || nic_target(index, nic) == text || text == format!("net{index}")
    });
    found.ok_or_else(|| Error::argument(format_args!("'{text}' is not a known interface")))
}

/// The kernel, the initial RAM disk, and the media in drives.
fn files(spec: &mut VmSpec) -> Vec<&mut FileRef> {
    let boot = match &mut spec.boot {
        Boot::Kernel { kernel, initrd, .. } => [Some(kernel), initrd.as_mut()],
        Boot::Disk | Boot::Cdrom => [None, None],
    };
    spec.cdroms
        .iter_mut()
        .map(|drive| drive.medium.as_mut())
        .chain(boot)
        .flatten()
        .chain(&mut spec.floppy)
        .collect()
}

/// The spec with paths in place of volumes and images.
pub(crate) fn present(view: &View<'_>, vm: &Name, mut spec: VmSpec) -> VmSpec {
    for disk in &mut spec.disks {
        if let Some(path) = of_disk(view, vm, disk) {
            disk.source = DiskSource::Path(path);
        }
    }
    for file in files(&mut spec) {
        let FileRef::Image(name) = file else { continue };
        // Users can write any source, and a path on a host would be opened once an admin defines the domain again.
        let is_copy = |image: &Image| {
            image.metadata.labels.contains_key(MEDIUM_LABEL) && split_path(&image.spec.source).is_some()
        };
        let copy = view.inventory.named::<Image>(name.as_str()).filter(|image| is_copy(image));
        *file =
            FileRef::Path(copy.map_or_else(|| path_of(IMAGE_POOL, name), |image| image.spec.source.clone()));
    }
    spec
}

/// The reverse of [`present`]. `stored` are the specs that the VM has, whose disks and media the paths may stand for.
pub(crate) async fn resolve(
    session: &Session,
    vm: &Name,
    spec: &mut VmSpec,
    stored: &[VmSpec],
) -> Result<()> {
    let view = session.view()?;
    for disk in &mut spec.disks {
        resolve_disk(&view, vm, disk, stored)?;
    }
    for file in files(spec) {
        resolve_file(session, file, stored).await?;
    }
    Ok(())
}

pub(crate) fn resolve_disk(view: &View<'_>, vm: &Name, disk: &mut Disk, stored: &[VmSpec]) -> Result<()> {
    // A file that the VM already has stays a file.
    let is_new = !stored.iter().flat_map(|spec| &spec.disks).any(|had| had.source == disk.source);
    let volume = disk.path().filter(|_| is_new).and_then(|path| view.item_in_directory(path));
    let path = volume.map(|volume| volume.path()).or_else(|| disk.path().map(str::to_owned));
    let is_it = |had: &&Disk| {
        let paths = [of_disk(view, vm, had), had.source.image().map(|image| path_of(IMAGE_POOL, image))];
        had.name == disk.name && (had.source == disk.source || path.is_some() && paths.contains(&path))
    };
    let had = stored.iter().flat_map(|spec| &spec.disks).find(is_it);
    let base = match (had, path.as_deref().and_then(split_path)) {
        // A volume that becomes read-only or writable is looked up anew.
        (Some(had), Some(_)) if had.is_own() || had.read_only == disk.read_only => had.clone(),
        (Some(had), None) => {
            Disk { format: disk.format, shared: disk.shared, sector_bytes: disk.sector_bytes, ..had.clone() }
        }
        (None, None) => return Ok(()),
        (_, Some((pool, name))) => new_disk(view, &disk.name, pool, name)?,
    };
    let Disk { bus, read_only, limits, cache, serial, boot_order, .. } = disk.clone();
    *disk = Disk { bus, read_only, limits, cache, serial, boot_order, ..base };
    Ok(())
}

fn new_disk(view: &View<'_>, disk: &Name, pool: &str, name: &str) -> Result<Disk> {
    if name.contains('/') {
        let allowed = "a volume or an image; `dunlin vm clone` copies a VM with its own disks";
        return Err(Invalid::new(
            format!("spec.disks[{disk}].source"),
            "is another VM's own disk, or has another target",
            allowed,
        )
        .into());
    }
    if pool == IMAGE_POOL {
        return Ok(Disk::new(disk.clone(), DiskSource::Image(view.item(pool, name)?.name().clone())));
    }
    let volume = view.item(pool, name).ok();
    let format = volume.as_ref().map(Item::format).unwrap_or_default();
    Ok(Disk {
        pool: Some(view.target(volume.as_ref().map_or(pool, Item::pool))?),
        format,
        ..Disk::new(disk.clone(), DiskSource::Volume(volume_name(name)?))
    })
}

pub(crate) async fn resolve_file(session: &Session, file: &mut FileRef, stored: &[VmSpec]) -> Result<()> {
    let view = session.view()?;
    let is_item = |path: &&str| split_path(path).is_some() || view.item_in_directory(path).is_some();
    let Some(path) = file.path().filter(is_item) else { return Ok(()) };
    let item = view.item_at(path);
    // virt-install deletes its volumes while the VM still has their copies.
    let is_copy = |image: &Image| match (&item, image.metadata.labels.get(MEDIUM_LABEL)) {
        (Ok(Item::Volume(volume)), Some(of)) => *of == volume.metadata.uid.to_string(),
        (Err(_), Some(_)) => image.spec.source == path,
        _ => false,
    };
    let copy = stored
        .iter()
        .flat_map(VmSpec::images_in_use)
        .find(|name| view.inventory.named::<Image>(name.as_str()).is_some_and(|image| is_copy(&image)));
    *file = FileRef::Image(match (copy, &item) {
        (Some(copy), _) => copy.clone(),
        (None, Ok(item @ Item::Volume(volume))) => {
            Box::pin(copy_to_image(session.node(), &session.call(), volume, item.path())).await?
        }
        (None, _) => item?.name().clone(),
    });
    Ok(())
}
