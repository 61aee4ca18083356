//! Steps that change links, collected so that few programs are started.

use crate::tool::{BRIDGE, IP};
use crate::{Error, sysctl};

#[derive(Debug, Default)]
pub(super) struct Script(Vec<Step>);

#[derive(Debug)]
enum Step {
    Ip(String),
    Bridge(String),
    Sysctl(String, &'static str),
}

impl Script {
    pub(super) fn ip(&mut self, command: String) {
        match self.0.last_mut() {
            Some(Step::Ip(batch)) => batch.extend(["\n", &command]),
            _ => self.0.push(Step::Ip(command)),
        }
    }

    pub(super) fn bridge(&mut self, command: String) {
        match self.0.last_mut() {
            Some(Step::Bridge(batch)) => batch.extend(["\n", &command]),
            _ => self.0.push(Step::Bridge(command)),
        }
    }

    pub(super) fn sysctl(&mut self, key: String, value: &'static str) {
        self.0.push(Step::Sysctl(key, value));
    }

    /// Keeps the host from taking an address or a route from what arrives on an interface.
    pub(super) fn disable_ipv6(&mut self, interface: &str) {
        self.sysctl(format!("ipv6/conf/{interface}/disable_ipv6"), "1");
    }

    /// Runs the steps until one fails. Returns whether there were any.
    pub(super) async fn run(self) -> Result<bool, Error> {
        for step in &self.0 {
            tracing::debug!(?step, "changing links");
            match step {
                Step::Ip(batch) => drop(IP.run(&["-batch", "-"], batch).await?),
                Step::Bridge(batch) => drop(BRIDGE.run(&["-batch", "-"], batch).await?),
                Step::Sysctl(key, value) => sysctl::write(key, value)?,
            }
        }
        Ok(!self.0.is_empty())
    }
}
