//! Reads the VMs of other hypervisors, and writes OVF for them.
//!
//! ```text
//!  OVF, .vmx, Proxmox VE --ovf, vmx, proxmox--> Machine: what the file says --plan--> Plan: the VM, its disks, what is left out
//! ```
//! [`inventory`] has the same from the APIs of vSphere and oVirt. [`disk`] reads the data of disks, [`manifest`] their checksums, and [`uefi`] what their firmware boots. Nothing here opens a file.

pub mod disk;
mod element;
pub mod inventory;
mod machine;
pub mod manifest;
mod numa;
pub mod ovf;
mod plan;
mod proxmox;
#[cfg(test)]
mod tests;
mod text;
pub mod uefi;
mod vmx;

use dunlin_model::Invalid;

pub use dunlin_model::import_remark::{ImportLoss as Loss, ImportRemark as Remark};
pub use machine::DiskData;
pub use plan::{Options, Plan, PlannedDisk};

/// Longest descriptor, bytes. That of vCenter's appliance, with 21 deployment options and its licence, has a quarter of it.
pub const DESCRIPTOR_BYTES_MAX: usize = dunlin_domain_xml::XML_BYTES_MAX;

/// The formats of descriptors, for messages.
const FORMATS: &str = "an OVA or OVF, a .vmx, or a Proxmox VE config or vzdump backup";

/// Plans the import of each VM in a descriptor, whose format is recognised by its content. `file` is its name, which a VM without a
/// name gets. `networks` are those of the cluster.
///
/// # Errors
/// Names the line or element that is wrong.
pub fn plan(
    descriptor: &[u8],
    file: &str,
    options: &Options,
    networks: &[dunlin_model::network::Network],
) -> Result<Vec<Plan>, Invalid> {
    let in_file = |invalid: Invalid| match invalid.field.as_str() {
        "" => Invalid { field: file.to_owned(), ..invalid }.brief(),
        field => Invalid { field: format!("{file}: {field}"), ..invalid }.brief(),
    };
    let machines = read(descriptor, options).map_err(in_file)?;
    let stem = file.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    plan::all(machines, stem, options, networks).map_err(in_file)
}

fn read(descriptor: &[u8], options: &Options) -> Result<Vec<machine::Machine>, Invalid> {
    let text = text::decode(descriptor)?;
    if text.trim_start().starts_with('<') {
        return ovf::read(&text, options.configuration.as_deref());
    }
    if options.configuration.is_some() {
        return Err(Invalid::new("", "has no deployment options", "no configuration, or an OVF"));
    }
    match (vmx::is_vmx(&text), proxmox::is_configuration(&text)) {
        (true, _) => Ok(vec![vmx::read(&text)?]),
        (_, true) => Ok(vec![proxmox::read(&text)?]),
        _ if text.trim().is_empty() => Err(Invalid::new("", "is empty", FORMATS)),
        _ => Err(Invalid::new("", "describes no VM", FORMATS)),
    }
}
