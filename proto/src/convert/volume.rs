//! Conversions of volumes.

use dunlin_model::meta::validate_labels;
use dunlin_model::project::default_project;
use dunlin_model::volume::{self as model, Volume, VolumeSpec, VolumeStatus};
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read};
use crate::v1;

records!(VolumeSpec { description, pool, size_mib, format, image, project or default_project(), lun, host, upload, linked, sector_bytes, shareable });

records!([default] VolumeStatus { vms, read_only, host, uploading, name_in_pool, made, unbound, first_host, name_in_project });

records!(VolumeUpload { sha256, size_bytes, format, source });

objects! {
    Volume VolumeSpec VolumeStatus VolumeSpec::validate;
}

#[cfg(test)]
mod tests {
    /// Objects in which all fields are set.
    const VOLUMES: &[&str] = &[
        r#"{"kind": "Volume", "metadata": METADATA, "spec": {"project": "web", "description": "d", "pool": "share", "size_mib": 9,
            "format": "qcow2", "image": "debian", "linked": true}, "status": {"name_in_pool": "data", "vms": ["one", "two"],
            "read_only": true, "made": true}}"#,
        r#"{"kind": "Volume", "metadata": METADATA, "spec": {"pool": "san", "size_mib": 9, "format": "raw", "lun": 3, "sector_bytes": 4096,
            "shareable": true}, "status": {}}"#,
        r#"{"kind": "Volume", "metadata": METADATA, "spec": {"pool": "local", "host": "h1", "size_mib": 9, "format": "raw"}, "status": {
            "host": "00000000-0000-0000-0000-000000000007"}}"#,
        r#"{"kind": "Volume", "metadata": METADATA, "spec": {"pool": "share", "size_mib": 9, "upload": {"sha256":
            "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff", "size_bytes": 8, "format": "vmdk", "source": "x"}},
            "status": {"uploading": true}}"#,
    ];

    #[test]
    fn volumes_survive_the_wire() {
        crate::tests::survive(VOLUMES);
    }
}
