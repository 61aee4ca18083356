//! The Landlock rules of a confined process: it can read the system's files, and what is granted to it.
//!
//! Descriptors keep the rights with which the driver has opened them, so a disk that is passed later needs no rule (landlock(7)).

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, Scope, path_beneath_rules,
};

/// The newest version whose restrictions QEMU was tried with. Older kernels apply what they have.
const LANDLOCK_ABI: ABI = ABI::V6;
/// Programs, libraries, firmware and configuration. The modes of their files still apply.
const SYSTEM: [&str; 9] = ["/usr", "/lib", "/lib64", "/bin", "/sbin", "/etc", "/nix/store", "/proc", "/sys"];
/// The devices that QEMU opens by itself.
const DEVICES: [&str; 6] =
    ["/dev/null", "/dev/zero", "/dev/random", "/dev/urandom", "/dev/kvm", "/dev/userfaultfd"];
const DEVICE_ACCESS: BitFlags<AccessFs> =
    landlock::make_bitflags!(AccessFs::{ReadFile | WriteFile | IoctlDev});
/// QEMU's NAT reads it. It is often a link to a file below /run, which is replaced when it changes.
const RESOLVER: &str = "/etc/resolv.conf";
/// Where Debian and Ubuntu keep the modules of a QEMU that is updated under running guests.
const OLD_MODULES: &str = "/run/qemu";

/// Something of its own VM that a process may open by a path.
#[derive(Clone, Copy, Debug)]
pub(in crate::qemu) enum Grant<'a> {
    /// Read this file.
    Read(BorrowedFd<'a>),
    /// Read and write the files in this folder.
    Use(BorrowedFd<'a>),
    /// Also create and remove them.
    Manage(BorrowedFd<'a>),
    /// Read, write and control this device.
    Device(BorrowedFd<'a>),
}

impl<'a> Grant<'a> {
    fn rule(self) -> PathBeneath<BorrowedFd<'a>> {
        let write = AccessFs::ReadDir | AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate;
        match self {
            Self::Read(file) => PathBeneath::new(file, AccessFs::ReadFile),
            Self::Device(node) => PathBeneath::new(node, DEVICE_ACCESS),
            Self::Use(folder) => PathBeneath::new(folder, write),
            Self::Manage(folder) => {
                PathBeneath::new(folder, write | AccessFs::MakeReg | AccessFs::RemoveFile)
            }
        }
    }
}

/// Whether the kernel has Landlock enabled.
pub(super) fn are_supported() -> bool {
    ruleset(Path::new("/"), &[]).is_ok()
}

/// The rules for a process of `program`.
pub(super) fn ruleset(program: &Path, grants: &[Grant<'_>]) -> io::Result<OwnedFd> {
    build(program, grants).map_err(io::Error::other)?.ok_or_else(|| io::ErrorKind::Unsupported.into())
}

fn build(program: &Path, grants: &[Grant<'_>]) -> Result<Option<OwnedFd>, RulesetError> {
    let resolver = Path::new(RESOLVER).canonicalize().ok().map(|file| folder_or_file(&file, 1));
    let installed = program.canonicalize().ok().map(|file| installation(&file));
    // A rule needs its folder to exist. One that cannot be made gets none.
    let _ = std::fs::DirBuilder::new().mode(0o755).create(OLD_MODULES);
    let readable =
        SYSTEM.into_iter().chain([OLD_MODULES]).map(PathBuf::from).chain(resolver).chain(installed);
    let ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK_ABI))?
        .scope(Scope::from_all(LANDLOCK_ABI))?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::from_read(LANDLOCK_ABI)))?
        .add_rules(path_beneath_rules(DEVICES, DEVICE_ACCESS))?
        .add_rules(grants.iter().map(|grant| Ok::<_, RulesetError>(grant.rule())))?;
    Ok(ruleset.into())
}

/// What belongs to a program: its prefix, such as /opt/qemu for /opt/qemu/bin/qemu-system-x86_64, or else only its file.
fn installation(program: &Path) -> PathBuf {
    let is_installed =
        program.parent().is_some_and(|folder| folder.ends_with("bin") || folder.ends_with("libexec"));
    if is_installed { folder_or_file(program, 2) } else { program.to_owned() }
}

/// The folder so many levels above a file. The file itself if that would be one like /run or /opt, which has files of others.
fn folder_or_file(file: &Path, levels: usize) -> PathBuf {
    file.ancestors().nth(levels).filter(|folder| folder.components().count() > 2).unwrap_or(file).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A program brings its prefix, but never a folder at the top.
    #[test]
    fn a_program_opens_only_its_installation() {
        let of = |program: &str| installation(Path::new(program));
        assert_eq!(of("/opt/qemu/bin/qemu"), Path::new("/opt/qemu"));
        for alone in ["/opt/bin/qemu", "/bin/qemu", "/srv/vms/qemu"] {
            assert_eq!(of(alone), Path::new(alone));
        }
    }
}
