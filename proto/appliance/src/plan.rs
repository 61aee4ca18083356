//! Turns what a file says into a VM of this cluster, and lists what differs.

mod arch;
mod disks;
mod nics;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_domain_xml::similar_name;
use dunlin_model::cluster::ImportTarget;
use dunlin_model::meta::validate_labels;
use dunlin_model::network::Network;
use dunlin_model::vm::notes::{DESCRIPTION_BYTES_MAX, TITLE_BYTES_MAX};
use dunlin_model::vm::spec::MEM_MIB;
use dunlin_model::vm::{VmSpec, Vnc};
use dunlin_model::{Invalid, Labels, Level, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::disks::PlannedDisk;
use crate::machine::Machine;
use crate::{DiskData, Loss, Remark, text};

/// The choices of whoever imports a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ImportOptions")]
pub struct Options {
    /// Name of the VM. If the file has several, it comes before each of their names. None: the name in the file.
    pub name: Option<Name>,
    /// Project of the VM. None: `default`.
    pub project: Option<Name>,
    /// Storage pool for the disks whose storage `map` does not name.
    pub pool: Option<Name>,
    /// Networks and storage pools of the cluster, by the names of the file's networks and storages. `BRIDGE.VLAN` names one VLAN of a bridge.
    pub map: BTreeMap<String, Name>,
    /// Deployment option of an OVF. None: its default.
    pub configuration: Option<String>,
    /// Give the VM a new UUID and new MAC addresses, so that it can run beside the original.
    pub new_identity: bool,
}

impl Options {
    /// The new name of a network or storage, whatever the letter case of the old one.
    fn mapped(&self, old: &str) -> Option<&Name> {
        let similar =
            || self.map.iter().find(|(key, _)| key.trim().eq_ignore_ascii_case(old)).map(|(_, new)| new);
        self.map.get(old).or_else(similar)
    }
}

/// How a VM is imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ImportPlan")]
pub struct Plan {
    /// Name of the VM.
    pub name: Name,
    /// Its labels.
    pub labels: Labels,
    /// Its spec. Disks with data are volumes, which have to be uploaded first.
    pub spec: VmSpec,
    /// Those volumes.
    pub disks: Vec<PlannedDisk>,
    /// The disk with the UEFI variables, for [`take_variables`](crate::uefi::take_variables).
    #[serde(skip)]
    pub efi_disk: Option<DiskData>,
    /// The networks that the file names, one for each NIC.
    pub networks: Vec<String>,
    /// What is left out or changed, the most important first.
    pub remarks: Vec<Remark>,
}

impl Plan {
    /// The plan for that cluster.
    #[must_use]
    pub fn at(mut self, ImportTarget { level, keeps_pinning }: ImportTarget) -> Self {
        if let Some(message) = self.spec.device_setting().and(Level::DEVICE_SETTINGS.refusal(level)) {
            self.spec.clear_device_settings();
            let subject =
                "serial numbers, network boot, disconnected cards, CPU shares and limits, NUMA settings"
                    .to_owned();
            self.remarks.push(Remark { loss: Loss::Part, subject, message });
        }
        self.spec.addresses.ascending &= level >= Level::DEVICE_ADDRESSES;
        if !keeps_pinning && self.spec.unpin() {
            let (subject, message) = ImportTarget::UNPINNED;
            self.remarks.push(Remark {
                loss: Loss::Detail,
                subject: subject.into(),
                message: message.into(),
            });
        }
        self.remarks.sort_by_key(|remark| remark.loss);
        self
    }
}

/// `stem` is the name for a VM without one.
pub(crate) fn all(
    machines: Vec<Machine>,
    stem: &str,
    options: &Options,
    networks: &[Network],
) -> Result<Vec<Plan>, Invalid> {
    let (is_alone, mut taken) = (machines.len() == 1, BTreeSet::new());
    let plan = |(machine, number): (Machine, usize)| {
        let own = text::name(&machine.name).or_else(|| text::name(stem));
        let name = match (&options.name, own) {
            (Some(name), _) if is_alone => name.clone(),
            (Some(name), own) => similar_name(&format!("{name}-{}", own.as_ref().map_or("vm", Name::as_str)))
                .unwrap_or_else(|| name.clone()),
            (None, Some(own)) => own,
            (None, None) => {
                return Err(Invalid::new(
                    "name",
                    "the VM has none that can be used",
                    "a name given by --name",
                ));
            }
        };
        let name = if taken.insert(name.clone()) {
            name
        } else {
            Name::with_tail(name.as_str(), &number.to_string())?
        };
        one(machine, name, options, networks)
    };
    machines.into_iter().zip(1..).map(plan).collect()
}

pub(crate) fn one(
    mut machine: Machine,
    name: Name,
    options: &Options,
    networks: &[Network],
) -> Result<Plan, Invalid> {
    if let Some(project) = &options.project {
        machine.spec.project = project.clone();
    }
    if options.new_identity {
        machine.spec.uuid = None;
        machine.nics.iter_mut().for_each(|nic| nic.mac = None);
        machine.spec.devices.iter_mut().for_each(|device| device.mac = None);
    }
    settle_notes(&mut machine, &name);
    arch::settle(&mut machine);
    settle_system(&mut machine);
    let disks = disks::plan(&mut machine, &name, options)?;
    let networks = nics::plan(&mut machine, options, networks);
    let Machine { labels, spec, efi_disk, mut remarks, .. } = machine;
    validate_labels(&labels)?;
    spec.validate()?;
    spec.refuse_excess()?;
    remarks.sort_by_key(|remark| remark.loss);
    Ok(Plan { name, labels, spec, disks, efi_disk, networks, remarks })
}

/// A name that had to be changed is kept as the title.
fn settle_notes(machine: &mut Machine, name: &Name) {
    if machine.spec.title.is_empty() && machine.name.parse::<Name>().is_err() && machine.name != name.as_str()
    {
        machine.spec.title = machine.name.replace('\n', " ");
    }
    cut(&mut machine.spec.title, TITLE_BYTES_MAX);
    if cut(&mut machine.spec.description, DESCRIPTION_BYTES_MAX) {
        machine.remark(
            Loss::Detail,
            "notes",
            format!("all after the first {} KiB", DESCRIPTION_BYTES_MAX >> 10),
        );
    }
}

/// Shortens a text. Returns whether it was too long.
fn cut(text: &mut String, bytes_max: usize) -> bool {
    let end =
        (0..=bytes_max.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or_default();
    !text.split_off(end).is_empty()
}

fn settle_system(machine: &mut Machine) {
    // These guests have always had a screen, and few have a serial console.
    machine.spec.vnc = Some(Vnc::default());
    if machine.spec.mem_mib < *MEM_MIB.start() {
        machine.spec.mem_mib = *MEM_MIB.start();
        machine.remark(
            Loss::Change,
            "memory",
            format!("the VM has {} MiB, the minimum allowed", MEM_MIB.start()),
        );
    }
    if machine.spec.tpm {
        machine.remark(
            Loss::Part,
            "contents of the TPM",
            "the VM has an empty one; BitLocker will ask for its recovery key",
        );
    }
    if machine.efi_disk.is_some() {
        machine.remark(Loss::Detail, "UEFI variables", "all but the boot entries and the secure boot keys");
    } else if machine.spec.uefi.is_some() {
        let message = "boot entries and enrolled keys; the host looks for a boot loader at the first start";
        machine.remark(Loss::Part, "UEFI variables", message);
    }
}
