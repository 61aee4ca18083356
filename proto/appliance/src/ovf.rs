//! Reads and writes descriptors of the Open Virtualization Format, versions 0.9 to 2.1 (DMTF DSP0243).
//!
//! Elements and attributes are matched by their local names in any letter case: the namespaces differ between versions, and programs that
//! write OVF are careless about both.

mod disks;
mod hardware;
mod left_out;
mod vendors;
mod write;

use dunlin_model::Invalid;
use dunlin_model::vm::StartOrder;

use self::disks::Disks;
pub use self::left_out::left_out;
pub use self::write::{ExportedDisk, write};
use crate::element::Element;
use crate::machine::Machine;
use crate::text::{self, is_true};
use crate::{FORMATS, Loss};

/// Most VMs in one descriptor. A vApp has a handful.
const SYSTEMS_MAX: usize = 64;
/// Most names that a message lists.
const LISTED_MAX: usize = 24;

/// The files with the data of a descriptor's disks.
///
/// # Errors
/// If it is no OVF.
pub fn disk_files(descriptor: &[u8]) -> Result<Vec<String>, Invalid> {
    with_envelope(&text::decode(descriptor)?, |envelope| Ok(Disks::of(envelope).files()))
}

/// The deployment options of a descriptor, its default first. Empty if it has none, or is no OVF.
#[must_use]
pub fn configurations(descriptor: &[u8]) -> Vec<String> {
    let read = |envelope: Element<'_>| {
        choose(envelope, None)
            .map(|(chosen, others)| chosen.into_iter().chain(others).map(str::to_owned).collect())
    };
    text::decode(descriptor).and_then(|text| with_envelope(&text, read)).unwrap_or_default()
}

fn with_envelope<T>(text: &str, read: impl FnOnce(Element<'_>) -> Result<T, Invalid>) -> Result<T, Invalid> {
    let parsed =
        dunlin_domain_xml::with_tree(text.trim_start().as_bytes(), |root| match Element::new(root) {
            envelope if envelope.is("Envelope") => read(envelope),
            domain if domain.is("domain") => {
                Err(Invalid::new("", "is a libvirt domain", "`dunlin vm create --xml` for it"))
            }
            vbox if vbox.is("VirtualBox") => Err(Invalid::new(
                "",
                "is a .vbox file",
                "the OVA that `VBoxManage export VM -o FILE.ova` writes",
            )),
            other => Err(Invalid::new("", format!("is XML with <{}>, not an OVF", other.name()), FORMATS)),
        });
    parsed.map_err(|error| Invalid::new("", error.to_string(), "an OVF descriptor"))?
}

/// The VMs of a descriptor, in the deployment option `configuration`, or else the default one.
pub(crate) fn read(text: &str, configuration: Option<&str>) -> Result<Vec<Machine>, Invalid> {
    with_envelope(text, |envelope| {
        let (chosen, others) = choose(envelope, configuration)?;
        let systems: Vec<_> = envelope.descendants().filter(|element| element.is("VirtualSystem")).collect();
        if systems.is_empty() || systems.len() > SYSTEMS_MAX {
            let allowed = format!("1 to {SYSTEMS_MAX} elements <VirtualSystem>");
            return Err(Invalid::new("", format!("describes {} VMs", systems.len()), allowed));
        }
        let disks = Disks::of(envelope);
        let read_one = |system: Element<'_>| {
            let mut machine = read_system(system, chosen, &disks)?;
            if let (Some(chosen), None, false) = (chosen, configuration, others.is_empty()) {
                let message =
                    format!("the VM uses the default, {chosen}; --configuration accepts {}", listed(&others));
                machine.remark(Loss::Detail, "other deployment options", message);
            }
            Ok(machine)
        };
        systems.into_iter().map(read_one).collect()
    })
}

/// The id of the deployment option, and those of the others. Without a default the first one counts.
fn choose<'a>(
    envelope: Element<'a>,
    wanted: Option<&str>,
) -> Result<(Option<&'a str>, Vec<&'a str>), Invalid> {
    let options: Vec<_> =
        envelope.all("DeploymentOptionSection").flat_map(|section| section.all("Configuration")).collect();
    let mut ids: Vec<&str> = options.iter().filter_map(|option| option.attribute("id")).collect();
    let chosen =
        match wanted {
            Some(wanted) => {
                let allowed = if ids.is_empty() { "none".to_owned() } else { listed(&ids) };
                let found = ids.iter().find(|id| id.eq_ignore_ascii_case(wanted.trim()));
                Some(*found.ok_or_else(|| {
                    Invalid::new("", format!("has no deployment option {wanted:?}"), allowed)
                })?)
            }
            None => {
                let default = options.iter().find(|option| option.attribute("default").is_some_and(is_true));
                default.and_then(|option| option.attribute("id")).or_else(|| ids.first().copied())
            }
        };
    ids.retain(|id| Some(*id) != chosen);
    Ok((chosen, ids))
}

fn read_system(
    system: Element<'_>,
    configuration: Option<&str>,
    disks: &Disks<'_>,
) -> Result<Machine, Invalid> {
    let section = system.child("VirtualHardwareSection");
    let section = section.ok_or_else(|| system.invalid("has no hardware", "a <VirtualHardwareSection>"))?;
    let identifier = section.child("System").and_then(|about| about.value("VirtualSystemIdentifier"));
    let name = system.value("Name").or(identifier).or_else(|| system.attribute("id"));
    let mut machine = Machine::new(name.unwrap_or_default(), 0);
    let os_names = system.child("OperatingSystemSection").map(os_names).unwrap_or_default();
    machine.spec.arch = os_names.iter().copied().find_map(text::arch).or(machine.spec.arch);
    if os_names.into_iter().any(text::is_windows) {
        machine.spec = machine.spec.clone().for_windows();
    }
    let notes = system.child("AnnotationSection").and_then(|notes| notes.value("Annotation"));
    machine.spec.description = notes.or_else(|| system.value("Description")).unwrap_or_default().to_owned();
    machine.spec.start_order = start_order(system);
    hardware::read(section, configuration, disks, &mut machine)?;
    vendors::read(system, section, &mut machine);
    let properties = system.all("ProductSection").flat_map(|product| product.all("Property"));
    let keys: Vec<&str> = properties.filter_map(|property| property.attribute("key")).collect();
    if !keys.is_empty() {
        let message = format!("the guest gets no OVF environment, and so no {}", listed(&keys));
        machine.remark(Loss::Part, "properties", message);
    }
    Ok(machine)
}

fn os_names(os: Element<'_>) -> Vec<&str> {
    let names = [os.attribute("osType"), os.value("OSType"), os.value("Description"), os.value("Info")];
    names.into_iter().flatten().collect()
}

/// The place of a VM in the `StartupSection` of its vApp.
fn start_order(system: Element<'_>) -> Option<StartOrder> {
    let mut items = system.parent()?.child("StartupSection")?.all("Item");
    let item = items.find(|item| item.attribute("id") == system.attribute("id"))?;
    let number = |name| item.attribute(name)?.parse().ok();
    Some(StartOrder { order: number("order")?, delay_s: number("startDelay").unwrap_or_default() })
}

fn listed(names: &[&str]) -> String {
    let shown = names[..names.len().min(LISTED_MAX)].join(", ");
    match names.len().saturating_sub(LISTED_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
