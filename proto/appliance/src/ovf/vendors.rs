//! What OVF has no standard for, such as the firmware, in the extensions of VMware, VirtualBox, oVirt and Dunlin.

use dunlin_model::vm::{Clock, GuestAgent, MachineType, StartOrder, Uefi};

use crate::Loss;
use crate::element::Element;
use crate::machine::{Machine, NESTED, NO_DISK_IDS, NO_SMBIOS};
use crate::text::{self, is_true};

pub(super) fn read(system: Element<'_>, hardware: Element<'_>, machine: &mut Machine) {
    vmware(hardware, machine);
    ovirt(system, machine);
    if let Some(settings) = system.child("Machine") {
        virtualbox(settings, machine);
    }
    dunlin(hardware, machine);
}

fn uefi(secure_boot: bool) -> Option<Uefi> {
    Some(Uefi { secure_boot, ..Uefi::default() })
}

fn vmware(hardware: Element<'_>, machine: &mut Machine) {
    let is_on = |key| hardware.config(key).is_some_and(is_true);
    if hardware.config("firmware").is_some_and(|firmware| firmware.eq_ignore_ascii_case("efi")) {
        machine.spec.uefi =
            uefi(is_on("bootOptions.efiSecureBootEnabled") || is_on("uefi.secureBoot.enabled"));
    }
    crate::numa::of_vmware(|key| hardware.config(key), machine);
    machine.spec.uuid = hardware.config("uuid").and_then(text::uuid);
    for (key, why) in
        [("nestedHVEnabled", NESTED), ("disk.EnableUUID", NO_DISK_IDS), ("SMBIOS.reflectHost", NO_SMBIOS)]
    {
        if is_on(key) {
            machine.remark(Loss::Part, key, why);
        }
    }
}

/// `BiosType` counts as in oVirt 4.3, also in later releases.
fn ovirt(system: Element<'_>, machine: &mut Machine) {
    let Some(bios) = system.value("BiosType").or_else(|| system.value("TemplateId").map(|_| "0")) else {
        return;
    };
    machine.chipset = Some(if bios == "0" { MachineType::Pc } else { MachineType::Q35 });
    machine.spec.uefi = if matches!(bios, "2" | "3") { uefi(bios == "3") } else { None };
    machine.spec.uuid = system.attribute("id").and_then(text::uuid);
    machine.spec.guest_agent = Some(GuestAgent::default());
    machine.spec.protected = system.value("DeleteProtected").is_some_and(is_true);
}

/// The items of VirtualBox have no MAC addresses, and call most cards E1000 or PCNet32.
fn virtualbox(settings: Element<'_>, machine: &mut Machine) {
    let attribute = |name, key| settings.descendants().find(|element| element.is(name))?.attribute(key);
    let is = |name, key, beginning| {
        attribute(name, key).is_some_and(|value: &str| value.to_lowercase().starts_with(beginning))
    };
    if is("Firmware", "type", "efi") {
        machine.spec.uefi = uefi(false);
    }
    machine.spec.tpm |= is("TrustedPlatformModule", "type", "v");
    machine.spec.clock = if is("RTC", "localOrUTC", "utc") { Clock::Utc } else { Clock::Local };
    machine.spec.uuid =
        attribute("Hardware", "uuid").or_else(|| settings.attribute("uuid")).and_then(text::uuid);
    if is("Order", "device", "network") {
        machine.boot_nic = Some(String::new());
    }
    let adapters = settings.descendants().filter(|element| element.is("Adapter"));
    let enabled = adapters.filter(|adapter| adapter.attribute("enabled").is_some_and(is_true));
    for (index, adapter) in enabled.take(machine.nics.len()).enumerate() {
        let key = machine.nics[index].key.clone();
        machine.nics[index].mac =
            machine.mac(&key, adapter.attribute("MACAddress")).or(machine.nics[index].mac);
        if adapter.attribute("cable").is_some_and(|cable| !is_true(cable)) {
            machine.nics[index].link_down = true;
        }
        if adapter.attribute("type").is_some_and(|model| model.eq_ignore_ascii_case("virtio")) {
            machine.nics[index].model = dunlin_model::vm::NicModel::Virtio;
            machine.remarks.retain(|remark| remark.subject != key);
        }
    }
}

/// What [`write`](super::write) adds, so that a VM comes back as it was.
fn dunlin(hardware: Element<'_>, machine: &mut Machine) {
    let Some(chipset) = hardware.config("dunlin.machine") else { return };
    machine.chipset = Some(if chipset == "pc" { MachineType::Pc } else { MachineType::Q35 });
    let (spec, is_on) = (&mut machine.spec, |key| hardware.config(key).is_some_and(is_true));
    spec.clock = if is_on("dunlin.local_clock") { Clock::Local } else { Clock::Utc };
    spec.guest_agent = is_on("dunlin.guest_agent").then(GuestAgent::default);
    (spec.rng, spec.watchdog) = (is_on("dunlin.rng"), is_on("dunlin.watchdog"));
    spec.generation_id = is_on("dunlin.generation_id");
    spec.addresses.ascending = is_on("dunlin.ascending_slots");
    spec.arch = hardware.config("dunlin.arch").and_then(|arch| arch.parse().ok()).or(spec.arch);
    spec.cpu_model = hardware.config("dunlin.cpu_model").unwrap_or_default().to_owned();
    spec.title = hardware.config("dunlin.title").unwrap_or_default().to_owned();
    (spec.autostart, spec.protected) = (is_on("dunlin.autostart"), is_on("dunlin.protected"));
    let number = |key| hardware.config(key)?.parse().ok();
    let order = number("dunlin.start_order").zip(number("dunlin.start_delay_s"));
    spec.start_order = order.map(|(order, delay_s)| StartOrder { order, delay_s }).or(spec.start_order);
    let label = |config: Element<'_>| {
        let key = config.attribute("key")?.strip_prefix("dunlin.label.")?;
        Some((key.to_owned(), config.attribute("value").unwrap_or_default().to_owned()))
    };
    machine.labels = hardware.all("Config").filter_map(label).collect();
}
