//! Reads domain XML: where the data of disks and media is.

use std::collections::BTreeSet;

use dunlin_model::vm::DiskSource;
use dunlin_model::{Invalid, Name};

use super::element::{Element, Import};
use super::remark::Loss;
use super::{VOLUMES, XmlError, unit};

/// The folder of libvirt's storage pool "default".
const DEFAULT_POOL: &str = "/var/lib/libvirt/images";

/// Why a disk or medium cannot be read.
pub(super) enum Gone {
    /// The document has an invalid value, and is refused.
    Refused(XmlError),
    /// The disk is left out, for this reason.
    LeftOut(String),
}

impl From<XmlError> for Gone {
    fn from(error: XmlError) -> Self {
        Self::Refused(error)
    }
}

/// An `Err` with which a disk is left out.
pub(super) fn left_out<T>(why: impl Into<String>) -> Result<T, Gone> {
    Err(Gone::LeftOut(why.into()))
}

/// The path in that attribute, empty if there is none. A relative path begins at the root directory, in which libvirt runs its hypervisors.
pub(super) fn absolute(origin: &mut Element<'_>, import: &mut Import, attribute: &'static str) -> String {
    let path = origin.attr(attribute).unwrap_or_default();
    if path.is_empty() || path.starts_with('/') {
        return path.to_owned();
    }
    origin.remark(import, Loss::Change, format!("the path is read as /{path}"));
    format!("/{path}")
}

/// Pool and volume of each disk that names both.
pub(super) fn volumes(mut root: Element<'_>) -> BTreeSet<(String, String)> {
    let disks = root.child("devices").map(|mut devices| devices.all("disk")).unwrap_or_default();
    let found = |disk: Element<'_>| {
        let [pool, volume] = ["pool", "volume"].map(|name| disk.peek(Some("source"), name));
        Some((pool?.to_owned(), volume?.to_owned()))
    };
    disks.into_iter().filter_map(found).collect()
}

/// Reads `pool='image' volume=NAME`, `pool='empty' volume=SIZE`, `pool='backup' volume=BACKUP/DISK`, or a volume of Dunlin, whose pool is
/// set elsewhere. A volume in libvirt's pool "default" is read as a file.
pub(super) fn volume(origin: &mut Element<'_>, import: &mut Import) -> Result<DiskSource, Gone> {
    let (pool, volume) = (origin.attr("pool").unwrap_or_default(), origin.attr("volume").unwrap_or_default());
    match pool {
        _ if import.is_of_client() && pool != "empty" => {
            Ok(DiskSource::Path(format!("{VOLUMES}/{pool}/{volume}")))
        }
        "image" => Ok(DiskSource::Image(named(origin, "@volume", volume)?)),
        "empty" => {
            let digits = volume.trim_end_matches(|c: char| !c.is_ascii_digit());
            let unit = volume.get(digits.len()..).unwrap_or_default().trim();
            let size = unit::mib(digits, if unit.is_empty() { "KiB" } else { unit });
            let size = size.map_err(|problem| origin.value("@volume", problem, unit::ALLOWED))?;
            Ok(DiskSource::EmptyMib(size))
        }
        // Names of volumes contain no slash.
        "backup" if volume.contains('/') => {
            let from = volume.parse();
            Ok(DiskSource::Backup(from.map_err(|e: Invalid| origin.value("@volume", e.problem, &e.allowed))?))
        }
        _ if import.has_volume(pool, volume) => Ok(DiskSource::Volume(named(origin, "@volume", volume)?)),
        "default" if !volume.is_empty() && !import.is_exact() => {
            let path = format!("{DEFAULT_POOL}/{volume}");
            origin.remark(import, Loss::Change, format!("the volume is read as the file {path}"));
            Ok(DiskSource::Path(path))
        }
        _ => left_out(format!(
            "it is in a libvirt pool; specify its path, which virsh vol-path {volume} --pool {pool} shows"
        )),
    }
}

/// Parses a name in the document.
pub(super) fn named(element: &Element<'_>, what: &str, text: &str) -> Result<Name, XmlError> {
    text.parse().map_err(|e: Invalid| element.value(what, e.problem, &e.allowed))
}
