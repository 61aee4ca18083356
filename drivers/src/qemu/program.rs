//! Finds the program of QEMU, which distributions install under different names.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_model::vm::Arch;
use dunlin_program::{Deadline, command, run_blocking};

/// The name that QEMU's own build gives it.
const USUAL: &str = Arch::NATIVE.facts().program;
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

/// The file that the agent's PATH has for a program, or else its name. A confined process would skip folders that it cannot read, and
/// might run another one.
pub(super) fn locate(program: &Path) -> PathBuf {
    search(program).unwrap_or_else(|| program.to_owned())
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
}
