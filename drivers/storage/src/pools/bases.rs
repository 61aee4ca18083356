//! Images that a storage pool keeps, so that the disks in it can build on them.
//!
//! ```text
//!  images/<SHA-256>.qcow2, or .raw        the image, written once and by one host, whole and durable before it has this name
//!  images/<uid>/                          what an image or template is: see [`pool_record`](crate::pools::pool_record)
//!  volumes/<uid>/vda+<SHA-256>            the same file (a hard link), for a disk that builds on it
//!  volumes/<uid>/vda+linked.qcow2         that disk: what differs from the image
//! ```
//! Nobody counts who needs an image: the file system keeps its data as long as the file has a name. So any host may remove the name in
//! `images/` once no image of the cluster has that hash, whatever the others do meanwhile; and a disk and its image are in one folder,
//! wherever the pool is mounted. Images that were there before the cluster had the pool, or before it was restored, stay until the cluster
//! knows them: there may be no other copy. Knows nothing of VMs, nor of where images come from.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dunlin_model::hex;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::vm::DiskFormat;
use uuid::Uuid;

use crate::disks::{disk_room, targets};
use crate::{durable, storage_clock};

/// The folder of images in the directory of a pool.
const IMAGES: &str = "images";
/// Stands between the name of a disk and the hash of its image in the name of a link. No disk has it in its name.
const MARK: char = '+';
/// Bytes of a SHA-256.
const DIGEST_BYTES: usize = 32;
/// Ending of the name of an image that is about to be removed.
const DOOMED: &str = ".doomed";
/// Youngest age at which an image is removed: there has to be time to create an image whose data is there already. Longer than the time
/// between two checks of the cluster's images, so that an image which a restored cluster does not know was there at the check before.
pub(crate) const UNNAMED_MIN: Duration = Duration::from_secs(90 * 60);
/// The same for half-made files: to read a large one again, for its hash, takes hours, and nothing is written to it meanwhile.
pub(crate) const UNFINISHED_MIN: Duration = Duration::from_secs(24 * 3600);

/// The format in which a pool keeps an image.
pub fn format_of(image: ImageFormat) -> DiskFormat {
    image.in_pool().into()
}

/// The folder of images in the pool with this directory.
pub fn folder(pool: &Path) -> PathBuf {
    pool.join(IMAGES)
}

/// The file of an image in the pool with this directory.
pub fn path_in(pool: &Path, image: &ImageSpec) -> PathBuf {
    pool.join(IMAGES).join(format!("{}.{}", image.sha256, format_of(image.format).as_str()))
}

/// The path to which an image is written first that is to get the path `base`. Each writer has another one.
pub fn half_made(base: &Path) -> io::Result<PathBuf> {
    if let Some(folder) = base.parent() {
        fs::create_dir_all(folder)?;
        folder.parent().map_or(Ok(()), |pool| File::open(pool)?.sync_all())?;
    }
    Ok(durable::half_made(&base.with_extension(Uuid::new_v4().to_string())))
}

/// The same for an image whose hash is not known yet, in the pool with this directory.
pub(crate) fn new_place(pool: &Path) -> io::Result<PathBuf> {
    half_made(&pool.join(IMAGES).join("new"))
}

/// Gives a complete qcow2 its path, durably. If the same image is there, it is replaced: it may be about to be removed, because nobody
/// needed it.
pub fn renew(beside: &Path, pool: &Path, sha256: &str) -> io::Result<()> {
    replace(beside, &pool.join(IMAGES).join(format!("{sha256}.{}", DiskFormat::Qcow2.as_str())))
}

/// The same for a file of any format, by its path.
pub(crate) fn replace(beside: &Path, base: &Path) -> io::Result<()> {
    refresh(beside)?;
    durable::settle(beside, base)
}

/// Gives an uploaded image its path, durably, unless the same image is there by now.
pub fn keep(beside: &Path, base: &Path) -> io::Result<()> {
    refresh(beside)?;
    // The folder of images may be new.
    base.parent().and_then(Path::parent).map_or(Ok(()), |pool| File::open(pool)?.sync_all())?;
    targets::publish(beside, base)
}

/// Gives a file the present time. It may have been written hours ago, and must stay until its image can be created.
fn refresh(beside: &Path) -> io::Result<()> {
    File::open(beside)?.set_modified(storage_clock::now(beside.parent().unwrap_or(beside))?)
}

/// The size of an image's file, before the cluster knows the image, bytes. None: there is none. The file gets the present time, so that it
/// stays until the image can be created. One that is older than `since` stays anyway, and is not changed.
pub fn find(base: &Path, since: Option<SystemTime>) -> io::Result<Option<u64>> {
    let look = || {
        // First, because this host then asks the server of a share again what is in the folder.
        let now = storage_clock::now(base.parent().unwrap_or(base))?;
        let file = File::open(base)?;
        let meta = file.metadata()?;
        if since.is_some_and(|since| meta.modified().is_ok_and(|written| written > since)) {
            file.set_modified(now)?;
            // Another host may be removing the file at this moment, without having seen that.
            File::open(base)?;
        }
        io::Result::Ok(meta.len())
    };
    match look() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        length => length.map(Some),
    }
}

/// Makes a hard link to an image beside the disk that is to build on it, and returns its name. `NotFound`: the pool does not keep the
/// image. The link is durable once the name of the disk is.
pub(crate) fn link_beside(base: &Path, disk: &Path) -> io::Result<String> {
    // First: if the pool is not mounted, no folder must be made.
    File::open(base)?;
    let digest = base.file_stem().unwrap_or_default().to_string_lossy();
    let name = format!("{}{digest}", prefix(disk).unwrap_or_default());
    disk.parent().map_or(Ok(()), fs::create_dir_all)?;
    match fs::hard_link(base, disk.with_file_name(&name)) {
        // The same bytes, from an earlier try.
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(name),
        Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => {
            Err(io::Error::new(e.kind(), format!("linked disks need a file system with hard links: {e}")))
        }
        linked => linked.map(|()| name),
    }
}

/// How the names of all files begin that a disk has because it is linked.
fn prefix(disk: &Path) -> Option<String> {
    let name = disk.file_name()?.to_str()?;
    let (disk, _) = name.split_once(MARK).or_else(|| name.rsplit_once('.'))?;
    Some(format!("{disk}{MARK}"))
}

/// The links to images in the folder of a disk, on which it builds or has built.
fn bases_of(disk: &Path) -> io::Result<Vec<PathBuf>> {
    let (Some(prefix), Some(folder)) = (prefix(disk), disk.parent()) else { return Ok(Vec::new()) };
    let mut bases = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name =
            path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_prefix(&prefix));
        if name.is_some_and(|rest| hex::is_bytes(rest, DIGEST_BYTES)) {
            bases.push(path);
        }
    }
    Ok(bases)
}

/// Removes the links to images of a disk that is gone. It is no error if there are none.
pub(crate) fn unlink_beside(disk: &Path) -> io::Result<()> {
    match bases_of(disk) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        bases => bases?.iter().try_for_each(|base| durable::remove(base)),
    }
}

/// The space that a disk takes on its storage, with the image on which it builds, bytes.
pub fn taken_bytes(disk: &Path) -> io::Result<u64> {
    let mut bytes = disk_room::taken_bytes(&disk.metadata()?);
    for base in bases_of(disk)? {
        bytes += disk_room::taken_bytes(&base.metadata()?);
    }
    Ok(bytes)
}

/// Does the pool with this directory keep images, or has it leftovers of some?
pub fn are_kept(pool: &Path) -> io::Result<bool> {
    match fs::read_dir(pool.join(IMAGES)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        folder => Ok(folder?.next().is_some()),
    }
}

/// The images of the cluster, by their hashes.
#[derive(Debug, Default)]
pub struct Known {
    pub now: BTreeSet<String>,
    /// Those of an hour ago: there is time to create an image again that was deleted by mistake.
    pub before: BTreeSet<String>,
}

/// Removes images that are not `known`, and files that were left half-made. Images older than `since` stay until the cluster knows them,
/// and are then treated like others. Returns how many files were removed.
pub fn sweep(pool: &Path, known: &Known, since: SystemTime) -> io::Result<usize> {
    let folder = pool.join(IMAGES);
    let now = storage_clock::now(&folder)?;
    let mut count = 0;
    for entry in fs::read_dir(&folder)?.collect::<io::Result<Vec<_>>>()? {
        match sweep_one(&entry.path(), known, (since, now)) {
            // Another host does the same.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            is_gone => count += usize::from(is_gone?),
        }
    }
    Ok(count)
}

/// Removes a file if nobody needs it. Returns whether it did.
fn sweep_one(path: &Path, known: &Known, (since, now): (SystemTime, SystemTime)) -> io::Result<bool> {
    let is_half_made = durable::is_half_made(path);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.parse::<Uuid>().is_ok() {
        // This folder describes an image or a template, and is removed with that.
        return Ok(false);
    }
    let digest = name.split('.').next().unwrap_or_default();
    if !is_half_made && !hex::is_bytes(digest, DIGEST_BYTES) {
        // Others may keep disks in a directory of this name, too: Proxmox VE does.
        return Ok(false);
    }
    let is_named = known.now.contains(digest);
    let is_known = is_named || known.before.contains(digest);
    if let Some(base) = name.strip_suffix(DOOMED) {
        let base = path.with_file_name(base);
        // The image is needed: a host has renamed it, and ended before it could undo that.
        return match is_known {
            true => targets::publish(path, &base).map(|()| false),
            false => remove_old(path, (path, &base), UNNAMED_MIN, now),
        };
    }
    let doomed = path.with_file_name(format!("{name}{DOOMED}"));
    if is_half_made {
        return remove_old(path, (&doomed, path), UNFINISHED_MIN, now);
    }
    let was_there = written(path)? <= since;
    if was_there && is_named {
        // From now on it is removed like others.
        File::open(path)?.set_modified(now)?;
    }
    if was_there || is_known { Ok(false) } else { remove_old(path, (&doomed, path), UNNAMED_MIN, now) }
}

/// Removes a file that is older than `min`. It is renamed to `doomed` first: another host may have stored the same image in its place at
/// this moment, and that gets the name `base` back. Returns whether the file was removed.
fn remove_old(
    path: &Path,
    (doomed, base): (&Path, &Path),
    min: Duration,
    now: SystemTime,
) -> io::Result<bool> {
    let is_old = |path: &Path| {
        let age = now.duration_since(written(path)?);
        io::Result::Ok(age.is_ok_and(|age| age > min))
    };
    if !is_old(path)? {
        return Ok(false);
    }
    fs::rename(path, doomed)?;
    if is_old(doomed)? {
        return durable::remove(doomed).map(|()| true);
    }
    targets::publish(doomed, base).map(|()| false)
}

/// When a file was last written. It is opened for that, because what this host has cached of a file on a share may be out of date.
fn written(path: &Path) -> io::Result<SystemTime> {
    File::open(path)?.metadata()?.modified()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands a short name: two digits stand for as many as a hash has.
    fn long(name: &str) -> String {
        match name.split_once('.') {
            Some((digest, rest)) if digest.len() == 2 => format!("{}.{rest}", digest.repeat(DIGEST_BYTES)),
            _ => name.to_owned(),
        }
    }

    /// A pool with images of these hashes, written so long ago.
    fn pool(images: &[(&str, Duration)]) -> tempfile::TempDir {
        let pool = tempfile::tempdir().unwrap();
        fs::create_dir(pool.path().join(IMAGES)).unwrap();
        for (name, age) in images {
            let file = File::create(pool.path().join(IMAGES).join(long(name))).unwrap();
            file.set_modified(SystemTime::now() - *age).unwrap();
        }
        pool
    }

    fn left(pool: &tempfile::TempDir) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(pool.path().join(IMAGES))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    /// Only images that nobody needs are removed, and not before there was time to create them. Half-made files are removed in any case.
    #[test]
    fn unknown_images_go() {
        let (old, new) = (2 * UNFINISHED_MIN, UNNAMED_MIN / 2);
        let described = Uuid::nil().to_string();
        let pool = pool(&[
            ("aa.qcow2", old),
            ("bb.qcow2", old),
            ("cc.raw", new),
            ("dd.raw.doomed", old),
            ("ee.raw.doomed", old),
            ("aa.7.half-made", old),
            ("aa.8.half-made", 2 * UNNAMED_MIN),
            (described.as_str(), old),
            // Files of somebody else.
            ("100", old),
            ("vm-100-disk-0.raw", old),
        ]);
        let known = Known { now: known("aa"), before: known("dd") };
        assert_eq!(sweep(pool.path(), &known, SystemTime::UNIX_EPOCH).unwrap(), 3);
        let stay = [
            described.as_str(),
            "100",
            "aa.8.half-made",
            "aa.qcow2",
            "cc.raw",
            "dd.raw",
            "vm-100-disk-0.raw",
        ];
        assert_eq!(left(&pool), stay.map(long));
    }

    fn known(digest: &str) -> BTreeSet<String> {
        [digest.repeat(DIGEST_BYTES)].into()
    }

    /// What was in the pool before the cluster had it stays, until the cluster knows it.
    #[test]
    fn images_from_before_stay() {
        let (before, after) = (3 * UNFINISHED_MIN, UNFINISHED_MIN);
        let pool = pool(&[("aa.qcow2", before), ("bb.qcow2", before), ("cc.qcow2", after)]);
        let since = SystemTime::now() - 2 * UNFINISHED_MIN;
        let named = Known { now: known("aa"), before: BTreeSet::new() };
        assert_eq!(sweep(pool.path(), &named, since).unwrap(), 1);
        assert_eq!(left(&pool), ["aa.qcow2", "bb.qcow2"].map(long));
        let is_from_before = |name: &str| {
            let file = pool.path().join(IMAGES).join(long(name));
            file.metadata().unwrap().modified().unwrap() <= since
        };
        assert_eq!((is_from_before("aa.qcow2"), is_from_before("bb.qcow2")), (false, true));
    }

    /// The link from a disk to its image stays until that disk is removed. The links of a disk beside it stay even then.
    #[test]
    fn a_disk_keeps_its_image() {
        let digest = "7".repeat(2 * DIGEST_BYTES);
        let pool = pool(&[(format!("{digest}.qcow2").as_str(), 2 * UNNAMED_MIN)]);
        let base = pool.path().join(IMAGES).join(format!("{digest}.qcow2"));
        let disks = ["vda", "vdb"].map(|disk| pool.path().join(format!("volumes/1/{disk}+linked.qcow2")));
        fs::write(&base, "data").unwrap();
        for disk in &disks {
            let name = link_beside(&base, disk).unwrap();
            assert_eq!(link_beside(&base, disk).unwrap(), name, "a second try finds it");
            assert_eq!(fs::read(disk.with_file_name(name)).unwrap(), b"data");
            fs::write(disk, "").unwrap();
            assert!(taken_bytes(disk).unwrap() > 0);
        }
        let beside = new_place(pool.path()).unwrap();
        fs::write(&beside, "data").unwrap();
        renew(&beside, pool.path(), &digest).unwrap();
        let swept = sweep(pool.path(), &Known::default(), SystemTime::UNIX_EPOCH);
        assert_eq!(swept.unwrap(), 0, "it is new again");
        fs::remove_file(&base).unwrap();
        assert_eq!(link_beside(&base, &disks[0]).unwrap_err().kind(), io::ErrorKind::NotFound);
        unlink_beside(&disks[0]).unwrap();
        unlink_beside(&disks[0]).unwrap();
        let kept = |disk: &Path| bases_of(disk).unwrap().len();
        assert_eq!((kept(&disks[0]), kept(&disks[1])), (0, 1));
    }
}
