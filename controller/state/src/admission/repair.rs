//! Takes out of a spec what a VM cannot have, and says what that means for the VM.

use dunlin_model::network::PublishedPort;
use dunlin_model::vm::references::Site;
use dunlin_model::vm::{Boot, MachineType, Nic, VmSpec};
use dunlin_model::{Level, Name};

use super::Note;
use crate::ports::Misfit;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// The VM does without the object that it refers to here.
    Without(Site),
    /// The NIC at this position loses a setting.
    NicSetting(usize, NicSetting),
    /// The disk at this position gets another name.
    DiskName(usize, Name),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NicSetting {
    Ip,
    Ip6,
    Floating,
    Published(PublishedPort),
    DefaultRoute,
}

impl Repair {
    /// None: the network has no address left, which passes.
    pub(super) fn of_nic(at: usize, nic: &Nic, misfit: &Misfit) -> Option<Self> {
        let is_meant =
            |port: &&PublishedPort| misfit.port.is_none_or(|taken| taken == (port.transport, port.host));
        let published = nic.publish.iter().find(is_meant).cloned().map(NicSetting::Published);
        let setting = match misfit.field.as_str() {
            "ip" | "prefix_len" if nic.ip.is_some() => NicSetting::Ip,
            // Without an address there is nothing to forward to.
            "ip" if misfit.refusal.details.allowed.is_some() => published.unwrap_or(NicSetting::Floating),
            "ip" => return None,
            "ip6" if nic.ip6.is_some() => NicSetting::Ip6,
            "floating" => NicSetting::Floating,
            "publish" => published?,
            "default_route" => NicSetting::DefaultRoute,
            // Without its groups or VLANs the guest would be exposed.
            _ => return Some(Self::Without(Site::Network(at))),
        };
        Some(Self::NicSetting(at, setting))
    }

    pub(super) fn make(&self, level: Level, spec: &mut VmSpec, cause: &str) -> Note {
        let before = spec.clone();
        let (result, lack) = match self {
            Self::Without(site) => remove(spec, *site),
            Self::NicSetting(at, setting) => {
                let what = clear(&mut spec.nics[*at], setting);
                (format!("network card {at} does not get {what}"), format!("{what} of network card {at}"))
            }
            Self::DiskName(at, name) => {
                spec.addresses.rename_disk(&mut spec.disks[*at], name.clone());
                let had = &before.disks[*at].name;
                (format!("disk {had} is called {name}"), format!("the name of disk {had}"))
            }
        };
        if spec.nics.len() != before.nics.len() && level >= Level::DEVICE_ADDRESSES {
            spec.keep_addresses(&before);
        }
        let is_backend =
            matches!(self, Self::NicSetting(..) | Self::Without(Site::Medium(_) | Site::Host | Site::After));
        Note { text: format!("{result}, because {cause}"), lack: Some(lack), changes_hardware: !is_backend }
    }
}

/// Returns the result as a sentence, and what is missing as a noun.
fn remove(spec: &mut VmSpec, site: Site) -> (String, String) {
    let said = |result: &str, lack: &str| (result.to_owned(), lack.to_owned());
    match site {
        Site::Medium(at) => {
            let drive = &mut spec.cdroms[at];
            drive.medium = None;
            (format!("drive {} is empty", drive.name), format!("the medium of {}", drive.name))
        }
        Site::Floppy => {
            spec.floppy = None;
            said("it has no floppy disk", "its floppy disk")
        }
        Site::Initrd => {
            if let Boot::Kernel { initrd, .. } = &mut spec.boot {
                *initrd = None;
            }
            said("its kernel has no initial RAM disk", "its initial RAM disk")
        }
        Site::Kernel => (boot_from_disks(spec), "its kernel".to_owned()),
        Site::Network(at) | Site::Group(at) => {
            let mac = spec.nics.remove(at).mac.map(|mac| format!(" ({mac})")).unwrap_or_default();
            (format!("network card {at}{mac} is left out"), format!("network card {at}"))
        }
        Site::DeviceClass(at) => {
            let class = spec.devices.remove(at).class;
            (format!("it has no device of class {class}"), format!("its device of class {class}"))
        }
        Site::Host => {
            spec.placement.host = None;
            said("it may run on any host", "")
        }
        Site::After => {
            spec.ha.iter_mut().for_each(|ha| ha.after.clear());
            said("it does not wait for other VMs", "its place in the order of restarts")
        }
        Site::Project | Site::LeasePool | Site::DiskSource(_) | Site::DiskPool(_) => {
            unreachable!("no rule repairs {site}")
        }
    }
}

fn boot_from_disks(spec: &mut VmSpec) -> String {
    spec.boot = Boot::Disk;
    spec.set_arch(spec.arch());
    if spec.machine != MachineType::Microvm {
        return "it boots from its disks and not from a kernel".to_owned();
    }
    spec.machine = MachineType::Q35;
    "it boots from its disks and not from a kernel, and its machine is q35".to_owned()
}

/// Returns the setting in words.
fn clear(nic: &mut Nic, setting: &NicSetting) -> String {
    let shown = |value: Option<String>| value.unwrap_or_default();
    match setting {
        NicSetting::Ip => {
            (nic.prefix_len, nic.gateway, nic.dns) = Default::default();
            shown(nic.ip.take().map(|ip| ip.to_string()))
        }
        NicSetting::Ip6 => shown(nic.ip6.take().map(|ip| ip.to_string())),
        NicSetting::Floating => shown(nic.floating.take().map(|floating| format!("floating={floating}"))),
        NicSetting::Published(port) => {
            nic.publish.retain(|other| other != port);
            format!("the published port {port}")
        }
        NicSetting::DefaultRoute => {
            nic.default_route = false;
            "the default route".to_owned()
        }
    }
}

/// Takes a file out of a restored spec for a reason of the service's own, such as the rights of its caller. Returns the note.
pub fn leave_out(level: Level, spec: &mut VmSpec, site: Site, cause: &str) -> String {
    Repair::Without(site).make(level, spec, cause).text
}
