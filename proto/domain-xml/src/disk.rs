//! Reads domain XML: disks, and their boot order together with the CD-ROM drives.
//!
//! If the VM's machine does not have the bus of a disk, the disk gets the most similar one. A disk whose data the guest would see
//! differently is left out, with a remark that names it.

use dunlin_model::vm::limits::RATE_MAX;
use dunlin_model::vm::sector::LARGE_SECTOR_BYTES;
use dunlin_model::vm::serial::is_serial;
use dunlin_model::vm::spec::{DEVICES_MAX, DISKS_MAX, IDE_MAX};
use dunlin_model::vm::{
    Boot, Cdrom, Disk, DiskAuth, DiskBus, DiskCache, DiskFormat, DiskLimits, DiskSource, MachineType, VmSpec,
};

use super::bus::{Board, Turn, turn};
use super::drive::{drive, floppy, loss_of_drive};
use super::element::{Element, Import};
use super::machine::has_extras;
use super::remark::Loss;
use super::scsi::Controllers;
use super::source::{Gone, absolute, left_out, named, volume};
use super::{XmlError, network_disk, web};

/// Reads all disks and drives, and from which of them the VM boots first.
pub(super) fn disks(
    devices: &mut Element<'_>,
    import: &mut Import,
    spec: &mut VmSpec,
) -> Result<(), XmlError> {
    let elements = devices.all("disk");
    let is_on_ide = |disk: &&Element<'_>| {
        disk.peek(None, "device") == Some("cdrom") || disk.peek(Some("target"), "bus") == Some("ide")
    };
    let ide_free = IDE_MAX.saturating_sub(elements.iter().filter(is_on_ide).count());
    let has_extras = has_extras(spec.driver) && !import.is_exact();
    // An exact reading stays that of release 0.2.
    let (scsi, most) = match import.is_exact() {
        true => (Controllers::default(), DEVICES_MAX),
        false => (Controllers::read(devices), DISKS_MAX),
    };
    let mut board = Board { machine: spec.machine, has_extras, ide_free, scsi };
    let (mut disks, mut drives) = (Vec::new(), Vec::new());
    for mut element in elements {
        match element.attr("device") {
            Some("cdrom") if drives.len() == IDE_MAX => {
                let told = format!("VMs have at most {IDE_MAX} CD-ROM drives");
                element.remark(import, loss_of_drive(&element), told);
            }
            Some("cdrom") => drives.extend(drive(element, import, spec.machine)?),
            Some("floppy") => floppy(element, import, spec)?,
            _ if disks.len() == most => {
                element.remark(import, Loss::Disk, format!("VMs have at most {most} disks"));
            }
            _ => disks.extend(disk(element, import, &mut board)?),
        }
    }
    let first_disk = disks.iter().map(|(turn, _)| *turn).min().unwrap_or(Turn::MAX);
    let first_drive = drives.iter().map(|(turn, _)| *turn).min().unwrap_or(Turn::MAX);
    if !import.is_exact() && first_disk != first_drive {
        if !matches!(spec.boot, Boot::Kernel { .. }) {
            spec.boot = if first_drive < first_disk { Boot::Cdrom } else { Boot::Disk };
        }
        disks.sort_by_key(|(turn, _)| *turn);
        drives.sort_by_key(|(turn, _)| *turn);
    }
    let order = |turn: Turn| Some(turn).filter(|turn| has_extras && *turn != Turn::MAX);
    spec.disks.extend(disks.into_iter().map(|(turn, disk)| Disk { boot_order: order(turn), ..disk }));
    spec.cdroms.extend(drives.into_iter().map(|(turn, drive)| Cdrom { boot_order: order(turn), ..drive }));
    if spec.hides_boot_disk() {
        let first = &mut spec.disks[0];
        let has_sata = spec.machine == MachineType::Q35 && first.sector_bytes.is_none();
        let was = std::mem::replace(&mut first.bus, if has_sata { DiskBus::Sata } else { DiskBus::Scsi });
        let told =
            format!("disk {} is on {}, because UEFI firmware cannot boot from {was}", first.name, first.bus);
        devices.remark(import, Loss::Change, told);
    }
    Ok(())
}

fn disk(
    mut element: Element<'_>,
    import: &mut Import,
    board: &mut Board,
) -> Result<Option<(Turn, Disk)>, XmlError> {
    let (Some(dev), Some(mut target)) = (element.peek(Some("target"), "dev"), element.child("target")) else {
        element.remark(import, Loss::Disk, "the VM has no such disk, because it has no <target dev=.../>");
        return Ok(None);
    };
    target.attr("dev");
    let pool = element.peek(Some("source"), "pool");
    let found = source(&mut element, import, board).and_then(|(from, auth)| {
        Ok((read_as(&mut element, import, board, from)?, auth, sectors(&mut element, import)?))
    });
    let ((source, format, cache), auth, sector_bytes) = match found {
        Ok(found) => found,
        Err(Gone::Refused(error)) => return Err(error),
        Err(Gone::LeftOut(why)) => {
            element.remark(import, Loss::Disk, format!("the VM has no disk {dev}, because {why}"));
            return Ok(None);
        }
    };
    let Some(bus) = board.attach(&element, &mut target, import, dev, sector_bytes) else { return Ok(None) };
    let name = named(&target, "@dev", dev)?;
    target.finish(import);
    let mut flag = |name: &str| element.child(name).is_some();
    let (read_only, shared) = (flag("readonly"), flag("shareable"));
    // For a volume, `<shareable>` means that other VMs write to it. A disk on the network is always shared, and an image from the web never
    // is.
    let shareable = shared && matches!(source, DiskSource::Volume(_));
    let shared = shared && !shareable && element.peek(None, "type") != Some("network");
    if element.attr("device") == Some("lun") {
        element.remark(import, Loss::Change, "SCSI commands from the guest do not reach the device itself");
    }
    let turn = turn(&mut element);
    let limits = limits(&mut element, import)?;
    let serial = if board.has_extras { serial(&mut element, import) } else { String::new() };
    element.finish(import);
    let disk = Disk { serial, limits, cache, auth, sector_bytes, shareable, ..Disk::new(name, source) };
    let pool = disk.volume().zip(pool).and_then(|(volume, pool)| import.pool_of(volume, pool));
    Ok(Some((turn, Disk { bus, format, shared, read_only, pool, ..disk })))
}

fn serial(disk: &mut Element<'_>, import: &mut Import) -> String {
    let Some(mut element) = disk.child("serial") else { return String::new() };
    let text = element.text();
    if is_serial(text.trim()) {
        return text.trim().to_owned();
    }
    element.remark(import, Loss::Change, "the disk has a different serial number in the guest");
    String::new()
}

fn source(
    element: &mut Element<'_>,
    import: &mut Import,
    board: &Board,
) -> Result<(DiskSource, Option<DiskAuth>), Gone> {
    let kind = element.attr("type").unwrap_or("file");
    if import.is_exact() && (kind == "block" || element.attr("device").is_some_and(|device| device != "disk"))
    {
        return left_out("it is a host device");
    }
    let Some(mut origin) = element.child("source") else { return left_out("it has no source") };
    let mut auth = None;
    let found = match kind {
        "file" => DiskSource::Path(absolute(&mut origin, import, "file")),
        "block" => DiskSource::Path(absolute(&mut origin, import, "dev")),
        "volume" => volume(&mut origin, import)?,
        "network" if import.is_exact() => return left_out("it is on the network"),
        "network" => match web::image(element, &mut origin, import).map_err(Gone::LeftOut)? {
            Some(image) => DiskSource::Image(image),
            None => {
                let disk = network_disk::read(&mut origin, import).map_err(Gone::LeftOut)?;
                auth = origin
                    .child("auth")
                    .or_else(|| element.child("auth"))
                    .and_then(|auth| network_disk::login(auth, import, &disk, board.has_extras));
                DiskSource::Url(disk)
            }
        },
        other => {
            let cure = "specify a file or block device on the hosts with --disk path=PATH";
            return left_out(format!("disks of type {other} are not supported; {cure}"));
        }
    };
    if found == DiskSource::Path(String::new()) {
        return left_out("its source has no path");
    }
    // In an exact reading such a disk stays as it is defined in libvirt.
    if !import.is_exact() {
        refuse_special(element, &mut origin)?;
    }
    origin.finish(import);
    Ok((found, auth))
}

/// Refuses a disk whose data would not be the same without a key, or without special treatment by libvirt.
fn refuse_special(element: &mut Element<'_>, origin: &mut Element<'_>) -> Result<(), Gone> {
    let has = |element: &mut Element<'_>, name: &str| element.child(name).is_some();
    if has(element, "encryption") || has(origin, "encryption") {
        return left_out("it is encrypted; create an unencrypted copy with qemu-img convert");
    }
    if has(element, "transient") {
        return left_out(
            "transient disks are not supported; import it as an image to give each VM its own copy",
        );
    }
    if has(origin, "slices") {
        return left_out("it is only a part of a file; copy that part to a separate file");
    }
    Ok(())
}

/// Sector size, bytes. None: the default, or an exact reading.
fn sectors(element: &mut Element<'_>, import: &mut Import) -> Result<Option<u32>, Gone> {
    let Some(mut blocks) = element.child("blockio").filter(|_| !import.is_exact()) else { return Ok(None) };
    let [logical, physical] =
        ["logical_block_size", "physical_block_size"].map(|name| blocks.attr(name).unwrap_or("0"));
    let sector_bytes = match logical {
        "0" | "512" => None,
        "4096" => Some(LARGE_SECTOR_BYTES),
        other => {
            return left_out(format!("a sector size of {other} bytes is not supported, only 512 or 4096"));
        }
    };
    if sector_bytes.is_none() && !matches!(physical, "0" | "512") {
        let told = "the guest does not know that the underlying device has larger sectors";
        blocks.remark_attribute(import, Loss::Detail, "physical_block_size", told);
    }
    blocks.finish(import);
    Ok(sector_bytes)
}

/// The source, with the format and the cache mode of the disk.
fn read_as(
    element: &mut Element<'_>,
    import: &mut Import,
    board: &Board,
    source: DiskSource,
) -> Result<(DiskSource, DiskFormat, DiskCache), Gone> {
    let usual = match &source {
        DiskSource::Path(path) => by_extension(path),
        DiskSource::Url(_) => DiskFormat::Raw,
        _ => DiskFormat::Qcow2,
    };
    let is_imported = element.peek(None, "type") == Some("network") && source.image().is_some();
    let Some(mut driver) = element.child("driver") else { return Ok((source, usual, DiskCache::default())) };
    let cache = cache(&mut driver, import, board);
    let format = match driver.attr("type") {
        None => usual,
        // The image from the web is converted when it is imported, so its format does not matter afterwards.
        Some(_) if is_imported => usual,
        Some("raw" | "aio" | "iso") => DiskFormat::Raw,
        Some("qcow2") => DiskFormat::Qcow2,
        Some("vmdk") if matches!(source, DiskSource::Url(_)) => {
            return left_out("a vmdk cannot be on the network");
        }
        Some("vmdk") => DiskFormat::Vmdk,
        Some(other) => {
            let cure = "convert it with qemu-img convert -O qcow2";
            return left_out(format!("it is in the format {other}; {cure}"));
        }
    };
    driver.finish(import);
    Ok((source, format, cache))
}

/// The cache mode, or the default if the driver does not support others.
fn cache(driver: &mut Element<'_>, import: &mut Import, board: &Board) -> DiskCache {
    let asked = driver.attr("cache").unwrap_or_default();
    if board.has_extras {
        return DiskCache::ALL.into_iter().find(|cache| cache.as_str() == asked).unwrap_or_default();
    }
    if matches!(asked, "writethrough" | "directsync") {
        driver.remark_attribute(import, Loss::Change, "cache", "guest writes are durable only after a flush");
    }
    DiskCache::default()
}

/// The format of a disk that the document does not state. libvirt assumes raw, but a `.vmdk` file read as raw would be garbage to the
/// guest.
fn by_extension(path: &str) -> DiskFormat {
    match path.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).as_deref() {
        Some("vmdk") => DiskFormat::Vmdk,
        Some("qcow2") => DiskFormat::Qcow2,
        _ => DiskFormat::Raw,
    }
}

/// The speed limits. Those in bytes are rounded up to whole MiB.
fn limits(disk: &mut Element<'_>, import: &mut Import) -> Result<DiskLimits, XmlError> {
    let mut limits = DiskLimits::default();
    let Some(mut tune) = disk.child("iotune") else { return Ok(limits) };
    for (name, unit, rate) in [
        ("total_bytes_sec", 1 << 20, &mut limits.mib_s),
        ("read_bytes_sec", 1 << 20, &mut limits.read_mib_s),
        ("write_bytes_sec", 1 << 20, &mut limits.write_mib_s),
        ("total_iops_sec", 1, &mut limits.iops),
        ("read_iops_sec", 1, &mut limits.read_iops),
        ("write_iops_sec", 1, &mut limits.write_iops),
    ] {
        let Some(mut element) = tune.child(name) else { continue };
        let text = element.text();
        *rate = whole(&element, import, text.trim(), unit)?;
        element.finish(import);
    }
    tune.finish(import);
    Ok(limits)
}

/// Converts a rate to units of `unit`, rounded up. A rate above the highest limit becomes 0, which means no limit.
pub(super) fn whole(
    element: &Element<'_>,
    import: &mut Import,
    text: &str,
    unit: u64,
) -> Result<u64, XmlError> {
    let rate: u64 =
        text.parse().map_err(|_| element.value("", format!("{text:?} is not a number"), "a whole number"))?;
    let units = rate.div_ceil(unit);
    if !rate.is_multiple_of(unit) {
        element.remark(import, Loss::Detail, format!("the limit is rounded up to {units} MiB/s"));
    }
    Ok(if units > RATE_MAX { 0 } else { units })
}
