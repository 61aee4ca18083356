//! Reads the `.vmx` files of ESXi, Workstation and Fusion: lines of `key = "value"`, with keys in any letter case.
//!
//! VMware publishes no reference. Keys and defaults are as libvirt's driver for VMware documents them.

mod losses;

use std::collections::BTreeMap;

use dunlin_model::Invalid;
use dunlin_model::passthrough::HostBus;
use dunlin_model::vm::{Clock, DiskBus, Uefi};

use crate::Loss;
use crate::machine::{Controller, DiskData, Machine, SourceDisk, SourceNic};
use crate::text::{self, is_true, number, numbered};

/// Kinds of controllers, in the order in which the firmware tries their disks.
const CONTROLLERS: [&str; 4] = ["ide", "scsi", "sata", "nvme"];
/// The first hardware version with SMBIOS 2.7.
const SMBIOS_2_7_SINCE: u32 = 13;

/// The values by their keys in lower case.
struct Settings(BTreeMap<String, String>);

impl Settings {
    fn parse(text: &str) -> Self {
        let entries = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let entries = entries.filter_map(|line| line.split_once('='));
        Self(entries.map(|(key, value)| (key.trim().to_lowercase(), unquoted(value.trim()))).collect())
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn of(&self, device: &str, key: &str) -> Option<&str> {
        self.get(&format!("{device}.{key}"))
    }

    fn is_on(&self, key: &str) -> bool {
        self.get(key).is_some_and(is_true)
    }

    fn devices(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, value)| is_true(value)).filter_map(|(key, _)| key.strip_suffix(".present"))
    }
}

/// A value without its quotes and comment. VMware writes special characters as `|` and two hex digits.
fn unquoted(value: &str) -> String {
    let value = match value.strip_prefix(['"', '“', '„']) {
        Some(rest) => rest.split(['"', '“', '”']).next(),
        None => value.split('#').next().map(str::trim),
    };
    let value = value.unwrap_or_default().replace('%', "%25");
    let is_escape =
        |at: usize| value.get(at + 1..at + 3).is_some_and(|hex| hex.bytes().all(|c| c.is_ascii_hexdigit()));
    let value: String =
        value.char_indices().map(|(at, c)| if c == '|' && is_escape(at) { '%' } else { c }).collect();
    percent_encoding::percent_decode_str(&value).decode_utf8_lossy().into_owned()
}

pub(crate) fn is_vmx(text: &str) -> bool {
    let settings = Settings::parse(text);
    ["config.version", "virtualhw.version", "memsize", "encryption.data"]
        .iter()
        .any(|key| settings.get(key).is_some())
}

pub(crate) fn read(text: &str) -> Result<Machine, Invalid> {
    read_settings(Settings::parse(text).0)
}

/// The same for values by their keys in lower case.
pub(crate) fn read_settings(settings: BTreeMap<String, String>) -> Result<Machine, Invalid> {
    let settings = Settings(settings);
    let Some(memory) = settings.get("memsize") else {
        return Err(match settings.get("encryption.data") {
            Some(_) => Invalid::new("", "is encrypted", "a VM whose encryption was removed in VMware"),
            None => Invalid::new("memsize", "is missing", "the memory of the VM, MiB"),
        });
    };
    let mut machine =
        Machine::new(settings.get("displayname").unwrap_or_default(), number("memsize", memory)?);
    let count = |key| settings.get(key).map_or(Ok(1), |value| number(key, value));
    machine.set_cpus(count("numvcpus")?, count("cpuid.corespersocket")?.max(1), 1);
    read_system(&settings, &mut machine);
    crate::numa::of_vmware(|key| settings.get(key), &mut machine);
    read_drives(&settings, &mut machine);
    read_nics(&settings, &mut machine);
    read_host_devices(&settings, &mut machine);
    let first = settings.get("bios.bootorder").and_then(|order| order.split(',').next());
    machine.boot_nic =
        first.map(|device| device.trim().to_lowercase()).filter(|device| device.starts_with("ethernet"));
    if let Some(serial) = settings.get("serialnumber") {
        machine.set_smbios("serialNumber", "serial", serial);
    }
    losses::list(&settings, &mut machine);
    Ok(machine)
}

/// A class is named after the vGPU profile, the card of an SR-IOV function, or the model.
fn read_host_devices(settings: &Settings, machine: &mut Machine) {
    for device in settings.devices().filter(|device| numbered(device, "pcipassthru").is_some()) {
        let of = |key| settings.of(device, key);
        let model = of("vendorid").zip(of("deviceid")).map(|(vendor, product)| format!("{vendor}:{product}"));
        let allowed = of("alloweddevices").and_then(|models| models.split(',').next());
        let source =
            of("vgpu").or(of("pfid")).or(allowed).or(model.as_deref()).or(of("id")).unwrap_or_default();
        let mac = machine.mac(device, of("macaddress").or(of("generatedmacaddress")));
        machine.add_host_device(device, HostBus::Pci, &source.to_lowercase().replace("0x", ""), mac);
    }
}

fn read_system(settings: &Settings, machine: &mut Machine) {
    machine.spec.arch = settings.get("guestos").and_then(text::arch).or(machine.spec.arch);
    if settings.get("guestos").is_some_and(text::is_windows) {
        machine.spec = machine.spec.clone().for_windows();
    }
    let spec = &mut machine.spec;
    if settings.get("firmware").is_some_and(|firmware| firmware.to_lowercase().starts_with("efi")) {
        spec.uefi = Some(Uefi { secure_boot: settings.is_on("uefi.secureboot.enabled"), ..Uefi::default() });
    }
    if settings.get("rtc.difffromutc") == Some("0") {
        spec.clock = Clock::Utc;
    }
    spec.tpm = settings.is_on("vtpm.present");
    spec.generation_id |= settings.get("vm.genid").is_some();
    spec.uuid = guest_uuid(settings);
    spec.description = settings.get("annotation").unwrap_or_default().to_owned();
}

/// The UUID as the guest reads it. `uuid.bios` has the bytes of the SMBIOS table, whose first three fields are little-endian in SMBIOS 2.7.
fn guest_uuid(settings: &Settings) -> Option<uuid::Uuid> {
    let stored = text::uuid(settings.get("uuid.bios")?)?;
    let version = settings.get("virtualhw.version").and_then(|version| version.trim().parse().ok());
    let is_swapped = settings.get("acpi.smbiosversion2.7").map_or(version >= Some(SMBIOS_2_7_SINCE), is_true);
    Some(if is_swapped { uuid::Uuid::from_bytes_le(stored.into_bytes()) } else { stored })
}

/// The place of a drive such as `scsi0:1`: the kind of its controller in [`CONTROLLERS`], the number of that, and the unit.
fn place(device: &str) -> Option<(usize, u32, u32)> {
    let (controller, unit) = device.split_once(':')?;
    let mut kinds = CONTROLLERS.iter().enumerate();
    let (kind, number) = kinds.find_map(|(kind, name)| Some((kind, numbered(controller, name)?)))?;
    Some((kind, number, numbered(unit, "")?))
}

fn read_drives(settings: &Settings, machine: &mut Machine) {
    let mut drives: Vec<_> = settings.devices().filter_map(|device| Some((place(device)?, device))).collect();
    let boot_order = settings.get("bios.hddorder").unwrap_or_default().to_lowercase();
    let first = boot_order.split(',').next().unwrap_or_default().trim();
    // A second disk on SATA or IDE is usually for data: VMware creates VMs with SCSI.
    let has_first_scsi = settings.of("scsi0:0", "filename").is_some();
    drives
        .sort_by_key(|(place, device)| (*device != first, !(has_first_scsi && *device == "scsi0:0"), *place));
    for ((kind, number, _), device) in drives {
        let controller = format!("{}{number}", CONTROLLERS[kind]);
        if settings.of(&controller, "present").is_none_or(is_true) {
            read_drive(settings, device, (CONTROLLERS[kind], &controller), machine);
        }
    }
}

fn read_drive(settings: &Settings, device: &str, (kind, controller): (&str, &str), machine: &mut Machine) {
    let device_type = settings.of(device, "devicetype").unwrap_or_default().to_lowercase();
    let file = settings.of(device, "filename");
    let image = file.filter(|file| file.to_lowercase().ends_with(".iso"));
    if device_type.contains("cdrom") || image.is_some() {
        return machine.add_cdrom(device, image);
    }
    let Some(file) = file.filter(|_| !device_type.contains("passthru")) else {
        return machine.remark(Loss::Disk, device, "it is a host device, or has no file");
    };
    let controller = match kind {
        "ide" => Controller::Bus(DiskBus::Ide),
        "sata" => Controller::Bus(DiskBus::Sata),
        "nvme" => Controller::nvme(),
        _ => Controller::scsi(settings.of(controller, "virtualdev").unwrap_or("buslogic")),
    };
    if settings.of(device, "sharing").is_some_and(|sharing| sharing.eq_ignore_ascii_case("multi-writer")) {
        machine.remark(
            Loss::Part,
            device,
            "other VMs write to this disk too; this VM gets a copy of its own",
        );
    }
    let datastore = file.strip_prefix("/vmfs/volumes/").and_then(|path| path.split('/').next());
    let disk = SourceDisk::new(device, controller, Some(DiskData::File(file.to_owned())));
    machine.disks.push(SourceDisk { storage: datastore.map(str::to_owned), ..disk });
}

fn read_nics(settings: &Settings, machine: &mut Machine) {
    let cards = settings.devices().filter_map(|device| Some((numbered(device, "ethernet")?, device)));
    for device in cards.collect::<BTreeMap<_, _>>().into_values() {
        let of = |key| settings.of(device, key);
        let is_static = of("addresstype").is_none_or(|kind| kind.eq_ignore_ascii_case("static"));
        let mac = of("address").filter(|_| is_static).or_else(|| of("generatedaddress"));
        let is_custom = of("connectiontype").is_some_and(|kind| kind.eq_ignore_ascii_case("custom"));
        let network = of("networkname").or_else(|| of("dvs.portgroupid"));
        let network = network.or_else(|| of("vnet").filter(|_| is_custom)).or_else(|| of("connectiontype"));
        let nic = SourceNic {
            key: device.to_owned(),
            model: machine.nic_model(device, of("virtualdev").unwrap_or("vlance")),
            mac: machine.mac(device, mac),
            network: network.unwrap_or("bridged").to_owned(),
            link_down: of("startconnected").is_some_and(|on| !is_true(on)),
            ..SourceNic::default()
        };
        machine.nics.push(nic);
    }
}
