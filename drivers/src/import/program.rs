//! Runs programs of this machine.

use std::process::Stdio;

use tokio::process::Command;

/// Longest part of a program's message that an error repeats, characters.
const WORDS_CHARS_MAX: usize = 300;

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
    let ended = async { command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?.wait_with_output().await };
    let output = ended.await.map_err(|e| match e.kind() {
        std::io::ErrorKind::NotFound => ProgramError::Missing,
        _ => ProgramError::Ended(None, e.to_string()),
    })?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let words = String::from_utf8_lossy(&output.stderr);
    let words =
        words.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(WORDS_CHARS_MAX).collect();
    Err(ProgramError::Ended(output.status.code(), words))
}
