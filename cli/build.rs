//! What differs between a shipped program and a development build.
//!
//! Adds the commit to the version that `dunlin --version` prints. Development builds and builds outside of a git repository have only the
//! release, so that a new commit does not recompile anything.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let ships = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = if ships { commit() } else { None };
    println!("cargo::rustc-env=DUNLIN_VERSION={version}{}", commit.unwrap_or_default());
    // An unoptimised program has 400,000 addresses to relocate, which is a third of the time of a command. Tests run thousands.
    if !ships && std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|libc| libc == "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn commit() -> Option<String> {
    // Every commit and checkout adds a line to this file. A missing file must not be named here, because this script would then run in
    // every build.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists());
    if let Some(log) = log {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=12", "HEAD"]).map(|commit| format!(" ({commit})"))
}

/// The output of a git command. None if it fails, or if git is missing.
fn git(words: &[&str]) -> Option<String> {
    // In a container the clone may belong to another user than the one who builds, and git then refuses to read it.
    let output = Command::new("git").args(["-c", "safe.directory=*"]).args(words).output().ok()?;
    let said = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| said.trim().to_owned())
}
