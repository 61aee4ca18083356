//! Reads the end of this process's log. A daemon logs to a file, or else to the journal.

use std::io::{self, Read as _, Seek as _, SeekFrom};

/// Most bytes of a log in a response. That of an agent shares its session with heartbeats.
const BYTES_MAX: u64 = 1 << 20;
/// Where the log goes.
const STDERR: &str = "/proc/self/fd/2";

/// The end of the log. None: it is not a file.
pub fn end_of_file() -> io::Result<Option<Vec<u8>>> {
    let metadata = std::fs::metadata(STDERR)?;
    if !metadata.is_file() {
        return Ok(None);
    }
    let (mut file, mut end) = (std::fs::File::open(STDERR)?, Vec::new());
    // More than is sent, so that the line which this cuts is left out.
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(BYTES_MAX + 1)))?;
    file.read_to_end(&mut end)?;
    Ok(Some(end))
}

/// The arguments with which `journalctl` prints the last lines: of Dunlin's daemons, or of the whole machine.
#[must_use]
pub fn journal_arguments(lines: u32, is_own: bool) -> Vec<String> {
    let fixed = ["--quiet", "--no-pager", "--output=short-iso"]
        .into_iter()
        .chain(is_own.then_some("--identifier=dunlin"));
    fixed.map(str::to_owned).chain([format!("--lines={lines}")]).collect()
}

/// The last `count` lines of a log, or as many as fit into a response.
#[must_use]
pub fn last_lines(log: &[u8], count: u32) -> Vec<String> {
    last_lines_within(log, count, BYTES_MAX)
}

fn last_lines_within(log: &[u8], count: u32, bytes_max: u64) -> Vec<String> {
    let (log, mut bytes) = (String::from_utf8_lossy(log), 0);
    let fitting = log.lines().rev().take(count as usize).take_while(|line| {
        bytes += line.len() as u64 + 1;
        bytes <= bytes_max
    });
    let mut lines: Vec<String> = fitting.map(str::to_owned).collect();
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_cut_at_whole_lines() {
        assert_eq!(last_lines_within(b"one\ntwo\nthree\n", 2, 100), ["two", "three"]);
        assert_eq!(last_lines_within(b"one\ntwo\nthree\n", 9, 9), ["three"]);
    }
}
