//! Runs the programs that configure the kernel.

use std::time::Duration;

use dunlin_program::{Cause, Deadline, ProgramError, command};
use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};

use crate::Error;

/// The largest ruleset loads in seconds, even on a busy host.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// Lines of stderr in an error: `nft` prints the cause and the command, and repeats that for all that follow.
const STDERR_LINES_MAX: usize = 2;

/// A program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tool {
    program: &'static str,
}

pub(crate) const IP: Tool = Tool { program: "ip" };
pub(crate) const BRIDGE: Tool = Tool { program: "bridge" };
pub(crate) const NFT: Tool = Tool { program: "nft" };
pub(crate) const WG: Tool = Tool { program: "wg" };

impl Tool {
    pub(crate) fn spawn(self, arguments: &[&str], input: &str) -> Result<Child, Error> {
        dunlin_program::spawn(&mut self.command(arguments, input)?).map_err(|error| self.error(error))
    }

    /// Runs it with this input, and returns its output.
    pub(crate) async fn run(self, arguments: &[&str], input: &str) -> Result<Vec<u8>, Error> {
        let ran =
            dunlin_program::run(&mut self.command(arguments, input)?, Deadline::After(RUN_TIMEOUT)).await;
        ran.map_err(|error| self.error(error))
    }

    fn command(self, arguments: &[&str], input: &str) -> Result<Command, Error> {
        let input = dunlin_program::input(input.as_bytes());
        let input = input.map_err(Error::system(format!("write the input of {}", self.program)))?;
        let mut command = command(self.program);
        command.args(arguments).stdin(input);
        Ok(command)
    }

    fn error(self, error: ProgramError) -> Error {
        let Self { program } = self;
        match &error.cause {
            Cause::Missing => {
                let package = dunlin_program::distribution().package_with(program).unwrap_or(program);
                Error::NotInstalled { program, package }
            }
            Cause::Failed { stderr, .. } => Error::Failed {
                program,
                stderr: stderr.lines().take(STDERR_LINES_MAX).collect::<Vec<_>>().join("; "),
            },
            Cause::Io(_) | Cause::TimedOut(_) => Error::system(format!("run {program}"))(error.into()),
        }
    }

    /// Runs it, and reads its output as JSON.
    pub(crate) async fn json<T: DeserializeOwned>(self, arguments: &[&str]) -> Result<T, Error> {
        let output = self.run(&[&["-j"], arguments].concat(), "").await?;
        serde_json::from_slice(&output)
            .map_err(|e| Error::system(format!("read the output of {}", self.program))(e.into()))
    }
}
