//! Reads domain XML: what the firmware passes to the guest, as texts about the hardware or as files (`fw_cfg`).
//!
//! Files are in `<sysinfo>`, or in raw arguments for QEMU, which is how virt-install usually passes its configuration to Fedora CoreOS. The
//! contents of files on a host have to be given by the caller.

use std::collections::BTreeSet;

use dunlin_model::Secret;
use dunlin_model::vm::VmSpec;
use dunlin_model::vm::fw_cfg::{FW_CFG_BYTES_MAX, FW_CFG_FILES_MAX, is_name};
use dunlin_model::vm::ignition::IGNITION_FILES;
use dunlin_model::vm::serial::is_smbios;

use super::element::{Element, Import};
use super::machine::{NO_ARGUMENTS, has_extras};
use super::remark::Loss;

/// The parts of SMBIOS that VMs do not have.
const TEXTS: [&str; 4] = ["bios", "baseBoard", "chassis", "oemStrings"];

/// Beginnings of the names of files that configure the UEFI firmware, and that guests do not read.
const OF_FIRMWARE: [&str; 2] = ["opt/ovmf/", "opt/org.tianocore/"];
/// Namespace of raw arguments for QEMU.
const QEMU: &str = "http://libvirt.org/schemas/domain/qemu/1.0";

/// A file that the firmware should pass to the guest.
struct File<'a> {
    place: Element<'a>,
    name: String,
    content: Content,
}

enum Content {
    /// The document contains the text.
    Text(String),
    /// It is in the file on the host with this path.
    At(String),
}

/// Reads all of it.
pub(super) fn read(root: &mut Element<'_>, import: &mut Import, spec: &mut VmSpec) {
    let has_files = has_extras(spec.driver) && !import.is_exact();
    let is_shown = root
        .node()
        .descendants()
        .any(|node| node.has_tag_name("smbios") && node.attribute("mode") == Some("sysinfo"));
    for mut info in root.all("sysinfo") {
        if info.attr("type") != Some("fwcfg") {
            if let Some(system) = info.child("system").filter(|_| has_files && is_shown) {
                read_system(system, import, spec);
            }
            if TEXTS.iter().any(|part| info.child(part).is_some()) {
                info.remark(import, Loss::Detail, "the guest sees the hypervisor's default SMBIOS strings");
            }
        } else if has_files {
            info.all("entry").into_iter().for_each(|entry| hand_over(of_entry(entry), import, spec));
        } else {
            info.remark(import, Loss::Part, "the firmware passes no files to the guest");
        }
    }
    if has_files && let Some(mut line) = root.foreign(QEMU, "commandline") {
        let (files, has_others) = of_arguments(&mut line);
        files.into_iter().for_each(|file| hand_over(file, import, spec));
        if has_others {
            line.remark(import, Loss::Part, NO_ARGUMENTS);
        }
    }
}

fn read_system(mut system: Element<'_>, import: &mut Import, spec: &mut VmSpec) {
    for mut entry in system.all("entry") {
        let (key, text) = (entry.attr("name").unwrap_or_default(), entry.text());
        if is_smbios(key, text.trim()) {
            spec.smbios.insert(key.to_owned(), text.trim().to_owned());
        } else if key != "uuid" && !text.trim().is_empty() {
            entry.remark(import, Loss::Change, "the guest does not get this string");
        }
    }
}

/// Paths of the files on hosts whose content the firmware should pass to the guest.
pub(super) fn paths(mut root: Element<'_>) -> BTreeSet<String> {
    let mut files = Vec::new();
    for mut info in root.all("sysinfo") {
        if info.attr("type") == Some("fwcfg") {
            files.extend(info.all("entry").into_iter().map(of_entry));
        }
    }
    if let Some(mut line) = root.foreign(QEMU, "commandline") {
        files.extend(of_arguments(&mut line).0);
    }
    let path = |file: File<'_>| match file.content {
        Content::At(path) => Some(path),
        Content::Text(_) => None,
    };
    files.into_iter().filter_map(path).collect()
}

fn of_entry(mut place: Element<'_>) -> File<'_> {
    let name = place.attr("name").unwrap_or_default().to_owned();
    let content = match place.attr("file") {
        Some(path) => Content::At(path.to_owned()),
        None => Content::Text(place.text()),
    };
    File { place, name, content }
}

/// Files in raw arguments for QEMU, `-fw_cfg name=NAME,file=PATH` or `string=TEXT`, and whether there are other arguments.
fn of_arguments<'a>(line: &mut Element<'a>) -> (Vec<File<'a>>, bool) {
    let (mut files, mut has_others) = (Vec::new(), line.foreign(QEMU, "env").is_some());
    while let Some(mut argument) = line.foreign(QEMU, "arg") {
        let is_file = argument.attr("value") == Some("-fw_cfg");
        let value = if is_file { line.foreign(QEMU, "arg") } else { None };
        match value.and_then(of_argument) {
            Some(file) => files.push(file),
            None => has_others = true,
        }
    }
    (files, has_others)
}

fn of_argument(mut place: Element<'_>) -> Option<File<'_>> {
    // Two commas stand for one that is part of a value. They are replaced by NUL meanwhile, which no document contains.
    let value = place.attr("value").unwrap_or_default().replace(",,", "\0");
    let parts: Vec<String> = value.split(',').map(|part| part.replace('\0', ",")).collect();
    let part = |key: &str| parts.iter().find_map(|part| part.strip_prefix(key)).map(str::to_owned);
    // The name may be the first part, without its key.
    let name = part("name=").or_else(|| parts.first().cloned())?;
    let content = part("string=").map(Content::Text).or_else(|| part("file=").map(Content::At))?;
    Some(File { place, name, content })
}

/// Adds the file to the VM's spec, or a remark if that is not possible.
fn hand_over(file: File<'_>, import: &mut Import, spec: &mut VmSpec) {
    let File { place, name, content } = file;
    let is_for_ignition = IGNITION_FILES.contains(&name.as_str());
    if is_for_ignition && import.has_ignition() {
        return;
    }
    let text = match content {
        Content::Text(text) if text.is_empty() => {
            return place.remark(import, Loss::Detail, "an empty file is left out");
        }
        Content::Text(text) => Secret::new(text),
        Content::At(path) => match import.file(&path) {
            Some(text) => {
                place.remark(
                    import,
                    Loss::Change,
                    format!("the guest gets the contents of {path} on this machine"),
                );
                text
            }
            None => return remark_missing(&place, import, &name, &path),
        },
    };
    let bytes: usize = spec.fw_cfg.values().chain([&text]).map(|text| text.expose().len()).sum();
    if is_for_ignition {
        spec.ignition = Some(text);
    } else if !is_name(&name) {
        place.remark(import, Loss::Part, "the firmware passes only files whose names begin with opt/");
    } else if spec.fw_cfg.len() == FW_CFG_FILES_MAX || bytes > FW_CFG_BYTES_MAX {
        let most = format!("{FW_CFG_FILES_MAX} files, and {} KiB in total", FW_CFG_BYTES_MAX >> 10);
        place.remark(import, Loss::Part, format!("the firmware passes at most {most}"));
    } else {
        spec.fw_cfg.insert(name, text);
    }
}

/// Adds the remark on a file that cannot be read here. Ignition needs its file only at the first boot, while others are read at every boot.
fn remark_missing(place: &Element<'_>, import: &mut Import, name: &str, path: &str) {
    if import.withholds_files() {
        let cure = format!("add --trust to give it the contents of {path} on this machine");
        return place.remark(import, Loss::Part, format!("the guest lacks this file; {cure}"));
    }
    let missing = format!("{path} is not on this machine, or is not a text file of at most 64 KiB");
    if OF_FIRMWARE.iter().any(|start| name.starts_with(start)) {
        place.remark(
            import,
            Loss::Change,
            format!("the firmware uses its default settings, because {missing}"),
        );
    } else if IGNITION_FILES.contains(&name) {
        let cure = "if the guest has never booted, create the VM with --ignition FILE";
        place.remark(
            import,
            Loss::Change,
            format!("Ignition has no configuration, because {missing}; {cure}"),
        );
    } else {
        let cure = "copy it here, and try again";
        place.remark(import, Loss::Part, format!("the guest lacks this file, because {missing}; {cure}"));
    }
}
