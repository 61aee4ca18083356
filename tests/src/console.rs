//! Sends a line to a guest's console and reads the answer, with `dunlin vm console`.

use std::io::{Read, Write};
use std::process::Stdio;
use std::time::Duration;

use crate::{Fleet, eventually};

/// Number of lines that an error shows, the last one first.
const HEARD_LAST: usize = 20;

/// Types `line` on the console of `vm`, and waits until the guest's answer contains `wanted`.
pub fn console(fleet: &Fleet, vm: &str, line: &str, wanted: &str, limit: Duration) -> anyhow::Result<()> {
    listen(fleet, vm, line, (wanted, limit), |heard| heard.contains(wanted).then_some(()))
}

/// The same, but returns the whole line with the answer.
pub fn ask(fleet: &Fleet, vm: &str, line: &str, wanted: &str, limit: Duration) -> anyhow::Result<String> {
    listen(fleet, vm, line, (wanted, limit), |heard| {
        let found = heard.split_inclusive('\n').find(|said| said.contains(wanted) && said.ends_with('\n'));
        found.map(|said| said.trim_end().to_owned())
    })
}

/// Types `line`, and reads until `answer` finds something in the output.
fn listen<T>(
    fleet: &Fleet,
    vm: &str,
    line: &str,
    (wanted, limit): (&str, Duration),
    answer: impl Fn(&str) -> Option<T>,
) -> anyhow::Result<T> {
    let mut console =
        fleet.command(&["vm", "console", vm])?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (Some(mut stdin), Some(mut stdout)) = (console.stdin.take(), console.stdout.take()) else {
        anyhow::bail!("no pipes")
    };
    stdin.write_all(format!("{line}\n").as_bytes())?;
    stdin.flush()?;
    let (send, lines) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = stdout.read(&mut buffer) {
            if send.send(String::from_utf8_lossy(&buffer[..count]).into_owned()).is_err() {
                break;
            }
        }
    });
    let mut heard = String::new();
    let found = eventually(&format!("{wanted} on the console of {vm}"), limit, || {
        heard.extend(lines.try_iter());
        answer(&heard).ok_or_else(|| summary(&heard))
    });
    console.kill()?;
    console.wait()?;
    drop(lines);
    let _ = reader.join();
    found
}

/// What an error shows of the output. Ticks are only counted, because they would push out the guest's answer.
fn summary(heard: &str) -> String {
    let (ticks, others): (Vec<_>, Vec<_>) = heard.lines().rev().partition(|line| line.starts_with("tick "));
    format!("heard {} ticks and {:?}", ticks.len(), &others[..others.len().min(HEARD_LAST)])
}
