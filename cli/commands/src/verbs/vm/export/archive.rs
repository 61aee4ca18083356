//! Collects the files of an OVA in a folder beside it, and packs them in the order that OVF requires: descriptor, manifest, disks.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_appliance::manifest;
use dunlin_drivers::files::{ThisMachine, rename_durably};
use dunlin_model::{Invalid, Name};
use dunlin_pki::Sha256;

use crate::failure::Failure;

/// How much of a disk is hashed at a time, bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// A private folder, which is removed with all its files in the end.
pub(super) struct Staging(PathBuf);

impl Staging {
    pub(super) fn beside(file: &Path) -> Result<Self, Failure> {
        if file == Path::new("-") || fs::metadata(file).is_ok_and(|found| !found.is_file()) {
            return Err(Invalid::new(
                "FILE",
                format!("{} is not a regular file", file.display()),
                "the name of an OVA",
            )
            .into());
        }
        let folder = file.with_file_name(format!(".dunlin-export-{}", uuid::Uuid::new_v4().simple()));
        let folder = std::path::absolute(folder)
            .and_then(|folder| DirBuilder::new().mode(0o700).create(&folder).map(|()| folder));
        Ok(Self(folder.map_err(Failure::io(format!("writing {}", file.display())))?))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes the OVA with these files of the folder, and returns its size in bytes. It has its name only when it is complete.
    pub(super) fn pack(
        &self,
        vm: &Name,
        descriptor: &str,
        disks: &[&str],
        ova: &Path,
    ) -> Result<u64, Failure> {
        let pack = || {
            let (descriptor_name, manifest_name) = (format!("{vm}.ovf"), format!("{vm}.mf"));
            fs::write(self.path(&descriptor_name), descriptor)?;
            let listed = [descriptor_name.as_str()].into_iter().chain(disks.iter().copied());
            let lines = listed.map(|name| Ok(manifest::line(name, &sha256(File::open(self.path(name))?)?)));
            fs::write(self.path(&manifest_name), lines.collect::<io::Result<String>>()?)?;
            let whole = self.path("whole");
            let mut tar = tar::Builder::new(File::create(&whole)?);
            for name in [descriptor_name.as_str(), &manifest_name].iter().chain(disks) {
                self.append(&mut tar, name)?;
            }
            let file = tar.into_inner()?;
            // The disks may have anything on them.
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
            rename_durably(&ThisMachine, &whole, ova)?;
            Ok(file.metadata()?.len())
        };
        pack().map_err(Failure::io(format!("writing {}", ova.display())))
    }

    /// Moves a file into the archive, so that no more than one is there twice.
    fn append(&self, tar: &mut tar::Builder<File>, name: &str) -> io::Result<()> {
        let file = File::open(self.path(name))?;
        let mut header = tar::Header::new_ustar();
        header.set_size(file.metadata()?.len());
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        tar.append_data(&mut header, name, file)?;
        fs::remove_file(self.path(name))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            crate::output::remark(&format!("warning: {} was left behind: {error}", self.0.display()));
        }
    }
}

fn sha256(mut file: impl Read) -> io::Result<Vec<u8>> {
    let (mut hash, mut buffer) = (Sha256::default(), vec![0; BUFFER_BYTES]);
    while let count @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..count]);
    }
    Ok(hash.finalize().to_vec())
}
