//! Runs the programs that configure the kernel.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};

use crate::Error;

/// The largest ruleset loads in seconds, even on a busy host.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// Lines of stderr in an error: `nft` prints the cause and the command, and repeats that for all that follow.
const STDERR_LINES_MAX: usize = 2;

/// A program, and the Debian package that has it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tool {
    program: &'static str,
    package: &'static str,
}

pub(crate) const IP: Tool = Tool { program: "ip", package: "iproute2" };
pub(crate) const BRIDGE: Tool = Tool { program: "bridge", package: "iproute2" };
pub(crate) const NFT: Tool = Tool { program: "nft", package: "nftables" };
pub(crate) const WG: Tool = Tool { program: "wg", package: "wireguard-tools" };

impl Tool {
    pub(crate) fn spawn(self, arguments: &[&str], input: &str) -> Result<Child, Error> {
        let Self { program, package } = self;
        let mut command = Command::new(program);
        let input = in_memory(input).map_err(Error::system(format!("write the input of {program}")))?;
        command.args(arguments).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::NotInstalled { program, package },
            _ => Error::system(format!("run {program}"))(error),
        })
    }

    /// Runs it with this input, and returns its output.
    pub(crate) async fn run(self, arguments: &[&str], input: &str) -> Result<Vec<u8>, Error> {
        let (program, child) = (self.program, self.spawn(arguments, input)?);
        let output = tokio::time::timeout(RUN_TIMEOUT, child.wait_with_output())
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let output = output.map_err(Error::system(format!("run {program}")))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let stderr = String::from_utf8_lossy(&output.stderr)
            .lines()
            .take(STDERR_LINES_MAX)
            .collect::<Vec<_>>()
            .join("; ");
        Err(Error::Failed { program, stderr })
    }

    /// Runs it, and reads its output as JSON.
    pub(crate) async fn json<T: DeserializeOwned>(self, arguments: &[&str]) -> Result<T, Error> {
        let output = self.run(&[&["-j"], arguments].concat(), "").await?;
        serde_json::from_slice(&output)
            .map_err(|e| Error::system(format!("read the output of {}", self.program))(e.into()))
    }
}

/// Input is a file and no pipe: `nft` would load the first half of a ruleset if this process were killed while it writes.
fn in_memory(content: &str) -> io::Result<File> {
    let file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all_at(content.as_bytes(), 0)?;
    Ok(file)
}
