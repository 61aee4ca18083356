//! Reads domain XML: the number of vCPUs, and how far they and the memory can grow.

use dunlin_model::vm::VmSpec;

use super::element::{Element, Import};
use super::machine::has_extras;
use super::remark::Loss;
use super::{XmlError, unit};

/// Every board and accelerator has room for so many.
const CPUS_MAX: u32 = 255;
/// Other managers write maxima that few hosts can start, such as 4 TiB. This fits into addresses of 39 bits.
pub(super) const MEM_MIB_MAX: u64 = 256 << 10;

/// All vCPUs, with those that are not plugged in.
pub(super) fn possible_cpus(element: &mut Element<'_>) -> Result<u32, XmlError> {
    let text = element.text();
    let text = text.trim();
    text.parse().map_err(|_| element.value("", format!("{text:?} is not a number"), "1 to 288"))
}

/// `spec` has its machine, and its [`possible_cpus`].
pub(super) fn read(
    root: &mut Element<'_>,
    vcpu: Option<&mut Element<'_>>,
    import: &mut Import,
    spec: &mut VmSpec,
) {
    let can_grow = !import.is_exact() && has_extras(spec.driver) && spec.allows_hotplug();
    if let Some(mut element) = root.child("maxMemory").filter(|_| can_grow) {
        let unit = element.attr("unit").unwrap_or("KiB");
        let max_mib = unit::mib(&element.text(), unit).unwrap_or_default();
        if max_mib > MEM_MIB_MAX {
            element.remark(
                import,
                Loss::Detail,
                format!(
                    "memory can be added up to {MEM_MIB_MAX} MiB; dunlin vm set --max-memory allows more"
                ),
            );
        }
        spec.hotplug.max_mem_mib = max_mib.min(MEM_MIB_MAX);
    }
    let Some(element) = vcpu else { return };
    let cpus = spec.cpus;
    match element.attr("current").map(str::parse::<u32>) {
        Some(Ok(plugged)) if can_grow && (1..=cpus).contains(&plugged) => {
            (spec.cpus, spec.hotplug.max_cpus) = (plugged, cpus.min(CPUS_MAX));
        }
        Some(Ok(plugged)) if !import.is_exact() && (1..cpus).contains(&plugged) => {
            spec.cpus = plugged;
            element.remark_attribute(
                import,
                Loss::Detail,
                "current",
                format!("the guest has {plugged} vCPUs; dunlin vm set --cpus adds more"),
            );
        }
        Some(current) if current != Ok(cpus) => {
            element.remark_attribute(
                import,
                Loss::Change,
                "current",
                format!("the guest has all {cpus} vCPUs from the start"),
            );
        }
        _ => {}
    }
}
