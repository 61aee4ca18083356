//! Machines that are cloned, set back to a snapshot, or given another address.

use std::fs;
use std::path::{Path, PathBuf};

use dunlin_pki::Machine;

use crate::World;
use crate::disk::Disk;

/// A snapshot of a host's disk: its journal, and its other files by their paths in the data directory.
pub(crate) struct Image {
    journal: Disk,
    files: Vec<(PathBuf, Vec<u8>)>,
}

fn read_files(root: &Path, folder: &Path, files: &mut Vec<(PathBuf, Vec<u8>)>) {
    for path in fs::read_dir(folder).expect("it is ours").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            read_files(root, &path, files);
        } else {
            let name = path.strip_prefix(root).expect("it is below").to_owned();
            files.push((name, fs::read(&path).expect("it is ours")));
        }
    }
}

/// The directory itself stays, as it does on a disk that is set back.
fn replace_files(root: &Path, files: &[(PathBuf, Vec<u8>)]) -> std::io::Result<()> {
    fs::create_dir_all(root)?;
    for path in fs::read_dir(root)?.flatten().map(|entry| entry.path()) {
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    files.iter().try_for_each(|(name, content)| {
        fs::create_dir_all(root.join(name).parent().unwrap_or(root))?;
        fs::write(root.join(name), content)
    })
}

impl World {
    /// What an agent does first. The original is never taken for a copy.
    pub(crate) fn check_identity(&self, host: usize) {
        let one = &self.hosts[host];
        let machine = Machine::this(&one.data_dir, &one.address);
        if let Err(copy) = machine.check(&one.data_dir) {
            self.fail(&format!("host {host} is refused: {copy}"));
        }
        machine.store(&one.data_dir);
    }

    fn image_of(&self, host: usize) -> Image {
        let (one, mut files) = (&self.hosts[host], Vec::new());
        read_files(&one.data_dir, &one.data_dir, &mut files);
        Image { journal: one.disk.image(), files }
    }

    pub(crate) fn take_host_image(&mut self, host: usize) {
        self.hosts[host].image = Some(self.image_of(host));
    }

    /// The host boots from its last snapshot. The cluster has to cope as with a lost disk.
    pub(crate) async fn roll_host_back(&mut self, host: usize) {
        let is_booting = self.hosts[host].is_booting();
        let Some(image) = self.hosts[host].image.take_if(|_| !is_booting) else { return };
        self.note(|| format!("host {host} is set back to a snapshot"));
        self.lose_power(host).await;
        let one = &mut self.hosts[host];
        self.plane.forget_all(one.id);
        one.disk.roll_back(&image.journal);
        replace_files(&one.data_dir, &image.files).expect("it is ours");
        (one.disks, one.was_rolled_back) = (one.disks + 1, true);
        self.count("host set back");
    }

    /// A copy of the host boots at another address. Its agent must not start.
    pub(crate) fn clone_host(&mut self, host: usize) {
        let (image, folder) = (self.image_of(host), self.hosts[host].data_dir.with_extension("clone"));
        replace_files(&folder, &image.files).expect("it is ours");
        // An empty disk has no identity.
        if !image.files.is_empty() && Machine::this(&folder, "clone").check(&folder).is_ok() {
            self.fail(&format!("a copy of host {host} acts as the original"));
        }
        self.count("clone refused");
    }

    pub(crate) async fn readdress(&mut self, host: usize) {
        self.kill_agent(host).await;
        self.hosts[host].address = format!("address-{}", self.now());
    }
}
