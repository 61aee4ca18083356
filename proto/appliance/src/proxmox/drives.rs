//! The disks and CD-ROM drives in a configuration.

use std::collections::BTreeMap;

use dunlin_model::Invalid;
use dunlin_model::vm::serial::is_serial;
use dunlin_model::vm::{DiskBus, DiskFormat, MachineType};

use super::losses;
use super::settings::{Properties, Settings};
use crate::Loss;
use crate::machine::{Controller, DiskData, Machine, SourceDisk};

/// Most digits after the point of a size that count. Proxmox VE writes none, but reads them.
const FRACTION_DIGITS_MAX: usize = 6;

pub(super) fn read(settings: &Settings, machine: &mut Machine) -> Result<(), Invalid> {
    // What q35 calls IDE is its SATA controller.
    let ide = if machine.chipset == Some(MachineType::Q35) { DiskBus::Sata } else { DiskBus::Ide };
    for (prefix, controller) in [
        ("ide", Controller::Bus(ide)),
        ("scsi", Controller::scsi(settings.get("scsihw").unwrap_or("lsi"))),
        ("virtio", Controller::Bus(DiskBus::Virtio)),
        ("sata", Controller::Bus(DiskBus::Sata)),
    ] {
        for (key, value) in settings.numbered(prefix) {
            read_drive(settings, (key, &Properties::parse(value, "file")), &controller, machine)?;
        }
    }
    let boot = settings.properties("boot", "legacy");
    let order = boot.get("order").or_else(|| settings.get("bootdisk")).unwrap_or_default().to_lowercase();
    let ranks: BTreeMap<&str, usize> = order.split(';').map(str::trim).zip(0..).collect();
    machine.disks.sort_by_key(|disk| ranks.get(disk.key.as_str()).copied().unwrap_or(usize::MAX));
    if machine.spec.uefi.is_some() {
        let drive = settings.properties("efidisk0", "file");
        let id = drive.get("file").or_else(|| drive.get("volume"));
        machine.efi_disk = id.map_or(Ok(None), |id| data(settings, "efidisk0", id, &drive))?;
    }
    Ok(())
}

/// None: the configuration is that of a backup without this disk.
fn data(settings: &Settings, key: &str, id: &str, drive: &Properties) -> Result<Option<DiskData>, Invalid> {
    if settings.devices.is_empty() {
        return Ok(Some(DiskData::Volume { id: id.to_owned(), format: format(key, id, drive)? }));
    }
    Ok(settings.devices.get(key).cloned().map(DiskData::Device))
}

fn read_drive(
    settings: &Settings,
    (key, drive): (&str, &Properties),
    controller: &Controller,
    machine: &mut Machine,
) -> Result<(), Invalid> {
    let id = drive.get("file").or_else(|| drive.get("volume")).unwrap_or("none");
    let is_cdrom = drive.get("media").is_some_and(|media| media.eq_ignore_ascii_case("cdrom"));
    if is_cdrom && id.contains("cloudinit") {
        machine.remark(Loss::Part, key, "the cloud-init data; set it with `dunlin vm set --user-data`");
        return Ok(());
    }
    if is_cdrom || ["none", "cdrom"].contains(&id) {
        machine.add_cdrom(key, Some(id).filter(|id| id.contains(':')));
        return Ok(());
    }
    let Some(data) = data(settings, key, id, drive)? else {
        machine.remark(Loss::Disk, key, format!("{id} is not in the backup"));
        return Ok(());
    };
    losses::of_disk(key, drive, machine);
    machine.disks.push(SourceDisk {
        size_bytes: drive.get("size").map(|size| size_bytes(key, size)).transpose()?,
        storage: id.split_once(':').filter(|_| !id.starts_with('/')).map(|(storage, _)| storage.to_owned()),
        // Proxmox VE leaves the id of a SCSI disk to QEMU, which takes that of its drive.
        serial: serial(drive)
            .or_else(|| key.starts_with("scsi").then(|| format!("drive-{key}")).filter(|id| is_serial(id)))
            .unwrap_or_default(),
        read_only: drive.is_on("ro"),
        ..SourceDisk::new(key, controller.clone(), Some(data))
    });
    Ok(())
}

pub(super) fn serial(drive: &Properties) -> Option<String> {
    let text = percent_encoding::percent_decode_str(drive.get("serial")?).decode_utf8_lossy();
    is_serial(&text).then(|| text.into_owned())
}

fn format(key: &str, id: &str, drive: &Properties) -> Result<DiskFormat, Invalid> {
    let extension = ["qcow2", "vmdk"].into_iter().find(|format| id.ends_with(&format!(".{format}")));
    match drive.get("format").or(extension).unwrap_or("raw").to_lowercase().as_str() {
        "raw" => Ok(DiskFormat::Raw),
        "qcow2" => Ok(DiskFormat::Qcow2),
        "vmdk" => Ok(DiskFormat::Vmdk),
        other => Err(Invalid::new(format!("{key}: format"), format!("is {other}"), "raw, qcow2 or vmdk")),
    }
}

/// A size such as `32G` or `1.5T`. Without a unit it is in bytes.
fn size_bytes(key: &str, text: &str) -> Result<u64, Invalid> {
    let parsed = || {
        let upper = text.to_uppercase();
        let digits = upper.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = upper[digits.len()..].trim_end_matches(['I', 'B']);
        let power = ["", "K", "M", "G", "T"].iter().position(|known| *known == unit)?;
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let fraction = fraction.get(..fraction.len().min(FRACTION_DIGITS_MAX))?;
        let scaled = u128::from(format!("{whole}{fraction}").parse::<u64>().ok()?) << (10 * power);
        u64::try_from(scaled.div_ceil(10_u128.pow(u32::try_from(fraction.len()).ok()?))).ok()
    };
    parsed()
        .ok_or_else(|| Invalid::new(format!("{key}: size"), format!("{text:?} is not a size"), "such as 32G"))
}
