//! Files that describe VMs, volumes, images and templates, beside their data in a storage pool: so the pool alone is enough to recover
//! them.
//!
//! ```text
//!  volumes/<uid>/vm.json         a VM: its name, labels and spec, and which volumes it has
//!  volumes/<uid>/volume.json     a volume
//!  images/<uid>/image.json       an image: its name and labels, and which file has its data
//!  images/<uid>/template.json    a template with all its versions, in each pool that has one of its images
//! ```
//! Beside the file of a VM there may be copies of its firmware state, and of the states that its snapshots have kept. A file is always
//! complete. It has all the secrets of a spec, so only root can read it. Its content is used only after the model has validated it: anybody
//! may have written to the directory before.

pub mod block_catalog;
mod directory;
pub mod firmware;
pub mod kept_firmware;
mod wanted;

use std::io;
use std::path::Path;

use dunlin_model::local_pool::is_local;
use dunlin_model::meta::validate_labels;
use dunlin_model::recovery::{ImageRecord, TemplateRecord, VmRecord, VolumeRecord};
use dunlin_model::volume::VolumeSpec;
use dunlin_model::{ClusterId, Invalid, Name, Revision};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::metadata::Folder;
use crate::durable;
pub use wanted::{Entry, Projects, Records};

/// The file of a VM.
pub const VM_FILE: &str = "vm.json";
/// The file of a volume.
pub(crate) const VOLUME_FILE: &str = "volume.json";
/// The file of an image.
pub const IMAGE_FILE: &str = "image.json";
/// The file of a template.
pub const TEMPLATE_FILE: &str = "template.json";

/// Version of the format. An agent does not read what a newer one may have written.
const VERSION: u32 = 1;
/// Longest file that is read, bytes: a spec has some KiB, and some hundred at most.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of such a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRecord {
    /// The cluster that wrote it.
    pub cluster: ClusterId,
    /// The revision of that cluster at the time. Of two files about the same object, the one with the higher revision counts.
    pub revision: Revision,
    /// The name that the pool with the file has in that cluster.
    pub pool: Name,
    /// The object that the file describes.
    pub owner: Owner,
}

/// An object that can be recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// A VM.
    Vm(VmRecord),
    /// A volume.
    Volume(VolumeRecord),
    /// An image whose data the pool has.
    Image(ImageRecord),
    /// A template.
    Template(TemplateRecord),
}

/// The part of a file that says whether the rest can be read.
#[derive(Serialize, Deserialize)]
struct Head {
    version: u32,
    /// The release of the agent that wrote it.
    release: String,
}

#[derive(Serialize)]
struct Written<'a> {
    #[serde(flatten)]
    head: Head,
    #[serde(flatten)]
    record: &'a PoolRecord,
}

impl Owner {
    /// The name of its file.
    pub const fn file(&self) -> &'static str {
        match self {
            Self::Vm(_) => VM_FILE,
            Self::Volume(_) => VOLUME_FILE,
            Self::Image(_) => IMAGE_FILE,
            Self::Template(_) => TEMPLATE_FILE,
        }
    }

    /// Its uid, and the name of its folder.
    pub const fn uid(&self) -> Uuid {
        match self {
            Self::Vm(vm) => vm.uid.0,
            Self::Volume(volume) => volume.uid.0,
            Self::Image(image) => image.uid.0,
            Self::Template(template) => template.uid.0,
        }
    }

    fn validate(&self) -> Result<(), Invalid> {
        match self {
            Self::Vm(vm) => vm.spec.validate().and_then(|()| validate_labels(&vm.labels)),
            Self::Volume(volume) => volume.spec.validate().and_then(|()| validate_labels(&volume.labels)),
            Self::Image(image) => image.spec.validate().and_then(|()| validate_labels(&image.labels)),
            Self::Template(template) => {
                template.spec.validate().and_then(|()| validate_labels(&template.labels))
            }
        }
    }
}

/// Reads the content of such a file.
///
/// # Errors
/// Why it cannot be used.
pub fn read(bytes: &[u8]) -> Result<PoolRecord, String> {
    let head: Head = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
    let refuse =
        |why: String| format!("release {} wrote it, and this one cannot read it: {why}", head.release);
    if head.version > VERSION {
        return Err(refuse(format!("it has version {}", head.version)));
    }
    let record: PoolRecord = serde_json::from_slice(bytes).map_err(|e| refuse(e.to_string()))?;
    record.owner.validate().map_err(|e| refuse(e.to_string()))?;
    Ok(record)
}

/// Reads the file at a path. The inner error says why it cannot be used. None: there is none.
pub fn load(path: &Path) -> io::Result<Option<Result<PoolRecord, String>>> {
    load_from(&path.with_file_name(""), &path.file_name().unwrap_or_default().to_string_lossy())
}

/// The same in any kind of pool.
pub fn load_from(folder: &dyn Folder, name: &str) -> io::Result<Option<Result<PoolRecord, String>>> {
    let Some(bytes) = folder.read(name, FILE_BYTES_MAX + 1)? else { return Ok(None) };
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Ok(Some(Err(format!("it has more than {FILE_BYTES_MAX} bytes"))));
    }
    Ok(Some(read(&bytes)))
}

/// The UIDs of the VMs and volumes that have a folder in this one, sorted.
pub fn folders(volumes: &Path) -> io::Result<Vec<Uuid>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(volumes)? {
        all.extend(entry?.file_name().to_str().and_then(|name| name.parse::<Uuid>().ok()));
    }
    all.sort_unstable();
    Ok(all)
}

/// The same for images and templates. A pool that never had an image has not even the folder around them.
pub fn folders_of_images(images: &Path) -> io::Result<Vec<Uuid>> {
    match folders(images) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found,
    }
}

/// Writes the file of an object into its folder, in place of the old one.
pub fn save(folder: &Path, record: &PoolRecord) -> io::Result<()> {
    save_in(&folder.to_owned(), record)
}

/// The same in any kind of pool.
pub fn save_in(folder: &dyn Folder, record: &PoolRecord) -> io::Result<()> {
    save_as(folder, record.owner.file(), record)
}

fn save_as(folder: &dyn Folder, name: &str, record: &PoolRecord) -> io::Result<()> {
    let head = Head { version: VERSION, release: env!("CARGO_PKG_VERSION").to_owned() };
    // Indented, because people may have to read it.
    let bytes = serde_json::to_vec_pretty(&Written { head, record })?;
    folder.write(name, &bytes)
}

/// Copies the description of a volume to where the volume was copied, in that pool of this host. The new file gets a higher revision, so
/// that it counts more than the old one, should nobody remove that.
pub fn carry(from: &Path, to: &Path, place: (Name, Name)) -> io::Result<()> {
    carry_between(&from.with_file_name(""), &to.with_file_name(""), place)
}

/// The same between any kinds of pools.
pub fn carry_between(from: &dyn Folder, to: &dyn Folder, (pool, host): (Name, Name)) -> io::Result<()> {
    let Some(record) = load_from(from, VOLUME_FILE)? else { return Ok(()) };
    let PoolRecord { cluster, revision, owner, .. } = record.map_err(io::Error::other)?;
    let Owner::Volume(volume) = owner else { return Ok(()) };
    let host = is_local(&pool).then_some(host);
    let spec = VolumeSpec { pool: pool.clone(), host, linked: false, ..VolumeSpec::clone(&volume.spec) };
    let owner = Owner::Volume(VolumeRecord { spec: spec.into(), ..volume });
    let revision = Revision(revision.0.saturating_add(1));
    save_in(to, &PoolRecord { cluster, revision, pool, owner })
}

/// Removes the file of a VM from its folder, and the folder if it is then empty. It is no error if there is none.
pub fn forget_vm(folder: &Path) -> io::Result<()> {
    durable::remove(&folder.join(VM_FILE))?;
    // This fails if there is more in the folder, or if it is missing.
    let _ = std::fs::remove_dir(folder);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use serde_json::{Value, json};

    use super::*;

    fn file() -> Value {
        let uid = "00000000-0000-0000-0000-000000000001";
        let spec = json!({"mem_mib": 64, "vnc": {"password": "geheim"}});
        let vm = json!({"uid": uid, "name": "web", "spec": spec});
        json!({"version": 1, "release": "0.3.0", "cluster": uid, "revision": 7, "pool": "share", "owner": {"vm": vm}})
    }

    /// What was written is read again, passwords included, and nobody else can read it.
    #[test]
    fn a_record_comes_back() {
        let folder = tempfile::tempdir().unwrap();
        let record = read(&serde_json::to_vec(&file()).unwrap()).unwrap();
        assert!(load(&folder.path().join(VM_FILE)).unwrap().is_none());
        save(folder.path(), &record).unwrap();
        save(folder.path(), &record).unwrap();
        let path = folder.path().join(VM_FILE);
        assert_eq!(load(&path).unwrap(), Some(Ok(record)));
        assert!(std::fs::read_to_string(&path).unwrap().contains("geheim"));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        forget_vm(folder.path()).unwrap();
        forget_vm(folder.path()).unwrap();
        assert!(!folder.path().exists());
    }

    /// After a volume was copied, its description names the new pool, and counts more than the old one.
    #[test]
    fn a_record_goes_with_its_volume() {
        let folder = tempfile::tempdir().unwrap();
        let [from, to] = ["a/volume+linked.qcow2", "b/volume.qcow2"].map(|file| folder.path().join(file));
        let moved = || carry(&from, &to, ("fast".parse().unwrap(), "node1".parse().unwrap()));
        for file in [&from, &to] {
            std::fs::create_dir(file.parent().unwrap()).unwrap();
        }
        moved().unwrap();
        assert!(!to.with_file_name(VOLUME_FILE).exists(), "nothing was known of it");
        let spec = json!({"pool": "share", "size_mib": 8, "image": "debian", "linked": true});
        let volume = json!({"uid": "00000000-0000-0000-0000-000000000002", "name": "data", "spec": spec});
        let mut file = file();
        file["owner"] = json!({"volume": volume});
        std::fs::write(from.with_file_name(VOLUME_FILE), file.to_string()).unwrap();
        moved().unwrap();
        let record = load(&to.with_file_name(VOLUME_FILE)).unwrap().unwrap().unwrap();
        let Owner::Volume(volume) = record.owner else { panic!("it is a volume") };
        assert_eq!((record.revision, record.pool.as_str()), (Revision(8), "fast"));
        assert!(volume.spec.pool.as_str() == "fast" && !volume.spec.linked && volume.spec.host.is_none());
    }

    /// Files of a newer release are refused, and so are invalid ones.
    #[test]
    fn a_strange_record_is_refused() {
        let check = |change: fn(&mut Value), why: &str| {
            let mut file = file();
            change(&mut file);
            let refused = read(&serde_json::to_vec(&file).unwrap()).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        };
        check(|file| file["version"] = 2.into(), "release 0.3.0 wrote it");
        check(|file| file["owner"]["vm"]["spec"]["colour"] = "red".into(), "unknown field `colour`");
        check(|file| file["owner"]["vm"]["spec"]["cpus"] = 0.into(), "spec.cpus");
        check(|file| file["owner"] = json!({}), "release 0.3.0 wrote it");
        let no_version = |file: &mut Value| {
            let template =
                json!({"uid": Uuid::nil(), "name": "site", "spec": {"versions": []}, "last_number": 1});
            file["owner"] = json!({"template": template});
        };
        check(no_version, "spec.versions");
        check(|file| *file = json!([]), "");
    }
}
