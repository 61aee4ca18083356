//! The flags for a VM's boot order, serial numbers and host devices. They name devices, so they apply after the flags that add some.

use clap::Args;
use dunlin_model::vm::VmSpec;
use dunlin_model::vm::addresses::{disk_key, nic_key};
use dunlin_model::{Invalid, Name};

use super::passthrough::PassthroughFlags;
use crate::args::key_value;

#[derive(Debug, Default, Args)]
pub(crate) struct HardwareFlags {
    /// Boot order: disk and drive names, and net0, net1... for network boot; or none
    #[arg(long, value_name = "DEVICES", value_delimiter = ',')]
    boot_order: Option<Vec<String>>,
    /// Boot from this CD-ROM drive at the next start only, e.g. to install or repair the guest; or none
    #[arg(long, value_name = "DRIVE")]
    boot_once: Option<String>,
    /// Serial number of a disk; empty for none
    #[arg(long, value_name = "DISK=TEXT", value_parser = key_value)]
    disk_serial: Vec<(String, String)>,
    /// SMBIOS string shown to the guest: manufacturer, product, version, serial, sku or family; empty for none
    #[arg(long, value_name = "KEY=TEXT", value_parser = key_value)]
    smbios: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) passthrough: PassthroughFlags,
}

impl HardwareFlags {
    pub(crate) fn apply(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        self.apply_boot_once(spec)?;
        self.apply_lasting(spec)
    }

    pub(crate) fn has_boot_once(&self) -> bool {
        self.boot_once.is_some()
    }

    pub(crate) fn apply_boot_once(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        let Some(name) = self.boot_once.as_deref().map(str::trim) else { return Ok(()) };
        let names = || spec.cdroms.iter().map(|drive| &drive.name);
        let drive = names().find(|drive| drive.as_str().eq_ignore_ascii_case(name)).cloned();
        if drive.is_none() && !name.eq_ignore_ascii_case("none") {
            let allowed: Vec<&str> = names().map(Name::as_str).chain(["none"]).collect();
            return Err(Invalid::new(
                "--boot-once",
                format!("there is no drive {name:?}"),
                allowed.join(", "),
            ));
        }
        spec.boot_once = drive;
        Ok(())
    }

    /// Applies all flags but `--boot-once`.
    pub(crate) fn apply_lasting(&self, spec: &mut VmSpec) -> Result<(), Invalid> {
        if let Some(names) = &self.boot_order {
            let names = names
                .iter()
                .map(|name| name.trim())
                .filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case("none"));
            spec.set_boot_order(&names.map(|name| boot_device(spec, name)).collect::<Result<Vec<_>, _>>()?);
        }
        for (name, serial) in &self.disk_serial {
            let missing =
                || Invalid::new("--disk-serial", format!("there is no disk {name:?}"), "the name of a disk");
            spec.disks
                .iter_mut()
                .find(|disk| disk.name.as_str() == name)
                .ok_or_else(missing)?
                .serial
                .clone_from(serial);
        }
        spec.smbios.extend(self.smbios.iter().map(|(key, text)| (key.to_lowercase(), text.clone())));
        spec.smbios.retain(|_, text| !text.is_empty());
        self.passthrough.apply(spec);
        Ok(())
    }
}

fn boot_device(spec: &VmSpec, name: &str) -> Result<String, Invalid> {
    let disks = spec.disks.iter().map(|disk| &disk.name).chain(spec.cdroms.iter().map(|drive| &drive.name));
    let nics = (0..spec.nics.len()).map(|index| (format!("net{index}"), nic_key(index)));
    let (names, mut keys): (Vec<_>, Vec<_>) =
        disks.map(|name| (name.to_string(), disk_key(name))).chain(nics).unzip();
    let missing = || {
        Invalid::new(
            "--boot-order",
            format!("there is no device {name:?}"),
            [&names[..], &["none".to_owned()]].concat().join(", "),
        )
    };
    Ok(keys.swap_remove(names.iter().position(|one| one.eq_ignore_ascii_case(name)).ok_or_else(missing)?))
}
