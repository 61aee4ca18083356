//! Finds the program of QEMU, which distributions install under different names.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_model::vm::Arch;
use dunlin_program::{Deadline, command, run_blocking};

/// The name that QEMU's own build gives it.
const USUAL: &str = Arch::NATIVE.facts().program;
/// Where distributions install programs.
const USUAL_FOLDER: &str = "/usr/bin";
/// Where RHEL and its rebuilds have it, outside of PATH.
const RHEL: &str = "/usr/libexec/qemu-kvm";
/// Deadline of a search of PATH, which may have folders on a server that hangs.
const SEARCH_DEADLINE: Deadline = Deadline::After(Duration::from_secs(60));
/// Prefixes of the names of QEMU programs.
const PREFIXES: [&str; 3] = ["qemu-system-", "qemu-kvm", "kvm"];

/// The name of a program without its folder, if it is a QEMU.
pub(super) fn qemu_name(program: &str) -> Option<&str> {
    program.rsplit('/').next().filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

/// The file that the agent's PATH has for a program, or else its usual place. A confined process must not search PATH: it would skip the
/// folders that it cannot read and might run another program, and would report one that is missing as forbidden.
pub(super) fn locate(program: &Path) -> PathBuf {
    search(program).unwrap_or_else(|| Path::new(USUAL_FOLDER).join(program))
}

fn search(program: &Path) -> Option<PathBuf> {
    let found =
        run_blocking(command("/bin/sh").args(["-c", "command -v \"$0\""]).arg(program), SEARCH_DEADLINE);
    Some(OsStr::from_bytes(found.ok()?.trim_ascii_end()).into())
}

/// The program on this host. If there is none, the usual name, so that errors say what to install.
pub(super) fn find() -> PathBuf {
    choose(USUAL, Path::new(RHEL))
}

fn choose(usual: &str, fallback: &Path) -> PathBuf {
    if fallback.is_file() && search(Path::new(usual)).is_none() { fallback.to_owned() } else { usual.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The program of RHEL is taken only if it exists, and the usual one does not.
    #[test]
    fn the_usual_name_comes_first() {
        let dir = tempfile::tempdir().expect("dir");
        let fallback = dir.path().join("qemu-kvm");
        assert_eq!(choose("no-such-qemu", &fallback), Path::new("no-such-qemu"));
        std::fs::write(&fallback, "").expect("write");
        assert_eq!(choose("no-such-qemu", &fallback), fallback);
        assert_eq!(choose(USUAL, &fallback), Path::new(USUAL));
    }

    /// The self-test tells a swtpm that is not installed from one that does not work by this error.
    #[tokio::test]
    async fn a_missing_program_is_not_found_by_a_user_who_cannot_read_all_of_path() {
        use std::os::unix::fs::PermissionsExt as _;

        let private = tempfile::tempdir().expect("dir");
        std::fs::set_permissions(&private, std::fs::Permissions::from_mode(0o700)).expect("chmod");
        let failure = async |program: &Path| {
            let nobody = 65_534;
            command(program)
                .env("PATH", private.path())
                .uid(nobody)
                .status()
                .await
                .expect_err("it is missing")
                .kind()
        };
        let name = Path::new("no-such-swtpm");
        assert_eq!(failure(name).await, std::io::ErrorKind::PermissionDenied);
        assert_eq!(failure(&locate(name)).await, std::io::ErrorKind::NotFound);
    }
}
