//! Runs the programs with which a machine is set up.

use std::time::Duration;

use dunlin_commands::failure::Failure;
use dunlin_program::{Deadline, command, run_blocking};

/// Longest run. `systemctl stop` waits for guests to shut down, which takes minutes.
const DEADLINE: Deadline = Deadline::After(Duration::from_secs(3_600));

/// Returns the program's output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    match run_blocking(command(program).args(arguments), DEADLINE) {
        Ok(output) => Ok(String::from_utf8_lossy(&output).into_owned()),
        Err(error) => Err(Failure::Local(format!("{program} {}: {}", arguments.join(" "), error.reason()))),
    }
}
