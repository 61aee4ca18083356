//! Managed networks. Containers stand for guests wherever an emulated one would be the bottleneck.

pub(crate) mod agent;
pub(crate) mod changes;
pub(crate) mod migration;
pub(crate) mod throughput;

use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use dunlin_tests::Fleet;

/// A process that ends with its owner.
struct Background(Child);

impl Background {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        Ok(Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

pub(crate) fn address_of(fleet: &Fleet, host: &str) -> anyhow::Result<String> {
    Ok(fleet.json(&["host", "show", host])?["status"]["capabilities"]["address"]
        .as_str()
        .context("no address")?
        .to_owned())
}
