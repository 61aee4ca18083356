//! The flags by which a VM requests devices of its host.

use clap::Args;
use dunlin_model::passthrough::{DeviceMatch, DeviceRequest, HostBus, REQUESTS_MAX};
use dunlin_model::vm::VmSpec;
use dunlin_model::{Invalid, Name};

#[derive(Debug, Default, Args)]
pub(crate) struct PassthroughFlags {
    /// Pass through a GPU or other host device of this class; CLASS=COUNT for several, CLASS,mac=MAC for an SR-IOV function
    #[arg(long, value_name = "CLASS", value_parser = counted)]
    device: Vec<(DeviceRequest, usize)>,
    /// Remove the host devices of this class
    #[arg(long, alias = "remove-device", value_name = "CLASS")]
    no_device: Vec<Name>,
}

impl PassthroughFlags {
    pub(crate) fn refuse_absent(&self, spec: &VmSpec) -> Result<(), Invalid> {
        if let Some(class) = self.no_device.iter().find(|class| !spec.device_counts().contains_key(class)) {
            return Err(Invalid::new(
                "--no-device",
                format!("the VM has no device of class {class}"),
                "a class in spec.devices",
            ));
        }
        Ok(())
    }

    /// The flags say how many devices of a class the VM has, so repeating a command changes nothing.
    pub(crate) fn apply(&self, spec: &mut VmSpec) {
        let mut wanted: Vec<_> =
            self.device.iter().flat_map(|(request, count)| vec![request.clone(); *count]).collect();
        // Those that stay keep their order, from which their addresses in the guest follow.
        spec.devices.retain_mut(|has| {
            let Some(at) = wanted.iter().position(|request| request.class == has.class) else {
                return !self.no_device.contains(&has.class)
                    && self.device.iter().all(|(request, _)| request.class != has.class);
            };
            has.mac = wanted.remove(at).mac.or(has.mac);
            true
        });
        spec.devices.extend(wanted);
    }
}

fn counted(text: &str) -> Result<(DeviceRequest, usize), Invalid> {
    let refuse = |problem: &str| {
        let allowed =
            format!("CLASS, CLASS=0 to {REQUESTS_MAX}, or CLASS,mac=MAC; see `dunlin device-class list`");
        Invalid::new("--device", format!("{text:?} {problem}"), allowed)
    };
    if DeviceMatch::parse(HostBus::Pci, text).is_ok() {
        return Err(refuse("names hardware, which an admin first puts in a class"));
    }
    let clean = text.to_ascii_lowercase();
    let (class, count, mac) = match clean.split([',', '=']).map(str::trim).collect::<Vec<_>>()[..] {
        [class] => (class, "1", None),
        [class, count] | [class, "count", count] => (class, count, None),
        [class, "mac", mac] => (class, "1", Some(mac.parse()?)),
        _ => return Err(refuse("has an unknown option")),
    };
    let count = count
        .parse()
        .ok()
        .filter(|count| *count <= REQUESTS_MAX)
        .ok_or_else(|| refuse("has no valid count"))?;
    Ok((DeviceRequest { class: class.parse()?, mac }, count))
}
