//! Follows a path that a user has given, through links and backing files. All calls block.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Longest name of a backing file that qcow2 allows, bytes.
const BACKING_BYTES_MAX: u32 = 1_023;
/// Most images of a backing chain that are followed, as in libvirt. It also ends a loop.
const CHAIN_MAX: usize = 200;
/// Most links that are followed for one file, as in Linux.
const LINKS_MAX: usize = 40;

/// Every other name of what a guest would open for this path. None: this host has nothing there.
///
/// Names that lead nowhere count too: a backing file may be an address in Ceph, or a logical volume that is not active here.
pub fn targets(path: &Path) -> Option<BTreeSet<PathBuf>> {
    path.symlink_metadata().ok()?;
    let links =
        |image| std::iter::successors(Some(image), |link: &PathBuf| link_target(link)).take(LINKS_MAX);
    Some(images(path).flat_map(links).chain(chain(path)).filter(|target| target != path).collect())
}

/// The canonical paths of an image and of those on which it builds.
pub(super) fn chain(image: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    images(image).filter_map(|image| image.canonicalize().ok())
}

fn images(top: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::iter::successors(Some(top.to_owned()), |image| backing_file(image)).take(CHAIN_MAX)
}

fn link_target(link: &Path) -> Option<PathBuf> {
    Some(link.parent()?.join(link.read_link().ok()?))
}

/// The file on which a qcow2 builds. Devices and pipes are not opened, since that can block.
fn backing_file(image: &Path) -> Option<PathBuf> {
    let file = image.is_file().then(|| File::open(image))?.ok()?;
    let (mut magic, mut offset, mut length) = ([0; 4], [0; 8], [0; 4]);
    file.read_exact_at(&mut magic, 0).ok().filter(|()| magic == *b"QFI\xfb")?;
    file.read_exact_at(&mut offset, 8).and(file.read_exact_at(&mut length, 16)).ok()?;
    let length = Some(u32::from_be_bytes(length)).filter(|bytes| (1..=BACKING_BYTES_MAX).contains(bytes))?;
    let mut path = vec![0; length as usize];
    file.read_exact_at(&mut path, u64::from_be_bytes(offset)).ok()?;
    Some(image.parent()?.join(String::from_utf8(path).ok()?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use dunlin_drivers::qemu::make_qcow2;
    use dunlin_model::vm::DiskFormat;

    use super::*;

    #[test]
    fn links_and_backing_files_are_followed_even_if_they_lead_nowhere() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().canonicalize().unwrap().join(name);
        make_qcow2(&at("top"), 1 << 20, Some(("base", DiskFormat::Raw))).unwrap();
        symlink("top", at("link")).unwrap();
        symlink("/dev/group/inactive", at("base")).unwrap();
        symlink("loop", at("loop")).unwrap();
        assert_eq!(targets(&at("link")), Some([at("top"), at("base"), "/dev/group/inactive".into()].into()));
        assert_eq!(targets(&at("loop")), Some([].into()));
        assert_eq!(targets(&at("missing")), None);
    }
}
