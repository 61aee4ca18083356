//! What people and programs write about a VM. It is kept verbatim, and has no effect on the guest.

use super::VmSpec;
use crate::Invalid;
use crate::invalid::in_range;

/// Longest title, bytes: it is shown in lists.
pub const TITLE_BYTES_MAX: usize = 1 << 10;
/// Longest description, bytes: several pages of text.
pub const DESCRIPTION_BYTES_MAX: usize = 16 << 10;
/// Most XML metadata of a VM, bytes. Every write of the VM carries them.
pub const XML_METADATA_BYTES_MAX: usize = 32 << 10;

impl VmSpec {
    /// Refuses notes that are too long, and a title of several lines.
    pub fn validate_notes(&self) -> Result<(), Invalid> {
        let xml_bytes = self.xml_metadata.iter().map(|(namespace, element)| namespace.len() + element.len());
        for (field, bytes, most) in [
            ("spec.title (bytes)", self.title.len(), TITLE_BYTES_MAX),
            ("spec.description (bytes)", self.description.len(), DESCRIPTION_BYTES_MAX),
            ("spec.xml_metadata (bytes)", xml_bytes.sum(), XML_METADATA_BYTES_MAX),
        ] {
            in_range(field, bytes as u64, 0..=most as u64)?;
        }
        if self.title.contains('\n') {
            return Err(Invalid::new("spec.title", "has several lines", "one line"));
        }
        Ok(())
    }

    /// Removes the title, the description and the metadata.
    pub fn clear_notes(&mut self) {
        (self.title, self.description, self.xml_metadata) = Default::default();
    }
}
