//! Finds the program of QEMU, which distributions install under different names.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The name that QEMU's own build gives it.
const USUAL: &str = "qemu-system-x86_64";
/// Where RHEL and its rebuilds have it, outside of PATH.
const RHEL: &str = "/usr/libexec/qemu-kvm";

/// The program on this host. If there is none, the usual name, so that errors say what to install.
pub(super) fn find() -> PathBuf {
    choose(USUAL, Path::new(RHEL))
}

fn choose(usual: &str, fallback: &Path) -> PathBuf {
    let is_missing = || Command::new(usual).arg("--version").output().is_err();
    if fallback.is_file() && is_missing() { fallback.to_owned() } else { usual.into() }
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
