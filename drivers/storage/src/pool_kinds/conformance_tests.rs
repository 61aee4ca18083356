//! The conformance suite of [`VolumeVerbs`]: on every kind of pool each verb works, or is refused as the kind's facts say.
//!
//! An NFS pool is tested as it is once mounted. `tests/e2e/storage_matrix` and `tests/nested/nfs` have guests and servers.

mod nested;

use std::io::{self, BufRead as _, Write as _};
use std::process::{Command, Stdio};

use dunlin_drivers::Hypervisor as _;
use dunlin_drivers::hypervisor::{NetworkSource, SnapshotParts};
use dunlin_drivers::qemu::{Qemu, QemuConfig};
use dunlin_model::image::ImageFormat;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::{Disk, DiskAuth, DiskFormat, DiskSource};
use dunlin_model::{HostId, Name, VmId};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::DirLock;
use crate::fixtures::{pool_order, volume_order};
use crate::pools::Pools;
use crate::volumes::{Holders, SnapshotMethod, Source, Volume, VolumeError, Volumes};

const HOST: HostId = HostId(Uuid::from_u128(1));
const VM: VmId = VmId(Uuid::from_u128(2));
const OTHER_VM: VmId = VmId(Uuid::from_u128(3));
const MIB: u64 = 1 << 20;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn lock() -> DirLock {
    DirLock::holding(tempfile::tempfile().unwrap())
}

/// Reads or writes a volume as a guest would. A read fails if it finds another pattern.
fn qemu_io(volume: &Volume, command: &str) {
    let output = client_of(volume).args(["-c", command]).output().unwrap();
    assert!(output.status.success(), "{command} on {}: {output:?}", volume.path.display());
}

/// Without a command it takes them from its stdin.
fn client_of(volume: &Volume) -> Command {
    let mut qemu_io = Command::new("qemu-io");
    qemu_io.args(["-f", volume.disk.format.as_str()]);
    match &volume.network {
        Some(NetworkSource { disk, auth: Some(DiskAuth { user, password: Some(key) }) }) => {
            qemu_io.arg(format!(
                "rbd:{}:id={user}:key={}:mon_host={}",
                disk.name(),
                key.expose(),
                disk.servers()[0].to_string().replace(':', r"\:")
            ))
        }
        _ => qemu_io.arg(&volume.path),
    };
    qemu_io
}

struct Fixture {
    dir: TempDir,
    pools: Pools,
    pool: Option<Name>,
    verbs: Arc<dyn VolumeVerbs>,
    supported: &'static [PoolVerb],
}

impl Fixture {
    fn new(pool: Option<&str>, configure: impl FnOnce(&mut PoolOrder)) -> Self {
        let dir = TempDir::new().unwrap();
        let mut order = PoolOrder { prepared_by: Some(HOST), ..pool_order(5, &dir.path().join("pool")) };
        configure(&mut order);
        let (pools, listed) =
            (Pools::on(&name("host"), dir.path().join("local")), name(pool.unwrap_or("local")));
        pools.tell(HOST, [(listed.clone(), order.clone())].into());
        pools.note(&listed, HostPool { prepared_by: Some(HOST), ..away(&order, String::new()) });
        pools.tell_volumes([(name("data"), volume_order(Some(3)))].into());
        let (volumes, pool) =
            (Volumes::open(dir.path().join("volumes"), lock(), volume_verbs).unwrap(), pool.map(name));
        let (verbs, supported) = (volumes.pool(&pools, pool.as_ref()), order.kind(&listed).facts().verbs);
        Self { dir, pools, pool, verbs, supported }
    }

    fn open(&self, vm: VmId, source: DiskSource, format: DiskFormat) -> Result<Volume, String> {
        self.verbs.open(
            &self.pools,
            vm,
            &Disk { pool: self.pool.clone(), format, ..Disk::new(name("vda"), source) },
        )
    }

    async fn check(&self) {
        if self.pool.is_some() {
            let open = |vm, volume| self.open(vm, DiskSource::Volume(name(volume)), DiskFormat::Raw);
            let volume = open(VM, "data").unwrap();
            assert_eq!(volume.path, open(OTHER_VM, "data").unwrap().path);
            open(VM, "unknown").unwrap_err();
            if !self.supported.contains(&PoolVerb::Disks) {
                return self.refuses_changes(&volume).await;
            }
            self.first_draft_wins(&volume).await;
        }
        let [volume, copy] =
            [VM, OTHER_VM].map(|vm| self.open(vm, DiskSource::EmptyMib(64), DiskFormat::Qcow2).unwrap());
        self.verbs
            .publish(&self.draft(&volume, VM, &Source::Empty(64 * MIB)).await, &volume, lock())
            .await
            .unwrap();
        self.has_one_writer(&volume).await;
        self.stays_thin(&volume, &copy).await;
        for format in [DiskFormat::Qcow2, DiskFormat::Raw] {
            let [volume, copy] =
                [VM, OTHER_VM].map(|vm| self.open(vm, DiskSource::EmptyMib(1), format).unwrap());
            self.creates_and_grows(&volume).await;
            self.copies_with_snapshots(&volume, &copy).await;
            for volume in [&volume, &copy] {
                assert!(self.verbs.exists(volume).await.unwrap());
                self.verbs.delete(&volume.path).unwrap();
                assert!(!self.verbs.exists(volume).await.unwrap());
                self.verbs.delete(&volume.path).expect("a deletion can be repeated");
            }
        }
    }

    async fn draft(&self, volume: &Volume, vm: VmId, source: &Source) -> Volume {
        let draft = self.verbs.draft(volume, vm).await.unwrap();
        self.verbs.create(&draft, source).await.unwrap();
        draft
    }

    async fn first_draft_wins(&self, volume: &Volume) {
        let first = self.draft(volume, VM, &Source::Empty(MIB)).await;
        let second = self.draft(volume, OTHER_VM, &Source::Empty(MIB)).await;
        self.verbs.publish(&first, volume, lock()).await.unwrap();
        qemu_io(volume, "read -P 0 0 1M");
        qemu_io(volume, "write -P 5 0 4k");
        self.verbs.publish(&second, volume, lock()).await.unwrap();
        qemu_io(volume, "read -P 5 0 4k");
        assert!(!self.verbs.exists(&second).await.unwrap());
    }

    /// Either the storage's locks refuse a second guest, or the pool names the first.
    async fn has_one_writer(&self, volume: &Volume) {
        let mut first = client_of(volume).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        first.stdin.as_mut().unwrap().write_all(b"write -P 3 0 1M\n").unwrap();
        let mut output = io::BufReader::new(first.stdout.take().unwrap()).lines();
        assert!(output.any(|line| line.unwrap().contains("wrote")));
        assert!(self.verbs.is_open(&volume.path).unwrap());
        let is_named = self.verbs.holder(volume, Holders::Writers).await.unwrap().is_some();
        assert!(is_named || !client_of(volume).args(["-c", "write 0 4k"]).output().unwrap().status.success());
        assert!(first.wait().unwrap().success());
        assert_eq!(self.verbs.holder(volume, Holders::Any).await.unwrap(), None);
    }

    /// A volume of 64 MiB has one of data. On a SAN every volume is thick.
    async fn stays_thin(&self, volume: &Volume, copy: &Volume) {
        let draft = self.verbs.draft(copy, OTHER_VM).await.unwrap();
        self.verbs.copy(volume, &draft, 0, &|_| ()).await.unwrap();
        self.verbs.publish(&draft, copy, lock()).await.unwrap();
        qemu_io(copy, "read -P 3 0 1M");
        let expected_mib = if volume.path.starts_with("/dev") { 64..72 } else { 1..8 };
        for one in [volume, copy] {
            let used_mib = self.verbs.used_bytes(one).await.unwrap() / MIB;
            assert!(expected_mib.contains(&used_mib), "{} takes {used_mib} MiB", one.path.display());
            self.verbs.delete(&one.path).unwrap();
        }
    }

    async fn creates_and_grows(&self, volume: &Volume) {
        let image = self.dir.path().join("image");
        std::fs::write(&image, vec![7; 1 << 20]).unwrap();
        let abandoned = self.draft(volume, VM, &Source::Empty(MIB)).await;
        let draft = self.draft(volume, VM, &Source::Copy { image, format: ImageFormat::Raw }).await;
        self.verbs.publish(&abandoned, volume, lock()).await.unwrap_err();
        assert!(!self.verbs.exists(volume).await.unwrap());
        self.verbs.publish(&draft, volume, lock()).await.unwrap();
        assert_eq!(self.verbs.size_bytes(volume).await.unwrap(), Some(MIB));

        self.verbs.grow(volume, 2 * MIB).await.unwrap();
        self.verbs.grow(volume, MIB).await.expect_err("a volume never shrinks");
        assert_eq!(self.verbs.size_bytes(volume).await.unwrap(), Some(2 * MIB));
        qemu_io(volume, "read -P 7 0 1M");
        qemu_io(volume, "read -P 0 1M 1M");
    }

    async fn copies_with_snapshots(&self, volume: &Volume, copy: &Volume) {
        let qemu = Qemu::new(QemuConfig::new(self.dir.path().join("qemu")));
        let parts = |volume: &Volume| -> SnapshotParts {
            SnapshotParts {
                in_ceph: volume.network.iter().map(|image| (name("vda"), image.clone())).collect(),
                ..serde_json::from_value(json!({"tag": "before", "disks": {"vda": volume.path}})).unwrap()
            }
        };
        let is_internal =
            self.verbs.snapshot(&volume.clone().into_launch_disk()) != SnapshotMethod::CopyBeforeWrite;
        assert_eq!(qemu.take_snapshot(VM, parts(volume)).await.is_ok(), is_internal);
        qemu_io(volume, "write -P 8 0 4k");

        let draft = self.verbs.draft(copy, OTHER_VM).await.unwrap();
        self.verbs.copy(volume, &draft, 0, &|_| ()).await.unwrap();
        self.verbs.publish(&draft, copy, lock()).await.unwrap();
        qemu_io(volume, "write -P 9 0 4k");
        qemu_io(copy, "read -P 8 0 4k");
        if is_internal {
            let kept = if self.pools.is_block_storage(self.pool.as_ref()) { volume } else { copy };
            qemu.revert(OTHER_VM, parts(kept)).await.unwrap();
            qemu_io(kept, "read -P 7 0 1M");
        }
    }

    async fn refuses_changes(&self, volume: &Volume) {
        let verbs = &self.verbs;
        for result in [
            verbs.draft(volume, VM).await.map(drop),
            verbs.create(volume, &Source::Empty(MIB)).await,
            verbs.copy(volume, volume, 0, &|_| ()).await,
            verbs.publish(volume, volume, lock()).await,
            verbs.grow(volume, MIB).await,
        ] {
            assert!(matches!(result, Err(VolumeError::Unsupported(_))), "{result:?}");
        }
        assert_eq!(verbs.delete(&volume.path).unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert_eq!(verbs.snapshot(&volume.clone().into_launch_disk()), SnapshotMethod::CopyBeforeWrite);
        assert!(verbs.exists(volume).await.unwrap());
    }
}

#[tokio::test]
async fn disks_without_a_pool_conform() {
    Box::pin(Fixture::new(None, |_| ()).check()).await;
}

#[tokio::test]
async fn the_local_pool_conforms() {
    Box::pin(Fixture::new(Some("local"), |_| ()).check()).await;
}

#[tokio::test]
async fn a_directory_conforms() {
    Box::pin(Fixture::new(Some("share"), |_| ()).check()).await;
}

#[tokio::test]
async fn an_nfs_share_conforms() {
    let share = "127.0.0.1:/vms".parse().unwrap();
    Box::pin(Fixture::new(Some("nas"), |order| order.nfs = Some(share)).check()).await;
}

#[tokio::test]
async fn an_iscsi_target_conforms() {
    let target = "iscsi://127.0.0.1/iqn.2026-01.org.example:tank";
    let fixture = Fixture::new(Some("san"), |order| order.iscsi = Some(target.parse().unwrap()));
    Box::pin(fixture.check()).await;
    let lun = fixture.open(VM, DiskSource::Volume(name("data")), DiskFormat::Raw).unwrap();
    assert_eq!(lun.network.unwrap().disk.to_string(), format!("{target}/3"));
}

mod long {
    use dunlin_model::ceph::{CephPool, parse_keyring};

    use super::*;
    use crate::pools::bases::Known;

    const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/ceph");

    #[tokio::test]
    async fn a_real_ceph_conforms() {
        let dir = TempDir::new().unwrap();
        let monitor = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let script = |verb: &str, arg: &str| {
            let mut command = tokio::process::Command::new(SCRIPT);
            command.arg(verb).arg(dir.path()).arg(arg).kill_on_drop(true).spawn().unwrap()
        };
        assert!(script("init", &monitor).wait().await.unwrap().success());
        let _daemons = script("run", "0");
        assert!(script("pool", "").wait().await.unwrap().success());
        let [auth, guest_auth] = ["dunlin.keyring", "dunlin-qemu.keyring"]
            .map(|file| parse_keyring(&std::fs::read_to_string(dir.path().join(file)).unwrap()).unwrap());
        let pool = CephPool { auth, guest_auth, ..format!("{monitor}/vms").parse().unwrap() };
        ceph::client::Client::of(&pool).rbd(&["namespace", "create", "vms/dunlin"]).run().await.unwrap();
        let fixture = Fixture::new(Some("ceph"), |order| order.ceph = Some(pool.clone()));
        Box::pin(fixture.check()).await;
        Box::pin(sweeps_only_unused_images(&fixture, &pool)).await;
        Box::pin(deletes_when_full(&fixture, &pool, &dir.path().join("ceph.conf"))).await;
    }

    async fn deletes_when_full(fixture: &Fixture, pool: &CephPool, config: &std::path::Path) {
        let (client, verbs) = (ceph::client::Client::of(pool), &fixture.verbs);
        client.rados_in("dunlin", &["put", "rbd_trash", "/dev/null"]).run().await.unwrap();
        let volume = fixture.open(VM, DiskSource::EmptyMib(8), DiskFormat::Raw).unwrap();
        verbs
            .publish(&fixture.draft(&volume, VM, &Source::Empty(8 * MIB)).await, &volume, lock())
            .await
            .unwrap();
        qemu_io(&volume, "write 0 8M");
        client
            .rbd(&["snap", "create", &format!("{}@one", verbs.native_name(&volume.path).display())])
            .run()
            .await
            .unwrap();
        qemu_io(&volume, "write 0 4M");
        assert_eq!(verbs.used_bytes(&volume).await.unwrap(), 12 * MIB);
        let fill =
            "ceph osd pool set-quota vms max_bytes 1; until ceph osd dump | grep -q full_quota; do :; done";
        assert!(Command::new("sh").args(["-ec", fill]).env("CEPH_CONF", config).status().unwrap().success());
        verbs.drop_snapshot(&volume.path, "one").await.unwrap();
        assert_eq!(verbs.used_bytes(&volume).await.unwrap(), 8 * MIB);
        verbs.delete(&volume.path).unwrap();
        assert!(!verbs.exists(&volume).await.unwrap());
    }

    async fn sweeps_only_unused_images(fixture: &Fixture, pool: &CephPool) {
        let (images, order) = (fixture.verbs.images().unwrap(), fixture.pools.ready(&name("ceph")).unwrap());
        let (client, old) = (ceph::client::Client::of(pool), format!("{}/0/1", order.uid));
        let image = |hash: &str| images.image(&name("ceph"), hash);
        for (hash, claim) in [
            ("unused", old.as_str()),
            ("known", &old),
            ("linked", &old),
            ("new", &old),
            ("foreign", "other/0/1"),
        ] {
            fixture.verbs.create(&image(hash), &Source::Empty(MIB)).await.unwrap();
            client
                .rbd(&["image-meta", "set", &format!("vms/dunlin/image.{hash}"), "dunlin.claim", claim])
                .run()
                .await
                .unwrap();
        }
        images.claim(&order, &image("new")).await.unwrap();
        let disk = fixture.open(VM, DiskSource::EmptyMib(1), DiskFormat::Raw).unwrap();
        fixture
            .draft(
                &disk,
                VM,
                &Source::Overlay {
                    base: image("linked").path.display().to_string(),
                    format: DiskFormat::Raw,
                },
            )
            .await;
        let known = Known { now: ["known".to_owned()].into(), ..Known::default() };
        assert_eq!(images.sweep(&order, &known).await.unwrap(), 1);
        assert!(!fixture.verbs.exists(&image("unused")).await.unwrap());
    }
}
