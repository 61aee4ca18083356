//! The uploaded file from which a volume is made.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::VolumeSpec;
use crate::invalid::in_range;
use crate::vm::DiskFormat;
use crate::vm::device::DISK_MIB;
use crate::{Invalid, hex};

/// Longest file name that is stored, bytes.
const SOURCE_MAX: u64 = 1_024;

/// A file with a disk. It is known before its first byte is sent, so that an interrupted upload is continued with the same file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeUpload {
    /// SHA-256 of the file, 64 lower-case hex digits. Empty: the file is not checked against a hash.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sha256: String,
    /// Size of the file, bytes. 0, for qcow2 without a hash: a stream of unknown length. Its last 64 KiB replace its first as the header, and
    /// end with the length of the stream in 8 big-endian bytes.
    pub size_bytes: u64,
    /// Format of the file: qcow2, raw or vmdk. The volume gets its own format from it.
    #[serde(default)]
    pub format: DiskFormat,
    /// Where the file was, for people.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
}

impl VolumeUpload {
    /// Is the length of the file unknown until it ends?
    #[must_use]
    pub fn is_streamed(&self) -> bool {
        self.size_bytes == 0 && self.format == DiskFormat::Qcow2 && self.sha256.is_empty()
    }

    /// Refuses an invalid digest or size, and a raw file that is too large for the volume. For other formats only the host can tell the
    /// size of the disk.
    pub(super) fn validate(&self, volume: &VolumeSpec) -> Result<(), Invalid> {
        if !self.sha256.is_empty() && !hex::is_bytes(&self.sha256, 32) {
            let problem = format!("{:?} is not a SHA-256 digest", self.sha256);
            return Err(Invalid::new("spec.upload.sha256", problem, "64 lower-case hex digits"));
        }
        if !self.is_streamed() {
            in_range("spec.upload.size_bytes", self.size_bytes, 1..=DISK_MIB.end() << 20)?;
        }
        in_range("spec.upload.source (bytes)", self.source.len() as u64, 0..=SOURCE_MAX)?;
        if volume.image.is_some() {
            let problem = "the volume is made from a file that is uploaded";
            return Err(Invalid::new("spec.image", problem, "none, or no spec.upload"));
        }
        let needs_mib = self.size_bytes.div_ceil(1 << 20);
        if self.format == DiskFormat::Raw && needs_mib > volume.size_mib {
            let problem = format!("the file has {needs_mib} MiB");
            return Err(Invalid::new("spec.size_mib", problem, format!("{needs_mib} and more")));
        }
        Ok(())
    }
}
