//! Runs the programs of this machine: each with a deadline, in the C locale, and with a limit on its output.
//!
//! Guests, servers and programs that talk to a user are started elsewhere, since they have no deadline.

mod stall;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use dunlin_model::distribution::Distribution;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};

pub use self::stall::unless_stalled;

/// Most output that is read, bytes. The largest, the list of changes in a Ceph image of many TiB, has a fraction of that.
const STDOUT_BYTES_MAX: u64 = 1 << 30;
/// So much of the beginning of stderr is kept, and as much of its end, bytes. Programs give their reason in either place.
const STDERR_PART_BYTES: usize = 16 << 10;
/// Most of stderr that an error shows, characters.
const MESSAGE_CHARS_MAX: usize = 512;

/// When a program is killed.
#[derive(Clone, Copy, Debug)]
pub enum Deadline {
    /// After this time.
    After(Duration),
    /// After this time [without progress](unless_stalled). For work that grows with a disk.
    Stalled(Duration),
}

/// Why a program has not succeeded.
#[derive(Debug, thiserror::Error)]
#[error("{program}{}", self.detail())]
pub struct ProgramError {
    /// Its name.
    pub program: String,
    /// What has happened.
    pub cause: Cause,
}

/// What has happened to a program.
#[derive(Debug)]
pub enum Cause {
    /// This machine does not have it.
    Missing,
    /// It could not be started or read.
    Io(io::Error),
    /// It was killed at its deadline.
    TimedOut(Duration),
    /// It has ended with an error.
    Failed {
        /// How it has ended.
        status: ExitStatus,
        /// Its output.
        stdout: Vec<u8>,
        /// Its messages, without the middle of very long ones.
        stderr: String,
    },
}

impl ProgramError {
    /// The program's own message on one line, or else this error.
    #[must_use]
    pub fn reason(&self) -> String {
        match &self.cause {
            Cause::Failed { stderr, .. } if !stderr.is_empty() => {
                let own = stderr.strip_prefix(&self.program).and_then(|rest| rest.strip_prefix(':'));
                let line = own.unwrap_or(stderr).split_whitespace().collect::<Vec<_>>().join(" ");
                format!("{line:.MESSAGE_CHARS_MAX$}")
            }
            _ => self.to_string(),
        }
    }

    fn detail(&self) -> String {
        match &self.cause {
            Cause::Missing => match distribution().package_with(&self.program) {
                Some(package) => format!(" is missing: install the package {package}"),
                None => " is missing".to_owned(),
            },
            Cause::Io(error) => format!(" could not be run: {error}"),
            Cause::TimedOut(limit) => format!(" has timed out after {} s", limit.as_secs()),
            Cause::Failed { status, stderr, .. } if stderr.is_empty() => format!(" has failed ({status})"),
            Cause::Failed { .. } => format!(": {}", self.reason()),
        }
    }
}

/// Never `NotFound`, which callers would take for the file that the program was to read.
impl From<ProgramError> for io::Error {
    fn from(error: ProgramError) -> Self {
        let is_late = matches!(error.cause, Cause::TimedOut(_));
        Self::new(if is_late { io::ErrorKind::TimedOut } else { io::ErrorKind::Other }, error)
    }
}

/// The distribution of this machine; see `os-release(5)`.
#[must_use]
pub fn distribution() -> &'static Distribution {
    static OWN: LazyLock<Distribution> = LazyLock::new(|| {
        let text = ["/etc/os-release", "/usr/lib/os-release"]
            .iter()
            .find_map(|file| std::fs::read_to_string(file).ok());
        Distribution::from_os_release(&text.unwrap_or_default())
    });
    &OWN
}

/// A command without input, whose output is read.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    command
}

/// Input for a program. It is a file, since with a pipe the program would act on the first half if this process were killed.
pub fn input(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all_at(content, 0)?;
    Ok(file)
}

/// Runs a program, and returns its output unless that is redirected. Dropping the call kills it.
///
/// A program that waits for a device does not end when it is killed, so nothing waits for that.
pub async fn run(command: &mut Command, deadline: Deadline) -> Result<Vec<u8>, ProgramError> {
    let child = spawn(command)?;
    let pid = child.id();
    let (limit, ended) = match deadline {
        Deadline::After(limit) => (limit, tokio::time::timeout(limit, finish(child)).await),
        Deadline::Stalled(limit) => (limit, unless_stalled(limit, || pid, finish(child)).await),
    };
    ended.unwrap_or(Err(Cause::TimedOut(limit))).map_err(|cause| error(command, cause))
}

/// The same for code that blocks.
pub fn run_blocking(command: &mut Command, deadline: Deadline) -> Result<Vec<u8>, ProgramError> {
    // This thread may belong to a runtime, and then cannot drive another.
    let ended = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(run(command, deadline)))
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    ended.map_err(|cause| error(command, Cause::Io(cause)))?
}

/// Starts a program whose output the caller follows, in the C locale unless the command has another. Dropping the child kills it.
pub fn spawn(command: &mut Command) -> Result<Child, ProgramError> {
    if !command.as_std().get_envs().any(|(name, _)| name == "LC_ALL") {
        command.env("LC_ALL", "C");
    }
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn();
    child.map_err(|e| {
        error(command, if e.kind() == io::ErrorKind::NotFound { Cause::Missing } else { Cause::Io(e) })
    })
}

fn error(command: &Command, cause: Cause) -> ProgramError {
    ProgramError { program: command.as_std().get_program().to_string_lossy().into_owned(), cause }
}

async fn finish(mut child: Child) -> Result<Vec<u8>, Cause> {
    let (stdout, stderr) = (read_stdout(child.stdout.take()), read_stderr(child.stderr.take()));
    let (stdout, stderr, status) = tokio::try_join!(stdout, stderr, child.wait()).map_err(Cause::Io)?;
    if status.success() { Ok(stdout) } else { Err(Cause::Failed { status, stdout, stderr }) }
}

async fn read_stdout(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let (Some(pipe), mut output) = (pipe, Vec::new()) else { return Ok(Vec::new()) };
    if pipe.take(STDOUT_BYTES_MAX + 1).read_to_end(&mut output).await? as u64 > STDOUT_BYTES_MAX {
        return Err(io::Error::other(format!("its output exceeds {} MiB", STDOUT_BYTES_MAX >> 20)));
    }
    Ok(output)
}

async fn read_stderr(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let (Some(mut pipe), mut kept) = (pipe, Vec::new()) else { return Ok(String::new()) };
    while pipe.read_buf(&mut kept).await? > 0 {
        if kept.len() > 2 * STDERR_PART_BYTES {
            kept.drain(STDERR_PART_BYTES..kept.len() - STDERR_PART_BYTES);
        }
    }
    Ok(String::from_utf8_lossy(&kept).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: Deadline = Deadline::After(Duration::from_secs(100));

    fn sh(script: &str, deadline: Deadline) -> Result<Vec<u8>, ProgramError> {
        run_blocking(command("sh").args(["-c", script]).stdin(input(b"in").unwrap()), deadline)
    }

    #[tokio::test]
    async fn a_program_gets_its_input_and_the_c_locale_even_from_within_a_runtime() {
        assert_eq!(sh("cat; printf $LC_ALL", AMPLE).unwrap(), b"inC");
    }

    #[test]
    fn each_failure_names_its_cause() {
        let error = |script| sh(script, AMPLE).unwrap_err().to_string();
        assert_eq!(error("printf 'sh: no\\n  way\\n' >&2; exit 1"), "sh: no way");
        assert_eq!(error("exit 3"), "sh has failed (exit status: 3)");
        let late = sh("exec sleep 1000", Deadline::After(Duration::from_millis(1))).unwrap_err();
        assert_eq!(io::Error::from(late).kind(), io::ErrorKind::TimedOut);
        let missing = run_blocking(command("nft").env("PATH", "/nonexistent"), AMPLE).unwrap_err();
        assert_eq!(missing.to_string(), "nft is missing: install the package nftables");
    }

    #[test]
    fn both_ends_of_a_long_message_are_kept() {
        let error = sh("{ echo first; seq 500000; echo last; } >&2; false", AMPLE).unwrap_err();
        let Cause::Failed { stderr, .. } = error.cause else { panic!("{error}") };
        assert!(
            stderr.starts_with("first") && stderr.ends_with("last") && stderr.len() <= 2 * STDERR_PART_BYTES
        );
    }
}
