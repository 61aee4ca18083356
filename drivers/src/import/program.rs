//! Runs programs of this machine.

use std::time::Duration;

use dunlin_program::{Cause, Deadline};
use tokio::process::Command;

/// How long a program may make no progress. That outlasts a slow download of the file that it reads.
const DEADLINE: Deadline = Deadline::Stalled(Duration::from_secs(3_600));

/// Why a program has failed.
#[derive(Debug)]
pub(super) enum ProgramError {
    /// This machine does not have it.
    Missing,
    /// It has ended with this exit status and this message.
    Ended(Option<i32>, String),
}

impl ProgramError {
    /// The end of an error message that begins with the name of a file.
    pub(super) fn told(&self, program: &str) -> String {
        match self {
            Self::Missing => format!("`{program}` is not installed on this machine"),
            Self::Ended(_, words) if words.is_empty() => {
                format!("`{program}` reports that it is damaged or truncated")
            }
            Self::Ended(_, words) => format!("cannot be read: {words}"),
        }
    }
}

/// Runs the program until it ends. Returns its standard output, unless that was redirected.
pub(super) async fn run(command: &mut Command) -> Result<Vec<u8>, ProgramError> {
    // In the plain C locale, `unzip` lists other characters than ASCII as question marks.
    dunlin_program::run(command.env("LC_ALL", "C.UTF-8"), DEADLINE).await.map_err(|error| {
        match &error.cause {
            Cause::Missing => ProgramError::Missing,
            Cause::Failed { status, stderr, .. } if stderr.is_empty() => {
                ProgramError::Ended(status.code(), String::new())
            }
            Cause::Failed { status, .. } => ProgramError::Ended(status.code(), error.to_string()),
            Cause::Io(_) | Cause::TimedOut(_) => ProgramError::Ended(None, error.to_string()),
        }
    })
}
