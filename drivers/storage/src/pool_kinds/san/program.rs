//! Runs the programs of LVM, device-mapper and `sg3_utils`, each with a deadline.

use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::time::Duration;

use dunlin_program::{Cause, Deadline, command, run_blocking};

/// Longest run of a program. It outlasts the 30 s after which the kernel gives up on a SCSI command and tries another path.
const DEADLINE: Deadline = Deadline::After(Duration::from_secs(50));

/// Returns the program's stdout, or its stderr as an error.
pub(super) fn run(program: &str, args: &[&str]) -> io::Result<String> {
    run_with(program, args, Stdio::null())
}

pub(super) fn run_with(program: &str, args: &[&str], stdin: Stdio) -> io::Result<String> {
    match run_blocking(
        command(program).args(args).env("LVM_SUPPRESS_FD_WARNINGS", "1").stdin(stdin),
        DEADLINE,
    ) {
        Ok(output) => Ok(String::from_utf8_lossy(&output).into_owned()),
        Err(error) if matches!(error.cause, Cause::TimedOut(_)) => {
            Err(io::Error::new(ErrorKind::TimedOut, format!("{program} got no response from the LUN")))
        }
        Err(error) => Err(error.into()),
    }
}
