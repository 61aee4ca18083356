//! Volumes: disks in a storage pool that exist independently of VMs. A VM uses one as long as its spec names it.

mod shareable;
mod upload;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::local_pool::is_local;
use crate::project::{default_project, is_default};
use crate::vm::DiskFormat;
use crate::vm::device::DISK_MIB;
use crate::vm::sector::{self, SECTOR_BYTES};
use crate::{HostId, Invalid, Name, Resource, VolumeId};
pub use upload::VolumeUpload;

/// Longest description, bytes.
const DESCRIPTION_MAX: u64 = 1_024;

/// One volume.
pub type Volume = Resource<VolumeId, VolumeSpec, VolumeStatus>;

/// The label of a volume that has replaced another one of its name, in an upload or a wipe. It has the uid of the first in that line.
pub const FIRST_UID_LABEL: &str = "dunlin.dev/first-uid";

/// Settings of a volume. Its description and its size can change. So can its project while no VM has it, and whether it is shareable while
/// no VM uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeSpec {
    /// Project that the volume belongs to. Only VMs of the same project can have it.
    #[serde(default = "default_project", skip_serializing_if = "is_default")]
    pub project: Name,
    /// Description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Storage pool that the volume is in.
    pub pool: Name,
    /// Host that has the volume, in the pool `local`. If a new one names none, it goes to the host of its first VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// Size, MiB. It can only grow. A LUN has that of the target.
    #[serde(default)]
    pub size_mib: u64,
    /// Format of the volume's file: qcow2 or raw. A LUN is always raw.
    #[serde(default)]
    pub format: DiskFormat,
    /// Image that the volume is made from. None: it is empty at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Name>,
    /// Number of the LUN that the volume is, in a pool of LUNs. None: it is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lun: Option<u16>,
    /// File that the volume is made from, which somebody uploads. None: there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<VolumeUpload>,
    /// The volume contains only what differs from its image, and reads the rest from the copy of the image that its pool keeps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub linked: bool,
    /// Size of the sectors that guests see, bytes: 512 or 4096. None: 512. A LUN has those of the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sector_bytes: Option<u32>,
    /// Several VMs may write to the volume at the same time. Their guests have to be made for that, as with a cluster file system. Only
    /// for a LUN, or a raw volume with sectors of 4096 bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shareable: bool,
}

/// State of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatus {
    /// Name of the volume among those of its storage pool, if that is not its name in the cluster: another pool had a volume of this
    /// name already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_pool: Option<Name>,
    /// VMs that have the volume: in their specs, in their running processes or in their snapshots.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub vms: BTreeSet<Name>,
    /// They can only read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// UID of the host that has the volume, in the pool `local`. If that host was removed, the volume is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// The file that it is made from is being uploaded. Until that is done, no VM can have the volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uploading: bool,
    /// A host has made the volume, or may have since the backup from which the cluster was restored. If its file is missing, VMs wait for
    /// that and get no empty volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub made: bool,
    /// The volume was created in the pool `local` without a host, and has no data yet: it goes to the host of its first VM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbound: bool,
    /// The host that it had before it first went to another one with its VM. A document may go on naming that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_host: Option<Name>,
    /// Its name in its project, if another project had that name first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
}

impl Volume {
    /// Can the record beside its file be outdated although all hosts of VMs are up to date? It has no VM, or its spec has changed, perhaps
    /// while that VM had no host.
    #[must_use]
    pub fn may_have_stale_record(&self) -> bool {
        self.status.made && (self.status.vms.is_empty() || self.metadata.generation.0 > 1)
    }

    /// Is it to replace another volume, but lacks some of its data? It stays so if a controller dies in the upload.
    #[must_use]
    pub fn is_unfinished_replacement(&self) -> bool {
        self.status.uploading && self.metadata.labels.contains_key(FIRST_UID_LABEL)
    }

    /// An identity that survives uploads and wipes, together with the name.
    #[must_use]
    pub fn first_uid(&self) -> VolumeId {
        self.metadata
            .labels
            .get(FIRST_UID_LABEL)
            .and_then(|uid| uid.parse().ok())
            .unwrap_or(self.metadata.uid)
    }

    /// Name of the volume among those of its storage pool.
    #[must_use]
    pub fn called(&self) -> &Name {
        self.status.name_in_pool.as_ref().unwrap_or(&self.metadata.name)
    }
}

impl VolumeSpec {
    /// Refuses invalid settings, and combinations that no volume can have.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.description (bytes)", self.description.len() as u64, 0..=DESCRIPTION_MAX)?;
        self.validate_host()?;
        sector::validate("spec.sector_bytes", self.sector_bytes)?;
        if self.lun.is_some() {
            return self.refuse_file();
        }
        in_range("spec.size_mib", self.size_mib, DISK_MIB)?;
        self.upload.iter().try_for_each(|upload| upload.validate(self))?;
        self.validate_shareable()?;
        self.validate_linked()?;
        match self.format {
            DiskFormat::Qcow2 | DiskFormat::Raw => Ok(()),
            DiskFormat::Vmdk => Err(Invalid::new("spec.format", "a vmdk cannot be grown", "qcow2 or raw")),
        }
    }

    /// Refuses a host for a volume outside of the pool `local`.
    fn validate_host(&self) -> Result<(), Invalid> {
        if self.host.is_some() && !is_local(&self.pool) {
            return Err(Invalid::new("spec.host", "only a volume in the pool local is on one host", "none"));
        }
        Ok(())
    }

    /// Refuses a linked volume without an image to build on.
    fn validate_linked(&self) -> Result<(), Invalid> {
        if self.linked && is_local(&self.pool) {
            let problem = "a volume on a host builds on no image";
            return Err(Invalid::new("spec.linked", problem, "false, or another pool"));
        }
        match (self.linked, &self.image, self.format) {
            (true, None, _) => Err(Invalid::new(
                "spec.linked",
                "an empty volume has no image to build on",
                "a volume with an image",
            )),
            (true, Some(_), DiskFormat::Raw | DiskFormat::Vmdk) => {
                Err(Invalid::new("spec.format", "a linked volume is a qcow2", "qcow2"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses settings that only a file can have. Size and format are those of the LUN, whatever the spec says.
    fn refuse_file(&self) -> Result<(), Invalid> {
        if self.upload.is_some() {
            let problem = "a LUN has its data already";
            return Err(Invalid::new("spec.upload", problem, "none; a VM can write a file to it"));
        }
        if self.image.is_some() {
            let problem = "a LUN has its data already";
            return Err(Invalid::new("spec.image", problem, "none; a VM can write an image to it"));
        }
        if self.linked {
            return Err(Invalid::new("spec.linked", "a LUN has its data already", "false"));
        }
        match self.format {
            DiskFormat::Qcow2 | DiskFormat::Raw => Ok(()),
            DiskFormat::Vmdk => Err(Invalid::new("spec.format", "a LUN is raw", "raw")),
        }
    }

    /// Sector size, bytes.
    #[must_use]
    pub fn sectors(&self) -> u32 {
        self.sector_bytes.unwrap_or(SECTOR_BYTES)
    }

    /// Refuses changes that are not possible for a volume with the spec `before`, because they would have to move or convert its data.
    pub fn can_follow(&self, before: &Self) -> Result<(), Invalid> {
        let fixed = [
            ("spec.pool", self.pool == before.pool),
            ("spec.host", self.host == before.host),
            ("spec.format", self.format == before.format),
            ("spec.image", self.image == before.image),
            ("spec.lun", self.lun == before.lun),
            ("spec.upload", self.upload == before.upload),
            ("spec.linked", self.linked == before.linked),
            ("spec.sector_bytes", self.sectors() == before.sectors()),
        ];
        if let Some((field, _)) = fixed.into_iter().find(|(_, is_same)| !is_same) {
            let allowed = match field {
                "spec.pool" | "spec.host" => "its current value; `dunlin volume move` changes it",
                _ => "its current value, or a new volume",
            };
            return Err(Invalid::new(field, "cannot change", allowed));
        }
        self.refuse_sharing()?;
        let (asked, has) = (self.size_mib, before.size_mib);
        if self.lun.is_some() && asked != has {
            let allowed = format!("{has}, or none; a volume gets the new size once its LUN has it");
            return Err(Invalid::new("spec.size_mib", "the size of a LUN is set by its target", allowed));
        }
        if asked < has {
            let problem = format!("{asked} MiB is less than the {has} MiB it has, and volumes cannot shrink");
            return Err(Invalid::new("spec.size_mib", problem, format!("{has} and more")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(change: impl Fn(&mut VolumeSpec)) -> VolumeSpec {
        let mut spec = VolumeSpec {
            project: default_project(),
            description: String::new(),
            pool: "share".parse().unwrap(),
            host: None,
            size_mib: 8,
            format: DiskFormat::Qcow2,
            image: None,
            lun: None,
            upload: None,
            linked: false,
            sector_bytes: None,
            shareable: false,
        };
        change(&mut spec);
        spec
    }

    /// A volume needs a valid size and format, and can only grow later.
    #[test]
    fn a_volume_only_grows() {
        let field = |checked: Result<(), Invalid>| checked.map_err(|e| e.field).err().unwrap_or_default();
        let before = volume(|_| {});
        let check = |change: fn(&mut VolumeSpec), new: &str, later: &str| {
            let spec = volume(change);
            assert_eq!(field(spec.validate()), new, "{spec:?}");
            assert_eq!(field(spec.can_follow(&before)), later, "{spec:?}");
        };
        check(|_| {}, "", "");
        check(|spec| spec.size_mib = 9, "", "");
        check(|spec| spec.description = "logs".to_owned(), "", "");
        check(|spec| spec.size_mib = 7, "", "spec.size_mib");
        check(|spec| spec.size_mib = 0, "spec.size_mib", "spec.size_mib");
        check(|spec| spec.format = DiskFormat::Raw, "", "spec.format");
        check(|spec| spec.format = DiskFormat::Vmdk, "spec.format", "spec.format");
        check(|spec| spec.pool = "fast".parse().unwrap(), "", "spec.pool");
        check(|spec| spec.image = Some("debian".parse().unwrap()), "", "spec.image");
        check(|spec| spec.lun = Some(3), "", "spec.lun");
        let elsewhere = |spec: &mut VolumeSpec| {
            spec.pool = "local".parse().unwrap();
            spec.host = Some("h1".parse().unwrap());
        };
        check(elsewhere, "", "spec.pool");
        check(|spec| spec.pool = "local".parse().unwrap(), "", "spec.pool");
        check(|spec| spec.host = Some("h1".parse().unwrap()), "spec.host", "spec.host");
        check(|spec| spec.upload = Some(upload(8 << 20)), "", "spec.upload");
        check(|spec| spec.sector_bytes = Some(512), "", "");
        check(|spec| spec.sector_bytes = Some(4_096), "", "spec.sector_bytes");
        check(|spec| spec.sector_bytes = Some(520), "spec.sector_bytes", "spec.sector_bytes");
    }

    fn upload(size_bytes: u64) -> VolumeUpload {
        VolumeUpload { sha256: "0f".repeat(32), size_bytes, format: DiskFormat::Raw, source: String::new() }
    }

    /// An upload needs a digest, has to fit into the volume, and excludes other sources of data.
    #[test]
    fn an_upload_fits() {
        let check = |change: fn(&mut VolumeSpec), refused: &str| {
            let spec = volume(|spec| {
                spec.upload = Some(upload(8 << 20));
                change(spec);
            });
            let field = spec.validate().map_err(|e| e.field).err().unwrap_or_default();
            assert_eq!(field, refused, "{spec:?}");
        };
        check(|_| {}, "");
        check(|spec| spec.upload = Some(upload(1)), "");
        check(|spec| spec.upload = Some(upload(0)), "spec.upload.size_bytes");
        check(|spec| spec.upload = Some(upload((8 << 20) + 1)), "spec.size_mib");
        let packed = |format| Some(VolumeUpload { format, ..upload((8 << 20) + 1) });
        let checked = volume(|spec| spec.upload = packed(DiskFormat::Qcow2));
        checked.validate().expect("only its host can tell how large its disk is");
        check(
            |spec| spec.upload = Some(VolumeUpload { sha256: "0F".repeat(32), ..upload(1) }),
            "spec.upload.sha256",
        );
        check(|spec| spec.image = Some("debian".parse().unwrap()), "spec.image");
        check(|spec| spec.lun = Some(3), "spec.upload");
    }

    /// A linked volume needs an image and the format qcow2.
    #[test]
    fn a_linked_volume_has_an_image() {
        let linked = |format, image: Option<&str>| {
            let image = image.map(|image| image.parse().unwrap());
            let spec = VolumeSpec { format, image, linked: true, ..volume(|_| {}) };
            spec.validate().map_err(|e| e.field).err().unwrap_or_default()
        };
        assert_eq!(linked(DiskFormat::Qcow2, Some("debian")), "");
        assert_eq!(linked(DiskFormat::Qcow2, None), "spec.linked");
        assert_eq!(linked(DiskFormat::Raw, Some("debian")), "spec.format");
    }

    /// A LUN has the size that its target reports, and no settings of files.
    #[test]
    fn a_lun_is_no_file() {
        let lun = |change: fn(&mut VolumeSpec)| {
            let mut spec = volume(|spec| spec.lun = Some(0));
            change(&mut spec);
            spec
        };
        let check = |change: fn(&mut VolumeSpec), refused: &str| {
            assert_eq!(lun(change).validate().map_err(|e| e.field).err().unwrap_or_default(), refused);
        };
        check(|spec| spec.size_mib = 0, "");
        check(|spec| spec.image = Some("debian".parse().unwrap()), "spec.image");
        check(|spec| spec.format = DiskFormat::Vmdk, "spec.format");
        for size_mib in [7, 9] {
            let refused = VolumeSpec { size_mib, ..lun(|_| {}) }.can_follow(&lun(|_| {})).unwrap_err();
            assert_eq!(refused.field, "spec.size_mib");
        }
    }

    /// Fields that a document leaves out get their defaults, and defaults are not written.
    #[test]
    fn a_volume_in_json() {
        let text = r#"{"pool":"share","size_mib":8,"format":"qcow2"}"#;
        let spec: VolumeSpec = serde_json::from_str(r#"{"pool": "share", "size_mib": 8}"#).unwrap();
        assert_eq!(spec, volume(|_| {}));
        assert_eq!(serde_json::to_string(&spec).unwrap(), text);
    }
}
