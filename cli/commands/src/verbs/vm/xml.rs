//! `vm create --xml`: reads a libvirt domain and the files that it names. Local files are read, and files on the web become images before
//! the VM is created.
//!
//! The domain itself is handled by `dunlin_domain_xml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;

use dunlin_domain_xml::{self as domain_xml, Loss, Parsed, XmlError};
use dunlin_model::meta::NAME_MAX;
use dunlin_model::vm::device::DISK_MIB;
use dunlin_model::vm::fw_cfg::FW_CFG_BYTES_MAX;
use dunlin_model::vm::spec::DISKS_MAX;
use dunlin_model::vm::{Disk, DiskSource, FileRef, Nic, RebootAction, VmSpec};
use dunlin_model::{Invalid, Kind, Level, Name, Object, Secret, merge};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::output::terminal::sanitized;
use crate::verbs::{Session, image};
use crate::{output, public_web};

/// Images that the cluster does not have, with their URLs.
pub(super) type Lacking = Vec<(Name, String)>;

/// How to read a domain.
pub(super) struct Asked<'a> {
    /// Name of the VM, instead of that of the domain.
    pub(super) name: Option<&'a Name>,
    /// Leave out what a VM does not support.
    pub(super) ignore_unsupported: bool,
    /// The user gave a configuration for Ignition.
    pub(super) has_ignition: bool,
    /// The guest may read local files that the domain names. Both the files and the domain may belong to someone else.
    pub(super) trusts: bool,
    /// The volumes of the domain that exist in the cluster, by pool and name.
    pub(super) volumes: &'a [(Name, Name)],
}

/// Finds volumes of the domain that exist in the cluster. The others belong to libvirt.
pub(super) async fn volumes(session: &Session, text: &[u8]) -> Vec<(Name, Name)> {
    let mut found = Vec::new();
    for (pool, name) in domain_xml::volumes(text).into_iter().take(DISKS_MAX) {
        let volume = session.fleet.get(Kind::Volume, &format!("{pool}/{name}")).await;
        if let (Ok(Object::Volume(volume)), Ok(name)) = (volume, name.parse::<Name>())
            && volume.spec.pool.as_str() == pool
        {
            found.push((volume.spec.pool, name));
        }
    }
    found
}

/// Reads a domain, and reports what is different for the VM. `origin` is the name of the text in an error.
pub(super) fn read(text: &[u8], origin: &str, asked: &Asked<'_>) -> Result<Parsed, Invalid> {
    let &Asked { name, ignore_unsupported, has_ignition, trusts, volumes } = asked;
    let files = if trusts { files_here(text) } else { Vec::new() };
    let withholds_files = !trusts && domain_xml::files(text).iter().any(|path| Path::new(path).exists());
    let options =
        domain_xml::Options { ignore_unsupported, has_ignition, files: &files, withholds_files, volumes };
    let parsed = match name {
        Some(name) => domain_xml::parse_as(text, options, name.clone()),
        None => domain_xml::parse(text, options),
    };
    let parsed = parsed.map_err(|e| refused(origin, e))?;
    for remark in &parsed.remarks {
        let how = if remark.loss == Loss::Change { "changed" } else { "left out" };
        output::remark(&format!("{how}: {remark}"));
    }
    Ok(parsed)
}

/// Leaves out what a cluster of this feature level cannot store, and lists it.
pub(super) fn leave_out_newer(spec: &mut VmSpec, level: Level) {
    for field in lower(spec, level) {
        let told = format!("the cluster is at feature level {level}; see `dunlin cluster upgrade`");
        output::remark(&format!("left out: {}: {told}", merge::readable(&field)));
    }
}

/// Leaves out what release 0.3 left out, so that a cluster at its level still takes the domain.
pub(super) fn leave_out_notes(spec: &mut VmSpec, level: Level) {
    let before = spec.clone();
    if level < Level::LIBVIRT {
        spec.clear_notes();
        spec.on_reboot = RebootAction::Restart;
    }
    if *spec != before {
        output::remark(&format!(
            "left out: title, description, metadata and on_reboot: the cluster is at feature level {level}"
        ));
    }
    if level < Level::DEVICE_SETTINGS {
        let before = fields(spec);
        spec.clear_device_settings();
        spec.watchdog &= level >= Level::HIGH_AVAILABILITY;
        if level < Level::MORE_DEVICES {
            spec.replace_newer_devices();
        }
        for field in merge::changed(&before, &fields(spec)) {
            output::remark(&format!(
                "changed: {}: the cluster is at feature level {level}",
                merge::readable(&field)
            ));
        }
    }
}

/// Returns the fields that were changed.
fn lower(spec: &mut VmSpec, level: Level) -> merge::Fields {
    if level < Level::DETECTED_FORMATS {
        // The format was already found from the file's name.
        spec.disks.iter_mut().for_each(|disk| disk.detect_format = false);
    }
    let mut lowered = spec.clone();
    lowered.disks.retain(|disk| level >= Level::NETWORK_DISKS || !is_elsewhere(disk));
    lowered = lowered.at(level);
    // With other firmware the guest would not boot, so the VM is refused instead.
    lowered.uefi = lowered.uefi.or_else(|| spec.uefi.clone());
    // So is one that would be outside its VLAN or its security groups.
    if spec.nics.iter().any(Nic::needs_port) {
        lowered.nics.clone_from(&spec.nics);
    }
    let changed = merge::changed(&fields(spec), &fields(&lowered));
    *spec = lowered;
    changed
}

/// Is the disk not an image, not empty, and not a path?
fn is_elsewhere(disk: &Disk) -> bool {
    matches!(disk.source, DiskSource::Url(_) | DiskSource::Volume(_) | DiskSource::Backup(_))
}

/// The spec, with separate fields for each disk and NIC. A disk that can only be left out as a whole is one field.
fn fields(spec: &VmSpec) -> Value {
    let disk = |disk: &Disk| {
        let fields = if is_elsewhere(disk) { Value::Null } else { json!(disk) };
        (disk.name.to_string(), fields)
    };
    let nic = |(number, nic): (usize, &Nic)| (number.to_string(), json!(nic));
    let mut fields = json!({ "spec": spec });
    fields["spec"]["disks"] = spec.disks.iter().map(disk).collect();
    fields["spec"]["nics"] = spec.nics.iter().enumerate().map(nic).collect();
    fields
}

/// The content of those files that the domain names for the guest and that exist on this machine.
fn files_here(text: &[u8]) -> Vec<(String, Secret)> {
    let files = domain_xml::files(text).into_iter();
    files.filter_map(|path| short_text(&path).map(|text| (path, Secret::new(text)))).collect()
}

/// The content of a file, if it is short text. Pipes and devices are not read, because they may never end.
fn short_text(path: &str) -> Option<String> {
    if !path.starts_with('/') || !Path::new(path).is_file() {
        return None;
    }
    let mut text = String::new();
    File::open(path).ok()?.take(FW_CFG_BYTES_MAX as u64 + 1).read_to_string(&mut text).ok()?;
    Some(text).filter(|text| text.len() <= FW_CFG_BYTES_MAX)
}

/// Why a domain was refused, and what the user can do.
fn refused(file: &str, error: XmlError) -> Invalid {
    match error {
        XmlError::Unsupported { remarks } => {
            let list: String = remarks.iter().map(|remark| format!("\n  {remark}")).collect();
            let allowed = format!("a domain without it, or --ignore-unsupported to leave it out:{list}");
            Invalid::new(file, "uses unsupported features", allowed)
        }
        XmlError::Value { path, at, problem, allowed } => {
            Invalid::new(format!("{file}: {path} at {at}"), problem, allowed)
        }
        XmlError::Spec(invalid) => Invalid { field: format!("{file}: {}", invalid.field), ..invalid },
        other => Invalid::new(file, other.to_string(), "libvirt domain XML"),
    }
}

/// Uses the images that the cluster already has for these files, and returns the others. `images` has the URLs by the names in the spec.
pub(super) async fn lacking(
    session: &Session,
    spec: &mut VmSpec,
    mut images: BTreeMap<Name, String>,
) -> Result<Lacking, Failure> {
    images.retain(|name, _| spec.images().contains(name));
    if images.is_empty() {
        return Ok(Lacking::new());
    }
    let stored = session.fleet.list(Kind::Image, false).await?.objects;
    let (called, lacking) = settle(&stored, images);
    rename(spec, &called);
    Ok(lacking)
}

/// The name of each image in the cluster, and the missing images. An existing image with other data keeps its name.
fn settle(stored: &[Object], images: BTreeMap<Name, String>) -> (BTreeMap<Name, Name>, Lacking) {
    let mut taken: BTreeSet<Name> = stored.iter().map(|image| image.name().clone()).collect();
    let (mut called, mut lacking) = (BTreeMap::new(), Lacking::new());
    for (name, url) in images {
        let is_it = |image: &&Object| matches!(image, Object::Image(image) if image.spec.source == url);
        let in_cluster = match stored.iter().find(is_it) {
            Some(image) => image.name().clone(),
            None => {
                let free = free(&name, &taken);
                taken.insert(free.clone());
                lacking.push((free.clone(), url));
                free
            }
        };
        called.insert(name, in_cluster);
    }
    (called, lacking)
}

/// The name, or a similar one that is free.
fn free(name: &Name, taken: &BTreeSet<Name>) -> Name {
    let numbered = |number: u32| {
        let text: String = format!("{number}-{name}").chars().take(NAME_MAX).collect();
        text.parse::<Name>().ok()
    };
    let others = (2..).filter_map(numbered);
    let mut all = std::iter::once(name.clone()).chain(others);
    all.find(|name| !taken.contains(name)).expect("there are more numbers than images")
}

fn rename(spec: &mut VmSpec, called: &BTreeMap<Name, Name>) {
    for disk in &mut spec.disks {
        if let Some(name) = disk.source.image().and_then(|name| called.get(name)) {
            disk.source = DiskSource::Image(name.clone());
        }
    }
    let media = spec.cdroms.iter_mut().filter_map(|drive| drive.medium.as_mut()).chain(&mut spec.floppy);
    for medium in media {
        if let Some(name) = medium.image().and_then(|name| called.get(name)) {
            *medium = FileRef::Image(name.clone());
        }
    }
}

/// Refuses URLs in private networks unless the domain is trusted. Its author chose them, and could otherwise read through this machine what
/// is not public. Host names are checked when they are resolved.
pub(super) fn refuse_untrusted(lacking: &[(Name, String)], trusts: bool) -> Result<(), Invalid> {
    let is_private = |url: &str| url.parse().is_ok_and(|url| public_web::is_private(&url));
    let urls: Vec<&str> = lacking.iter().map(|(_, url)| url.as_str()).filter(|url| is_private(url)).collect();
    if trusts || urls.is_empty() {
        return Ok(());
    }
    let allowed = format!("--trust, to let this machine fetch {}", urls.join(", "));
    Err(Invalid::new("--xml", "has disks or media that are not on the public internet", allowed))
}

/// Imports the missing images.
pub(super) async fn import(
    session: &Session,
    lacking: &[(Name, String)],
    trusts: bool,
) -> Result<(), Failure> {
    for (name, url) in lacking {
        output::remark(&sanitized(&format!("fetching {url}")));
        image::import_from_web(session, name, url, trusts).await?;
    }
    Ok(())
}

/// The spec for a dry run while these images are missing: their disks are empty.
pub(super) fn without(spec: &VmSpec, lacking: &[(Name, String)]) -> VmSpec {
    let lacks = |name: Option<&Name>| lacking.iter().any(|(lacking, _)| Some(lacking) == name);
    let mut spec = spec.clone();
    for disk in spec.disks.iter_mut().filter(|disk| lacks(disk.source.image())) {
        let mib = disk.size_mib.take().unwrap_or(*DISK_MIB.start());
        disk.source = DiskSource::EmptyMib(mib);
    }
    let media = spec.cdroms.iter_mut().map(|drive| &mut drive.medium).chain([&mut spec.floppy]);
    for medium in media {
        if lacks(medium.as_ref().and_then(FileRef::image)) {
            *medium = None;
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use dunlin_model::Labels;
    use dunlin_model::image::{ImageFormat, ImageSpec};
    use dunlin_model::vm::{Cdrom, DiskCache, NicModel, NicNetwork, Uefi};

    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    /// A file on the web is imported once, under any name, and never replaces another image. Missing images do not prevent the check of the
    /// other settings.
    #[test]
    fn files_on_the_web_are_imported_once() {
        let (old, other) = ("https://example.org/a.iso", "https://example.org/b.iso");
        let image = |text: &str, source: &str| {
            let (format, sha256, source) = (ImageFormat::Raw, "0".repeat(64), source.to_owned());
            let spec = ImageSpec {
                format,
                sha256,
                size_bytes: 1,
                source,
                pool: None,
                cloned_from: None,
                project: None,
                arch: None,
            };
            Object::from(image::new_image(name(text), Labels::new(), spec))
        };
        let stored = [image("b.iso", old), image("a.iso", "/srv/a.iso")];
        let images = [(name("a.iso"), old), (name("b.iso"), other)];
        let images = images.map(|(name, url)| (name, url.to_owned())).into();
        let (called, lacking) = settle(&stored, images);
        assert_eq!(lacking, [(name("2-b.iso"), other.to_owned())]);

        let medium = |text: &str| Some(FileRef::Image(name(text)));
        let drive = |text: &str| Cdrom { name: name("cd0"), medium: medium(text), boot_order: None };
        let root = Disk::new(name("vda"), DiskSource::Image(name("b.iso")));
        let mut spec = VmSpec { disks: vec![root], cdroms: vec![drive("a.iso")], ..VmSpec::new(64) };
        spec.floppy = medium("b.iso");
        rename(&mut spec, &called);
        let images = |spec: &VmSpec| spec.images().into_iter().map(Name::to_string).collect::<Vec<_>>();
        assert_eq!(images(&spec), ["2-b.iso", "b.iso"]);
        let judged = without(&spec, &lacking);
        assert_eq!((images(&judged), judged.floppy), (vec!["b.iso".to_owned()], None));
        assert_eq!(judged.disks[0].source, DiskSource::EmptyMib(1));
    }

    /// A cluster of a lower feature level gets only what it can store, and each difference is listed.
    #[test]
    fn what_needs_a_higher_level_is_left_out() {
        let path = || Disk::new(name("vda"), DiskSource::Path("/srv/a.qcow2".into()));
        let nic = |model| Nic { model, network: NicNetwork::User, ..Default::default() };
        let root = Disk { cache: DiskCache::None, detect_format: true, ..path() };
        let remote = Disk::new(name("vdb"), DiskSource::Url("nbd://nas/data".parse().unwrap()));
        let spec = VmSpec {
            disks: vec![root, remote],
            nics: vec![nic(NicModel::E1000e)],
            rng: true,
            uefi: Some(Uefi::default()),
            ..VmSpec::new(64)
        };
        let mut lowered = spec.clone();
        let left_out = lower(&mut lowered, Level(2));
        let named: Vec<String> = left_out.iter().map(|field| merge::readable(field)).collect();
        assert_eq!(named, ["spec.disks.vda.cache", "spec.disks.vdb", "spec.nics.0.model", "spec.rng"]);
        let (disks, nics, uefi) = (vec![path()], vec![nic(NicModel::E1000)], spec.uefi.clone());
        assert_eq!(lowered, VmSpec { disks, nics, uefi, ..VmSpec::new(64) });
        assert_eq!(lowered.level(), Level(2));

        let mut same = spec.clone();
        assert!(lower(&mut same, Level::NEWEST).is_empty() && same == spec);
    }

    /// A domain from elsewhere can name any URL. Those in private networks are fetched only if it is trusted, and the error lists them.
    #[test]
    fn urls_are_fetched_for_trusted_domains() {
        let url = |file: &str| format!("http://192.168.1.1/{file}");
        let lacking = [(name("a"), url("a")), (name("b"), url("b"))];
        let refused = refuse_untrusted(&lacking, false).unwrap_err().to_string();
        assert!(
            refused.contains("--trust") && lacking.iter().all(|(_, url)| refused.contains(url)),
            "{refused}"
        );
        refuse_untrusted(&lacking, true).unwrap();
        refuse_untrusted(&[], false).expect("the cluster has all of them");
        let public = [(name("a"), "https://example.org/a".to_owned())];
        refuse_untrusted(&public, false).expect("anybody reaches that");
    }

    /// A domain from elsewhere can name any file. Its guest gets none unless the domain is trusted.
    #[test]
    fn files_are_read_for_trusted_domains() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        std::fs::write(&file, "geheim").unwrap();
        let domain = format!(
            "<domain type='qemu'><name>a</name><memory unit='MiB'>64</memory><os><type>hvm</type></os>\
             <sysinfo type='fwcfg'><entry name='opt/a' file='{}'/></sysinfo></domain>",
            file.display()
        );
        let read = |trusts: bool| {
            let asked =
                Asked { name: None, ignore_unsupported: false, has_ignition: false, trusts, volumes: &[] };
            read(domain.as_bytes(), "a.xml", &asked)
        };
        assert!(read(false).unwrap_err().to_string().contains("add --trust"));
        assert_eq!(read(true).unwrap().spec.fw_cfg["opt/a"].expose(), "geheim");
    }

    /// A guest gets only short text files, and reading never blocks.
    #[test]
    fn only_texts_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &[u8]| {
            let path = folder.path().join(name);
            std::fs::write(&path, content).unwrap();
            short_text(path.to_str().unwrap())
        };
        assert_eq!(file("a", b"one\r\n").as_deref(), Some("one\r\n"));
        assert_eq!(file("b", b"\xff\xfe"), None);
        assert_eq!(file("c", "x".repeat(FW_CFG_BYTES_MAX + 1).as_bytes()), None);
        assert_eq!([folder.path().to_str().unwrap(), "/dev/zero", "a"].map(short_text), [None, None, None]);
    }
}
