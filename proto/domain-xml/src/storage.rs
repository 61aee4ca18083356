//! libvirt's XML of storage pools and volumes, to and from the model.

use dunlin_model::nfs::NfsShare;
use dunlin_model::pool::PoolSpec;
use dunlin_model::pool_room::PoolRoom;
use dunlin_model::vm::DiskFormat;
use dunlin_model::{Name, PoolId};

use super::document::with_root;
use super::escape::escaped_note;
use super::write::Writer;
use super::{VOLUMES, XmlError, unit};

/// Reads a pool of type `dir` or `netfs`.
pub fn parse_pool(text: &str) -> Result<(Name, PoolSpec), XmlError> {
    with_root(text.as_bytes(), |mut root, _| {
        root.expect("pool")?;
        let name = root.own_name()?;
        let path = root.child("target").and_then(|mut target| target.child("path"));
        let path = path
            .ok_or_else(|| root.value("target/path", "is missing", "a directory"))?
            .text()
            .trim()
            .to_owned();
        let source = root.child("source");
        let of_source = |child, attribute| {
            source.as_ref().and_then(|source| source.peek(Some(child), attribute)).unwrap_or_default()
        };
        let nfs = match (root.attr("type").unwrap_or_default(), of_source("format", "type")) {
            ("dir", _) => None,
            ("netfs", "" | "auto" | "nfs") => Some(NfsShare {
                server: of_source("host", "name").to_owned(),
                export: of_source("dir", "path").to_owned(),
                options: String::new(),
            }),
            (kind, _) => {
                return Err(root.value(
                    "@type",
                    format!("this {kind:?} pool is not supported"),
                    "dir, or netfs with NFS; `dunlin pool create` also supports iSCSI",
                ));
            }
        };
        Ok((name, PoolSpec { path, nfs, ..PoolSpec::default() }))
    })
}

/// Writes a pool. To clients each is a directory, named like the pool `target` that has its volumes.
#[must_use]
pub fn write_pool(name: &Name, uid: PoolId, target: &Name, room: &PoolRoom) -> String {
    let mut out = Writer::default();
    out.line(0, format_args!("<pool type='dir'>"));
    out.line(1, format_args!("<name>{name}</name>"));
    out.line(1, format_args!("<uuid>{uid}</uuid>"));
    for (name, mib) in
        [("capacity", Some(room.total_mib)), ("allocation", room.used_mib), ("available", room.free_mib)]
    {
        out.line(1, format_args!("<{name} unit='bytes'>{}</{name}>", mib.unwrap_or(0) << 20));
    }
    out.line(1, format_args!("<target>"));
    out.line(2, format_args!("<path>{VOLUMES}/{target}</path>"));
    out.line(1, format_args!("</target>"));
    out.line(0, format_args!("</pool>"));
    out.text
}

/// A volume that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVolume {
    /// Its name.
    pub name: Name,
    /// Its capacity, rounded up to MiB. 0: the document has none.
    pub size_mib: u64,
    /// Its format, if the document has one.
    pub format: Option<DiskFormat>,
    /// Path of the volume or image whose data it begins with.
    pub backing: Option<String>,
}

/// Reads a volume.
pub fn parse_volume(text: &str) -> Result<NewVolume, XmlError> {
    with_root(text.as_bytes(), |mut root, _| {
        root.expect("volume")?;
        let mut volume = NewVolume { name: root.own_name()?, size_mib: 0, format: None, backing: None };
        if let Some(mut capacity) = root.child("capacity") {
            let size = unit::mib(&capacity.text(), capacity.attr("unit").unwrap_or("b"));
            volume.size_mib = size.map_err(|problem| {
                capacity.value("", problem, "a whole number of bytes, KiB, MiB, GiB or TiB")
            })?;
        }
        if let Some(target) = root.child("target") {
            volume.format = match target.peek(Some("format"), "type") {
                None => None,
                Some("raw" | "iso") => Some(DiskFormat::Raw),
                Some("qcow2") => Some(DiskFormat::Qcow2),
                Some(other) => {
                    return Err(target.value(
                        "format/@type",
                        format!("{other:?} is not supported"),
                        "raw or qcow2",
                    ));
                }
            };
            target.refuse_rest(&[
                "path",
                "format",
                "permissions",
                "timestamps",
                "compat",
                "clusterSize",
                "nocow",
                "features",
            ])?;
        }
        volume.backing = root
            .child("backingStore")
            .and_then(|mut store| Some(store.child("path")?.text().trim().to_owned()));
        Ok(volume)
    })
}

/// Writes a volume. Its allocation is what the pool has promised to it: all of its capacity.
#[must_use]
pub fn write_volume(path: &str, name: &str, capacity_bytes: u64, format: DiskFormat) -> String {
    let (path, name) = (escaped_note(path), escaped_note(name));
    let mut out = Writer::default();
    out.line(0, format_args!("<volume type='file'>"));
    out.line(1, format_args!("<name>{name}</name>"));
    out.line(1, format_args!("<key>{path}</key>"));
    out.line(1, format_args!("<capacity unit='bytes'>{capacity_bytes}</capacity>"));
    out.line(1, format_args!("<allocation unit='bytes'>{capacity_bytes}</allocation>"));
    out.line(1, format_args!("<target>"));
    out.line(2, format_args!("<path>{path}</path>"));
    out.line(2, format_args!("<format type='{}'/>", format.as_str()));
    out.line(1, format_args!("</target>"));
    out.line(0, format_args!("</volume>"));
    out.text
}
