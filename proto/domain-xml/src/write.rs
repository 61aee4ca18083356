//! Writes a VM as domain XML that [`parse`](super::parse) reads back as the same VM.

mod cpu;
mod devices;
mod disks;
mod metadata;
mod os;

use std::fmt::Write;

use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::{AccelChoice, Vm, VmSpec};
use dunlin_model::{Name, VmId};

use super::{OnHost, XmlError, on_crash};

/// Writes the domain. A VNC password is written as it is in `vm`, and left out if it is redacted.
///
/// # Errors
/// [`XmlError::Unwritable`] if a text of the VM has a character that XML 1.0 does not allow, such as most control characters.
pub fn write(vm: &Vm) -> Result<String, XmlError> {
    let mut out = Writer::default();
    let kind = match (vm.spec.driver, vm.spec.accel) {
        (DriverName::Test, _) => "test",
        (DriverName::Lxc, _) => "lxc",
        (DriverName::Uml, _) => "uml",
        (_, AccelChoice::Kvm) => "kvm",
        _ => "qemu",
    };
    out.domain(kind, &vm.metadata.name, vm.metadata.uid, &vm.spec)?;
    Ok(out.text)
}

/// Writes the domain for one host's libvirt, with the files and devices of that host. In `spec` every image has to be replaced by the path
/// of its file.
///
/// # Errors
/// As [`write`].
pub fn write_for_host(name: &Name, vm: VmId, spec: &VmSpec, host: &OnHost<'_>) -> Result<String, XmlError> {
    let mut out = Writer { host: Some(host), ..Writer::default() };
    out.domain(host.kind, name, vm, spec)?;
    Ok(out.text)
}

/// The document that is being written.
#[derive(Default)]
pub(super) struct Writer<'a> {
    pub(super) text: String,
    host: Option<&'a OnHost<'a>>,
}

impl Writer<'_> {
    pub(super) fn line(&mut self, depth: usize, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{:indent$}{line}", "", indent = 2 * depth).expect("a String takes any text");
    }

    fn domain(&mut self, kind: &str, name: &Name, vm: VmId, spec: &VmSpec) -> Result<(), XmlError> {
        self.identity(kind, name, vm);
        match self.host {
            Some(host) => self.host_metadata(host),
            None => self.fleet_metadata(spec)?,
        }
        self.line(1, format_args!("<memory unit='MiB'>{}</memory>", spec.mem_mib));
        let cpuset = Some(&spec.cpu_affinity).filter(|cpus| !cpus.is_empty());
        let cpuset = cpuset.map(|cpus| format!(" cpuset='{cpus}'")).unwrap_or_default();
        self.line(1, format_args!("<vcpu{cpuset}>{}</vcpu>", spec.cpus));
        if spec.io_threads > 0 {
            self.line(1, format_args!("<iothreads>{}</iothreads>", spec.io_threads));
        }
        self.os(spec)?;
        self.files(spec)?;
        self.cpu(spec)?;
        self.line(1, format_args!("<on_poweroff>destroy</on_poweroff>"));
        self.line(1, format_args!("<on_reboot>restart</on_reboot>"));
        // Dunlin restarts crashed guests, not the host's libvirt.
        let crash = if self.host.is_some() { "destroy" } else { on_crash(spec.restart) };
        self.line(1, format_args!("<on_crash>{crash}</on_crash>"));
        self.devices(spec)?;
        self.line(0, format_args!("</domain>"));
        Ok(())
    }

    /// Writes the type, name and UUID of the domain.
    pub(super) fn identity(&mut self, kind: &str, name: &Name, vm: VmId) {
        self.line(0, format_args!("<domain type='{kind}'>"));
        self.line(1, format_args!("<name>{name}</name>"));
        self.line(1, format_args!("<uuid>{vm}</uuid>"));
    }
}

/// Escapes a text for use in content and attributes. White space that a reader would change is written as character references.
pub(super) fn escaped(field: &'static str, text: &str) -> Result<String, XmlError> {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\'' => out.push_str("&apos;"),
            '"' => out.push_str("&quot;"),
            '\t' | '\n' | '\r' => {
                write!(out, "&#{};", u32::from(character)).expect("a String takes any text");
            }
            // XML 1.0, production 2.
            '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => {
                return Err(XmlError::Unwritable { field, character });
            }
            // So that a terminal shows them, instead of obeying them.
            _ if dunlin_model::document::is_unprintable(character) => {
                write!(out, "&#{};", u32::from(character)).expect("a String takes any text");
            }
            _ => out.push(character),
        }
    }
    Ok(out)
}
