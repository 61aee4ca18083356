//! Runs the tools of LXC.

use std::path::Path;
use std::time::Duration;

use dunlin_program::{Cause, Deadline, command};

use crate::error::DriverErrorKind;
use crate::process_tree::{Fault, Place};

/// Deadline of a tool. It takes milliseconds, but would wait for ever for a monitor that hangs.
const TOOL_DEADLINE: Duration = Duration::from_secs(20);
/// Deadline of one attempt to freeze a container. It takes milliseconds, or a second if the tool has to check twice.
const FREEZE_DEADLINE: Duration = Duration::from_secs(4);
/// Maximum number of attempts to freeze a container. Together they take no longer than one tool may.
const FREEZES_MAX: u32 = 5;
/// Maximum length of a tool's error message, characters.
const WORDS_MAX: usize = 1024;

/// The command line of a tool for this container.
pub(super) fn words(tool: &str, place: &Place, arguments: &[&str]) -> Vec<String> {
    let folder = place.dir.file("");
    let folder = folder.to_string_lossy();
    let container = ["-n", place.token.as_str(), "-P", folder.trim_end_matches('/')];
    std::iter::once(tool).chain(container).chain(arguments.iter().copied()).map(str::to_owned).collect()
}

/// Runs a tool for a container and returns its output.
pub(super) async fn run(tool: &str, place: &Place, arguments: &[&str]) -> Result<String, Fault> {
    run_words(&words(tool, place, arguments)).await
}

/// Removes an interface of the host, if it exists.
pub(super) async fn remove_interface(name: &str) -> Result<(), Fault> {
    let is_there = || Path::new("/sys/class/net").join(name).exists();
    if !is_there() {
        return Ok(());
    }
    let words = ["ip", "link", "delete", "dev", name].map(str::to_owned);
    match run_words(&words).await {
        // The kernel has removed it meanwhile.
        Err(_) if !is_there() => Ok(()),
        done => done.map(drop),
    }
}

/// Stops all processes of a container.
///
/// With control groups of version 1, a freeze may never end if a process is created at the same time, and has to be repeated.
pub(super) async fn freeze(place: &Place) -> Result<(), Fault> {
    let mut tries = 1;
    loop {
        match run_within(FREEZE_DEADLINE, &words("lxc-freeze", place, &[])).await {
            Err(late) if late.kind == DriverErrorKind::Deadline && tries < FREEZES_MAX => {
                tracing::debug!(guest = %place.token, tries, "freezing a container takes too long; trying again");
            }
            ended => return ended.map(drop),
        }
        run("lxc-unfreeze", place, &[]).await?;
        tries += 1;
    }
}

/// Runs a program and returns its output.
pub(super) async fn run_words(words: &[String]) -> Result<String, Fault> {
    run_within(TOOL_DEADLINE, words).await
}

async fn run_within(limit: Duration, words: &[String]) -> Result<String, Fault> {
    let (program, arguments) = words.split_first().ok_or_else(|| Fault::refused("no program"))?;
    let ran = dunlin_program::run(command(program).args(arguments), Deadline::After(limit)).await;
    ran.map(|output| String::from_utf8_lossy(&output).into_owned()).map_err(|error| match &error.cause {
        Cause::Failed { status, stdout, stderr } => {
            let message = if stderr.is_empty() { String::from_utf8_lossy(stdout) } else { stderr.into() };
            Fault::refused(format!("{program}: {:.WORDS_MAX$} ({status})", message.trim()))
        }
        Cause::TimedOut(_) => Fault::new(DriverErrorKind::Deadline, error.to_string()),
        Cause::Missing | Cause::Io(_) => Fault::new(DriverErrorKind::Transient, error.to_string()),
    })
}
