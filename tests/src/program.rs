//! Finds the `dunlin` program for end-to-end tests and benchmarks. Cargo does not build it with them, so a program older than its sources
//! is refused.

use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use rustix::param::clock_ticks_per_second;
use rustix::time::{ClockId, clock_gettime};

/// The program that `DUNLIN_PROGRAM` names, or else that of this build. Long runs name a release build there.
pub(crate) fn find() -> anyhow::Result<PathBuf> {
    let program = match std::env::var_os("DUNLIN_PROGRAM") {
        Some(named) => {
            std::fs::canonicalize(&named).with_context(|| format!("DUNLIN_PROGRAM is {}", named.display()))?
        }
        None => of_this_build()?,
    };
    // The parent process is cargo or nextest.
    if let Some(source) = began(parent_id()).and_then(|run| newer_source(&program, run)) {
        let (program, source) = (program.display(), source.display());
        bail!("{program} is older than {source}: build it again, by `make build` or in its profile");
    }
    Ok(program)
}

/// It is in a folder above that of the test.
fn of_this_build() -> anyhow::Result<PathBuf> {
    let me = std::env::current_exe()?;
    let found = me.ancestors().map(|folder| folder.join("dunlin")).find(|program| program.is_file());
    found.context("the dunlin binary is not built: make build")
}

/// A source that was changed after the program was built, but before this run. Later changes do not disturb the run.
fn newer_source(program: &Path, run: SystemTime) -> Option<PathBuf> {
    let changed = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let (built, folder) = (changed(program)?, program.parent()?);
    // The list of sources from cargo. A program that was copied has none.
    let list = std::fs::read_to_string(program.with_extension("d")).ok()?;
    // Without generated files, and without git's log, which is only used for the commit of a release.
    let is_source = |path: &PathBuf| path.extension().is_some() && !path.starts_with(folder);
    let mut sources = list.split_whitespace().skip(1).map(PathBuf::from).filter(is_source);
    sources.find(|path| changed(path).is_some_and(|at| built < at && at < run))
}

/// When a process started, or up to a second later.
fn began(pid: u32) -> Option<SystemTime> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22 of proc_pid_stat(5): ticks since the machine started. The second field is a name, which may contain spaces.
    let ticks: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    let began = Duration::from_secs(ticks / clock_ticks_per_second() + 1);
    let now = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    SystemTime::now().checked_sub(now.saturating_sub(began))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::{Command, Stdio};

    use super::*;

    /// A source counts if it was changed between the build and the run.
    #[test]
    fn an_outdated_program_is_found() {
        let root = tempfile::tempdir().unwrap();
        let at = |seconds: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let write = |name: &str, text: &str, seconds: u64| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, text).unwrap();
            File::options().write(true).open(&path).unwrap().set_modified(at(seconds)).unwrap();
            path
        };
        let program = write("target/debug/dunlin", "", 10);
        let check = |name: &str, changed: u64, is_found: bool| {
            let source = write(name, "", changed);
            let list = format!("{}: /no/such.rs {}\n", program.display(), source.display());
            write("target/debug/dunlin.d", &list, 10);
            assert_eq!(newer_source(&program, at(20)), is_found.then_some(source), "{name} of {changed}");
        };
        check("src/main.rs", 9, false);
        check("src/main.rs", 11, true);
        check("src/main.rs", 21, false);
        check("target/debug/build/out/made.rs", 11, false);
        check("logs/HEAD", 11, false);
    }

    #[test]
    fn it_is_known_when_a_process_began() {
        let before = SystemTime::now();
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let began = began(child.id());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(began.is_some_and(|began| began >= before), "{began:?}, not after {before:?}");
    }
}
