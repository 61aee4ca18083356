//! Follows a path that a user has given: through links, bind mounts, and the other files that an image needs. All calls block.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_drivers::disk_file::references::references;

use crate::mounts::{self, Mount};

/// Most names that are followed for one path. A vmdk of 2 TiB has a thousand extents.
const NAMES_MAX: usize = 8_192;

/// The mounts of this host, as they are while many paths are followed.
#[derive(Debug)]
pub struct Follower(Vec<Mount>);

impl Follower {
    pub fn new() -> io::Result<Self> {
        mounts::all().map(Self)
    }

    /// Every other name of what a guest would open for this path. None: this host has nothing there.
    ///
    /// Names that lead nowhere count too: a backing file may be an address in Ceph, or a logical volume that is not active here.
    pub fn targets(&self, path: &Path) -> Option<BTreeSet<PathBuf>> {
        path.symlink_metadata().ok()?;
        let (mut names, mut open, mut files) = (BTreeSet::new(), vec![path.to_owned()], BTreeSet::new());
        while let Some(name) = open.pop().filter(|_| names.len() < NAMES_MAX) {
            if !names.insert(name.clone()) {
                continue;
            }
            let folder = name.parent().unwrap_or(&name);
            open.extend(name.read_link().map(|target| folder.join(target)));
            // QEMU looks for them beside the name that it was given, which may be a link.
            if let Ok(file) = name.canonicalize()
                && files.insert((file.clone(), folder.canonicalize().ok()))
            {
                open.extend(needed_files(&file).iter().map(|needed| folder.join(needed)));
            }
        }
        names.extend(
            files
                .iter()
                .flat_map(|(file, _)| mounts::aliases(&self.0, file).into_iter().chain([file.clone()])),
        );
        names.remove(path);
        Some(names)
    }
}

/// The backing file, data file and extents of an image. Devices and pipes are not opened, since that can block.
fn needed_files(image: &Path) -> Vec<PathBuf> {
    let Some(Ok(file)) = image.is_file().then(|| File::open(image)) else { return Vec::new() };
    let mut needed = Vec::new();
    for found in ["qcow2", "vmdk"].into_iter().filter_map(|format| references(&file, format).ok()) {
        needed.extend(found.backing.into_iter().chain(found.data_file));
        if let Some(descriptor) = found.descriptor {
            let Ok(_) = descriptor.with_extents(|extent| {
                needed.push(extent);
                Ok::<_, Infallible>(String::new())
            });
        }
    }
    needed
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
        let targets = |path: &Path| Follower(Vec::new()).targets(path);
        make_qcow2(&at("top"), 1 << 20, Some(("base", DiskFormat::Raw))).unwrap();
        symlink("top", at("link")).unwrap();
        symlink("/dev/group/inactive", at("base")).unwrap();
        symlink("loop", at("loop")).unwrap();
        assert_eq!(targets(&at("link")), Some([at("top"), at("base"), "/dev/group/inactive".into()].into()));
        assert_eq!(targets(&at("loop")), Some([].into()));
        assert_eq!(targets(&at("missing")), None);
    }

    #[test]
    fn data_files_extents_and_bind_mounts_are_followed() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().canonicalize().unwrap().join(name);
        let script = "qemu-img create -f qcow2 -o data_file=data top.qcow2 1M && qemu-img create -f vmdk -o subformat=monolithicFlat top.vmdk 1M";
        assert!(
            std::process::Command::new("sh")
                .args(["-c", script])
                .current_dir(&folder)
                .output()
                .unwrap()
                .status
                .success()
        );
        let table = format!(
            "1 0 8:1 /export /pool rw - xfs a rw\n2 0 8:1 /export/vm {} rw - xfs a rw",
            at("").display()
        );
        let follower = Follower(mounts::read(table.as_bytes()));
        for (image, needed) in [("top.qcow2", "data"), ("top.vmdk", "top-flat.vmdk")] {
            let targets = follower.targets(&at(image)).unwrap();
            assert!(
                targets.contains(&at(needed)) && targets.contains(&Path::new("/pool/vm").join(needed)),
                "{targets:?}"
            );
        }
    }
}
