//! A command that runs while the test goes on, and whose output can be read meanwhile.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::{Output, eventually};

/// The running command. It is killed when this is dropped.
#[derive(Debug)]
pub struct Background {
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Background {
    /// Starts the command.
    pub fn start(command: &mut Command) -> anyhow::Result<Self> {
        let (stdout, stderr) = (NamedTempFile::new()?, NamedTempFile::new()?);
        command.stdin(Stdio::piped()).stdout(File::create(&stdout)?).stderr(File::create(&stderr)?);
        Ok(Self { child: command.spawn()?, stdout, stderr })
    }

    /// Writes to its standard input.
    pub fn send(&mut self, text: &str) -> anyhow::Result<()> {
        Ok(self.child.stdin.as_mut().context("stdin is closed")?.write_all(text.as_bytes())?)
    }

    /// Waits until it has printed `text` on stdout or stderr.
    pub fn wait_for(&self, text: &str, limit: Duration) -> anyhow::Result<()> {
        eventually(&format!("{text:?} is printed"), limit, || {
            let printed = read(&self.stdout) + &read(&self.stderr);
            if printed.contains(text) { Ok(()) } else { Err(printed) }
        })
    }

    /// Closes its standard input, and waits until it has ended.
    pub fn finish(mut self, limit: Duration) -> anyhow::Result<Output> {
        drop(self.child.stdin.take());
        let status = eventually("the command ends", limit, || {
            self.child.try_wait().map_err(|e| e.to_string())?.ok_or_else(|| read(&self.stderr))
        })?;
        Ok(Output {
            status: status.code().unwrap_or(-1),
            stdout: read(&self.stdout),
            stderr: read(&self.stderr),
        })
    }
}

fn read(file: &NamedTempFile) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
