//! Runs the programs that prepare a device.

use std::time::Duration;

use dunlin_program::{Deadline, ProgramError, command, run_blocking};

/// They take milliseconds, unless the firmware of a card does not respond.
const DEADLINE: Deadline = Deadline::After(Duration::from_secs(60));

pub(super) fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>, ProgramError> {
    run_blocking(command(program).args(arguments), DEADLINE)
}
