//! Disks that build on images in a storage pool.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::volumes::Volume;
use crate::volumes::flatten::flatten;
use crate::volumes::linked::{clear_beside, is_linked};

/// A host with the pool `share`, and the image `golden`.
fn host(content: &[u8]) -> (TestHost, PathBuf) {
    let mut host = TestHost::new();
    host.image("golden", ImageFormat::Raw, content);
    let share = share(&host);
    fs::create_dir(&share).unwrap();
    fs::write(share.join(crate::pools::MARKER), "").unwrap();
    (host, share)
}

fn linked(name: &str, source: DiskSource) -> Disk {
    let pool = Some("share".parse().unwrap());
    Disk { pool, linked: true, ..Disk::new(name.parse().unwrap(), source) }
}

fn golden() -> DiskSource {
    DiskSource::Image("golden".parse().unwrap())
}

fn stored(share: &Path) -> Vec<PathBuf> {
    fs::read_dir(share.join("images")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// The pool stores the image once. Every disk reads as the image, has its own size, and takes next to no space. What is written to one disk
/// is in no other, and the disks still work once the image's own file is removed.
#[tokio::test]
async fn disks_share_an_image() {
    let content: Vec<u8> = (0..4 << 20).map(|at: u32| (at % 251) as u8).collect();
    let (mut host, share) = host(&content);
    let larger = Disk { size_mib: Some(8), ..linked("vdb", golden()) };
    host.spec.disks = vec![linked("vda", golden()), larger];
    let ready = host.prepare().await.unwrap();
    let images = stored(&share);
    assert_eq!((images.len(), images[0].metadata().unwrap().nlink()), (1, 3), "{images:?}");
    assert!(ready.disks.iter().all(|disk| disk.path.metadata().unwrap().blocks() * 512 < 1 << 20));

    let write = ["-f", "qcow2", "-c", "write -P 9 0 64k"];
    assert!(Command::new("qemu-io").args(write).arg(&ready.disks[0].path).output().unwrap().status.success());
    fs::remove_file(&images[0]).unwrap();
    let [first, second] = [bytes_of(&ready.disks[0]), bytes_of(&ready.disks[1])];
    assert!(first[..64 << 10].iter().all(|byte| *byte == 9) && first[64 << 10..] == content[64 << 10..]);
    assert!(second.len() == 8 << 20 && second.starts_with(&content));
    assert_eq!(host.prepare().await.unwrap().pooled, ready.pooled, "they are found again");

    let whole = share.join("whole.qcow2");
    assert!(is_linked(&ready.disks[0].path).unwrap());
    let last = AtomicU64::new(0);
    let tell = |percent| last.store(percent, Relaxed);
    flatten(&Volume::file(&host.spec.disks[0], ready.disks[0].path.clone()), &whole, 0, &tell).await.unwrap();
    assert_eq!(last.into_inner(), 100);
    assert!(!is_linked(&whole).unwrap());
    let whole = LaunchDisk { path: whole, ..ready.disks[0].clone() };
    assert!(bytes_of(&whole) == first, "it has lost something");
}

/// A volume can be linked to an image, too, whatever its disk is called. An image that cannot be stored leaves nothing behind.
#[tokio::test]
async fn a_volume_builds_on_an_image() {
    let content = vec![7; 1 << 20];
    let (mut host, share) = host(&content);
    let order = VolumeOrder {
        name: None,
        labels: Default::default(),
        spec: None,
        uid: VolumeId(Uuid::from_u128(3)),
        size_mib: 2,
        image: Some("golden".parse().unwrap()),
        lun: None,
        made: false,
    };
    host.pools.tell_volumes([("data".parse().unwrap(), order)].into());
    host.spec.disks = vec![linked("vdx", DiskSource::Volume("data".parse().unwrap()))];
    let ready = host.prepare().await.unwrap();
    assert!(ready.disks[0].path.ends_with("volume+linked.qcow2"), "{ready:?}");
    assert!(bytes_of(&ready.disks[0]).starts_with(&content));
    crate::pools::bases::unlink_beside(&ready.disks[0].path).unwrap();
    assert_eq!(fs::read_dir(ready.disks[0].path.parent().unwrap()).unwrap().count(), 1);

    host.image("bad", ImageFormat::Qcow2, b"this is no QCOW2");
    host.spec.disks = vec![linked("vda", DiskSource::Image("bad".parse().unwrap()))];
    host.prepare().await.unwrap_err();
    assert_eq!(stored(&share).len(), 1);
}

/// A linked disk that came back with its pool still builds on its image, though the new cluster does not know that image. Its file gets the
/// usual name.
#[tokio::test]
async fn a_linked_disk_comes_back() {
    let content = vec![7; 1 << 20];
    let (mut host, _) = host(&content);
    host.spec.disks = vec![linked("vda", golden())];
    let before = host.prepare().await.unwrap().disks.remove(0).path;
    host.spec.disks = vec![Disk { linked: false, ..linked("vda", DiskSource::EmptyMib(1)) }];
    let disk = host.prepare().await.unwrap().disks.remove(0);
    assert!(disk.path.ends_with("vda.qcow2") && !before.exists(), "{disk:?}");
    assert!(bytes_of(&disk) == content && is_linked(&disk.path).unwrap());
}

/// What is stored beside a volume stays as long as one of its files needs it. There are two files while the volume is made independent of
/// its image, which may be cancelled.
#[tokio::test]
async fn a_volume_has_two_files() {
    let (mut host, _) = host(&[7; 1 << 20]);
    host.pools.tell_volumes([("data".parse().unwrap(), volume(1, Some("golden".parse().unwrap())))].into());
    host.spec.disks = vec![linked("vda", DiskSource::Volume("data".parse().unwrap()))];
    let [full, linked] = crate::pools::both_files(&host.prepare().await.unwrap().disks[0].path);
    fs::write(linked.with_file_name(crate::pools::pool_record::VOLUME_FILE), "{}").unwrap();
    let left = || fs::read_dir(linked.parent().unwrap()).unwrap().count();
    clear_beside(&full).unwrap();
    assert_eq!(left(), 3, "the copy was called off");

    flatten(&Volume::file(&host.spec.disks[0], linked.clone()), &full, 0, &|_| ()).await.unwrap();
    fs::remove_file(&linked).unwrap();
    clear_beside(&linked).unwrap();
    assert_eq!(left(), 2, "the image is not needed any more");
    fs::remove_file(&full).unwrap();
    clear_beside(&full).unwrap();
    assert_eq!(left(), 0);
}

/// A linked disk that came back with its pool is renamed, but not while a guest has it open.
#[test]
fn an_open_disk_keeps_its_name() {
    let folder = tempfile::tempdir().unwrap();
    let [disk, linked] = crate::pools::both_files(&folder.path().join("vda.qcow2"));
    fs::write(&linked, vec![7; 1 << 20]).unwrap();
    let guest = crate::fixtures::Opened::new(&linked, &[]);
    assert!(crate::volumes::restore_name(&disk).is_err() && linked.exists());
    drop(guest);
    assert!(crate::volumes::restore_name(&disk).unwrap() && disk.exists());
}
