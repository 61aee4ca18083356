use std::fs;
use std::process::Command;
use std::sync::Arc;

use dunlin_model::image::ImageFormat;
use dunlin_model::vm::DiskBus;
use dunlin_pki::Sha256;
use tempfile::TempDir;
use uuid::Uuid;

use super::making::may_be_cloned;
use super::*;
use crate::fixtures::NoServers;

struct TestHost {
    dir: TempDir,
    volumes: Volumes,
    images: Images,
    catalog: BTreeMap<Name, ImageSpec>,
    disk_copies: BTreeMap<Name, ImageSpec>,
    spec: VmSpec,
    receiving: bool,
    made: BTreeMap<Name, PathBuf>,
    pooled: BTreeSet<PathBuf>,
    pools: Pools,
    sizes: BTreeMap<Name, u64>,
    restored: BTreeSet<Name>,
    unsure: BTreeSet<Name>,
    driver: Option<Arc<dyn Hypervisor>>,
}

const VM: VmId = VmId(Uuid::from_u128(1));

impl TestHost {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let lock = DirLock::holding(tempfile::tempfile().unwrap());
        let volumes =
            Volumes::open(dir.path().join("volumes"), lock, crate::pool_kinds::volume_verbs).unwrap();
        let images = Images::open(dir.path().join("images"), Arc::new(NoServers)).unwrap();
        let spec = VmSpec::new(64);
        Self {
            dir,
            volumes,
            images,
            catalog: BTreeMap::new(),
            disk_copies: BTreeMap::new(),
            spec,
            receiving: false,
            made: BTreeMap::new(),
            pooled: BTreeSet::new(),
            pools: Pools::default(),
            sizes: BTreeMap::new(),
            restored: BTreeSet::new(),
            unsure: BTreeSet::new(),
            driver: None,
        }
    }

    /// Puts an image where a download would have put it.
    fn image(&mut self, name: &str, format: ImageFormat, bytes: &[u8]) {
        let sha256 = Sha256::hex(bytes);
        fs::write(self.dir.path().join("images").join(&sha256), bytes).unwrap();
        let spec = ImageSpec {
            format,
            sha256,
            size_bytes: bytes.len() as u64,
            source: String::new(),
            pool: None,
            cloned_from: None,
            project: None,
            arch: None,
        };
        self.catalog.insert(name.parse().unwrap(), spec);
    }

    fn disk(&mut self, name: &str, format: DiskFormat, source: DiskSource) {
        let bus = DiskBus::Virtio;
        let name = name.parse().unwrap();
        self.spec.disks.push(Disk { bus, format, ..Disk::new(name, source) });
    }

    async fn prepare(&self) -> Result<Ready, VolumeError> {
        let (given_up, name) = (CancellationToken::new(), "web".parse().unwrap());
        let need = Need {
            network: &Default::default(),
            name: &name,
            vm: VM,
            spec: &self.spec,
            receiving: self.receiving,
            made: &self.made,
            pooled: &self.pooled,
            pools: &self.pools,
            sizes: &self.sizes,
            catalog: &self.catalog,
            disk_copies: &self.disk_copies,
            restored: &self.restored,
            fills: const { &BTreeMap::new() },
            starts: false,
            unsure: &self.unsure,
            driver: self.driver.as_ref().map(|driver| (driver, Incarnation(7))),
            given_up: &given_up,
        };
        self.volumes.prepare(need, &self.images, &|_| {}).await
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(self.volumes.folder_of(VM))
            .map(|all| all.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect())
            .unwrap_or_default();
        names.sort();
        names
    }
}

/// The bytes a guest would read from the disk.
fn bytes_of(disk: &LaunchDisk) -> Vec<u8> {
    let raw = disk.path.with_extension("as-raw");
    let from = disk.format.as_str();
    let done = Command::new("qemu-img")
        .args(["convert", "-f", from, "-O", "raw"])
        .arg(&disk.path)
        .arg(&raw)
        .status();
    assert!(done.unwrap().success());
    let bytes = fs::read(&raw).unwrap();
    fs::remove_file(raw).unwrap();
    bytes
}

/// A disk whose size is no multiple of its sectors is refused with that size.
#[tokio::test]
async fn disks_end_with_a_sector() {
    let mut host = TestHost::new();
    let file = host.dir.path().join("cut.raw");
    fs::write(&file, vec![0; (1 << 20) + 512]).unwrap();
    host.disk("vda", DiskFormat::Raw, DiskSource::Path(file.display().to_string()));
    host.prepare().await.unwrap();
    host.spec.disks[0].sector_bytes = Some(4_096);
    let refused = host.prepare().await.unwrap_err().to_string();
    assert!(
        refused.contains("has 1049088 bytes, which is not a multiple of the 4096-byte sector size"),
        "{refused}"
    );
}

/// A disk made from an image reads as the image in any format, is made once, and keeps what the guest wrote.
#[tokio::test]
async fn made_once_from_an_image() {
    let mut host = TestHost::new();
    let content: Vec<u8> = (0..1 << 20).map(|at: u32| (at % 251) as u8).collect();
    host.image("golden", ImageFormat::Raw, &content);
    host.disk("vda", DiskFormat::Raw, DiskSource::Image("golden".parse().unwrap()));
    host.disk("vdb", DiskFormat::Qcow2, DiskSource::Image("golden".parse().unwrap()));
    host.disk("vdc", DiskFormat::Qcow2, DiskSource::EmptyMib(3));
    let ready = host.prepare().await.unwrap();
    assert_eq!(host.names(), ["vda.raw", "vdb.qcow2", "vdc.qcow2"]);
    assert_eq!(bytes_of(&ready.disks[0]), content);
    assert_eq!(bytes_of(&ready.disks[1]), content);
    assert_eq!(bytes_of(&ready.disks[2]), vec![0; 3 << 20]);

    fs::write(&ready.disks[0].path, b"what the guest wrote").unwrap();
    // As if the agent had died before it journalled that they were made: a file with its final name is complete and is kept.
    fs::write(durable::half_made(&ready.disks[1].path), b"left by a crash").unwrap();
    let again = host.prepare().await.unwrap();
    assert_eq!(again.made, ready.made);
    assert_eq!(fs::read(&again.disks[0].path).unwrap(), b"what the guest wrote");

    // A file that another VM names stays, even if it is named through a link.
    let link = host.dir.path().join("link");
    std::os::unix::fs::symlink(&again.disks[1].path, &link).unwrap();
    host.volumes.remove(VM, vec![link, host.dir.path().join("nowhere")]).await.unwrap();
    assert_eq!(host.names(), ["vdb.qcow2"]);
    host.volumes.remove(VM, Vec::new()).await.unwrap();
    host.volumes.remove(VM, Vec::new()).await.unwrap();
    assert_eq!(host.names(), [""; 0]);
    host.made = ready.made;
    let lost = host.prepare().await.unwrap_err();
    assert!(matches!(lost, VolumeError::Lost { .. }), "a disk that was lost came back empty: {lost}");
}

/// A disk that is a copy of another VM's disk has the content of that, whatever its source says, even if it is larger than asked.
#[tokio::test]
async fn made_from_a_copy() {
    let mut host = TestHost::new();
    let (content, name) = (vec![7; 3 << 20], "copy".parse::<Name>().unwrap());
    host.image("copy", ImageFormat::Raw, &content);
    let copy = host.catalog.remove(&name).unwrap();
    host.disk_copies = [("vda".parse().unwrap(), copy)].into();
    host.disk("vda", DiskFormat::Qcow2, DiskSource::EmptyMib(2));
    host.disk("vdb", DiskFormat::Qcow2, DiskSource::EmptyMib(1));
    let ready = host.prepare().await.unwrap();
    assert_eq!(bytes_of(&ready.disks[0]), content);
    assert_eq!(bytes_of(&ready.disks[1]), vec![0; 1 << 20], "it is nobody's copy");
}

/// The disks at the destination have exactly the size of those at the source, without a download of the image.
#[tokio::test]
async fn received_into_disks_of_the_same_size() {
    let mut host = TestHost::new();
    let golden = host.dir.path().join("golden.qcow2");
    let made = Command::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(&golden).arg("7M").status();
    assert!(made.unwrap().success());
    host.image("golden", ImageFormat::Qcow2, &fs::read(&golden).unwrap());
    host.disk("vda", DiskFormat::Qcow2, DiskSource::Image("golden".parse().unwrap()));
    host.disk("vdb", DiskFormat::Raw, DiskSource::EmptyMib(2));
    host.receiving = true;
    let ready = host.prepare().await.unwrap();
    assert_eq!([bytes_of(&ready.disks[0]).len(), bytes_of(&ready.disks[1]).len()], [7 << 20, 2 << 20]);

    // The sizes that the source's host reports count more than that of the image. A CD is copied along, whatever file is at its path here.
    host.volumes.remove(VM, Vec::new()).await.unwrap();
    let cd = host.dir.path().join("debian.iso");
    fs::write(&cd, b"another CD of that name").unwrap();
    host.disk("cd", DiskFormat::Raw, DiskSource::Path(cd.display().to_string()));
    host.spec.disks[2].read_only = true;
    host.sizes = [("vda".parse().unwrap(), 9 << 20), ("cd".parse().unwrap(), 1 << 20)].into();
    let ready = host.prepare().await.unwrap();
    assert_eq!(host.names(), ["cd.raw", "vda.qcow2", "vdb.raw"]);
    assert_eq!([bytes_of(&ready.disks[0]).len(), bytes_of(&ready.disks[2]).len()], [9 << 20, 1 << 20]);
    assert_eq!(fs::read(&cd).unwrap(), b"another CD of that name");
    // If the guest is started again here, it keeps the copy that came with it.
    (host.receiving, host.made) = (false, ready.made);
    assert_eq!(host.prepare().await.unwrap().disks[2].path, ready.disks[2].path);
}

/// A disk on the network is neither made nor received: its guest is given the URL.
#[tokio::test]
async fn a_disk_on_the_network_has_no_file() {
    let mut host = TestHost::new();
    let url = "nbd://nas/data";
    host.disk("vda", DiskFormat::Raw, DiskSource::Url(url.parse().unwrap()));
    for receiving in [false, true] {
        host.receiving = receiving;
        let ready = host.prepare().await.unwrap();
        let disk = &ready.disks[0];
        assert!(disk.shared && disk.network.as_ref().is_some_and(|network| network.disk.to_string() == url));
        assert!(ready.made.is_empty() && host.names().is_empty(), "{ready:?}");
    }
}

/// A source that is missing, damaged or unfit is refused with a message that says so, and no half-made file is left.
#[tokio::test]
async fn refusals() {
    let mut host = TestHost::new();
    host.disk("vda", DiskFormat::Raw, DiskSource::Path("/no/such/disk".to_owned()));
    let refusal = host.prepare().await.unwrap_err().to_string();
    assert_eq!(refusal, "disk vda: /no/such/disk is not on this host");

    host.spec.disks.clear();
    host.disk("vda", DiskFormat::Raw, DiskSource::Image("nobody".parse().unwrap()));
    assert!(matches!(host.prepare().await.unwrap_err(), VolumeError::NoImage(_)));

    host.image("bad", ImageFormat::Qcow2, b"this is no QCOW2");
    host.spec.disks.clear();
    host.disk("vda", DiskFormat::Raw, DiskSource::Image("bad".parse().unwrap()));
    let refusal = host.prepare().await.unwrap_err();
    assert!(!refusal.is_transient() && refusal.to_string().contains("vda"), "{refusal}");

    host.spec.disks.clear();
    // Larger than a file can be, which fails like a full disk.
    host.disk("vda", DiskFormat::Raw, DiskSource::EmptyMib(1 << 43));
    let refusal = host.prepare().await.unwrap_err();
    assert!(matches!(refusal, VolumeError::Io { .. }), "{refusal}");
    assert_eq!(host.names(), [""; 0]);

    host.spec.driver = DriverName::Test;
    host.spec.disks.clear();
    host.disk("vda", DiskFormat::Qcow2, DiskSource::Path("/no/such/disk".to_owned()));
    assert_eq!(host.prepare().await.unwrap().disks.len(), 1, "a simulated guest reads no disk");
}

/// If the format of a file is to be detected, its name does not matter, and it may not refer to other files of the host.
#[tokio::test]
async fn files_tell_their_format() {
    let mut host = TestHost::new();
    let at = |host: &TestHost, name: &str| host.dir.path().join(name).display().to_string();
    fs::write(at(&host, "plain.img"), vec![7; 1 << 20]).unwrap();
    let upon = ["-b", "plain.img", "-F", "raw"];
    for (name, format, words) in [
        ("qcow2", "qcow2", &upon[..0]),
        ("vmdk", "vmdk", &upon[..0]),
        ("vdi", "vdi", &upon[..0]),
        ("upon", "qcow2", &upon),
    ] {
        let mut create = Command::new("qemu-img");
        create
            .args(["create", "-q", "-f", format])
            .args(words)
            .arg(at(&host, &format!("{name}.img")))
            .arg("1M");
        assert!(create.status().unwrap().success());
    }
    let mut prepared = async |name: &str, said: Option<DiskFormat>| {
        host.spec.disks.clear();
        let path = at(&host, name);
        host.disk("vda", said.unwrap_or(DiskFormat::Raw), DiskSource::Path(path.clone()));
        host.spec.disks[0].detect_format = said.is_none();
        let ready = Box::pin(host.prepare()).await.map(|ready| ready.disks[0].format);
        ready.map_err(|e| e.to_string().replace(&path, "FILE"))
    };
    assert_eq!(prepared("plain.img", None).await, Ok(DiskFormat::Raw));
    assert_eq!(prepared("qcow2.img", None).await, Ok(DiskFormat::Qcow2));
    assert_eq!(prepared("vmdk.img", None).await, Ok(DiskFormat::Vmdk));
    assert_eq!(prepared("qcow2.img", Some(DiskFormat::Raw)).await, Ok(DiskFormat::Raw));
    assert_eq!(prepared("upon.img", Some(DiskFormat::Qcow2)).await, Ok(DiskFormat::Qcow2));
    let refused = prepared("upon.img", None).await.unwrap_err();
    assert!(refused.starts_with("disk vda: FILE refers to a backing file; "), "{refused}");
    let refused = prepared("vdi.img", None).await.unwrap_err();
    assert!(refused.starts_with("disk vda: FILE is a VirtualBox disk (VDI); "), "{refused}");
    let refused = prepared("plain.img", Some(DiskFormat::Qcow2)).await.unwrap_err();
    assert!(refused.starts_with("disk vda: FILE is not a qcow2 file; "), "{refused}");
}

/// A disk grows to the size that is asked for, whether it is just being made or exists already, in any format, and keeps its content. It
/// never shrinks.
#[tokio::test]
async fn disks_grow_between_two_starts() {
    let mut host = TestHost::new();
    let content = vec![7; 1 << 20];
    host.image("golden", ImageFormat::Raw, &content);
    host.disk("vda", DiskFormat::Raw, DiskSource::Image("golden".parse().unwrap()));
    host.disk("vdb", DiskFormat::Qcow2, DiskSource::Image("golden".parse().unwrap()));
    host.disk("vdc", DiskFormat::Qcow2, DiskSource::EmptyMib(1));
    host.spec.disks[0].size_mib = Some(2);
    for (mib, has) in [(1, [2, 1, 1]), (3, [3, 3, 3]), (2, [3, 3, 3])] {
        if mib > 1 {
            host.spec.disks = host.spec.disks.iter().map(|disk| disk.sized(Some(mib))).collect();
        }
        let ready = host.prepare().await.unwrap();
        let disks: Vec<_> = ready.disks.iter().map(bytes_of).collect();
        assert_eq!(disks.iter().map(|bytes| bytes.len() >> 20).collect::<Vec<_>>(), has, "asked for {mib}");
        assert!(disks[..2].iter().all(|bytes| bytes.starts_with(&content)));
        host.made = ready.made;
    }

    host.disk("vdd", DiskFormat::Raw, DiskSource::Image("golden".parse().unwrap()));
    host.image("golden", ImageFormat::Raw, &vec![7; 3 << 20]);
    host.spec.disks[3].size_mib = Some(2);
    let refusal = host.prepare().await.unwrap_err().to_string();
    assert_eq!(refusal, "disk vdd is too small: it should have 2 MiB, but its source has 3 MiB");
}

/// A qcow2 file of the old version grows even if it has a snapshot: otherwise its VM could not start.
#[tokio::test]
async fn an_old_qcow2_with_snapshots_grows() {
    let mut host = TestHost::new();
    let disk = host.dir.path().join("old.qcow2");
    for words in [&["create", "-q", "-f", "qcow2", "-o", "compat=0.10"][..], &["snapshot", "-c", "one"]] {
        let size = words.contains(&"create").then_some("1M");
        assert!(Command::new("qemu-img").args(words).arg(&disk).args(size).status().unwrap().success());
    }
    host.disk("vda", DiskFormat::Qcow2, DiskSource::Path(disk.display().to_string()));
    host.spec.disks[0].size_mib = Some(2);
    let ready = host.prepare().await.unwrap();
    assert_eq!(bytes_of(&ready.disks[0]).len(), 2 << 20);
}

/// If the process of a disk is killed, its change log for backups is broken. The disk grows all the same.
#[tokio::test]
async fn a_disk_with_a_broken_change_log_grows() {
    let mut host = TestHost::new();
    let disk = host.dir.path().join("killed.qcow2");
    let run = |program: &str, words: &[&str], rest: &[&str]| {
        Command::new(program).args(words).arg(&disk).args(rest).output().unwrap().status.success()
    };
    assert!(run("qemu-img", &["create", "-q", "-f", "qcow2"], &["1M"]));
    assert!(run("qemu-img", &["bitmap", "--add"], &["dunlin:1:nas/x:vda"]));
    assert!(!run("qemu-io", &["-f", "qcow2", "-c", "sigraise 9"], &[]));
    host.disk("vda", DiskFormat::Qcow2, DiskSource::Path(disk.display().to_string()));
    host.spec.disks[0].size_mib = Some(2);
    let ready = host.prepare().await.unwrap();
    assert_eq!(bytes_of(&ready.disks[0]).len(), 2 << 20);
}

/// The vmdk of an appliance, compressed for streaming, becomes a disk that a guest can overwrite, on every file system.
#[tokio::test]
async fn a_packed_vmdk_becomes_a_disk() {
    assert!(
        may_be_cloned(ImageFormat::Qcow2, DiskFormat::Qcow2)
            && may_be_cloned(ImageFormat::Raw, DiskFormat::Raw)
    );
    assert!(!may_be_cloned(ImageFormat::Vmdk, DiskFormat::Vmdk), "its bytes cannot be written over");
    let mut host = TestHost::new();
    let packed = host.dir.path().join("packed.vmdk");
    let make = ["create", "-q", "-f", "vmdk", "-o", "subformat=streamOptimized"];
    assert!(Command::new("qemu-img").args(make).arg(&packed).arg("1M").status().unwrap().success());
    host.image("appliance", ImageFormat::Vmdk, &fs::read(&packed).unwrap());
    host.disk("vda", DiskFormat::Vmdk, DiskSource::Image("appliance".parse().unwrap()));
    let ready = host.prepare().await.unwrap();
    for byte in ["1", "2"] {
        let write = format!("write -P {byte} 0 64k");
        let done =
            Command::new("qemu-io").args(["-f", "vmdk", "-c", &write]).arg(&ready.disks[0].path).output();
        assert!(done.unwrap().stdout.starts_with(b"wrote"), "it is written over");
    }
}

#[path = "volumes/pooled_tests.rs"]
mod pooled;
