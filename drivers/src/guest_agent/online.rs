//! Brings hot-plugged vCPUs and memory online. What the guest has had before stays as its admin has set it.

use std::ops::Range;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{AgentError, Channel};

/// How long the guest's kernel may take to find them. It needs seconds for hundreds of GiB.
const FIND_DEADLINE: Duration = Duration::from_secs(120);
/// Pause between two requests for what it has found.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What was added to a guest.
#[derive(Debug)]
pub(crate) enum Plugged {
    /// By their numbers in the guest.
    Vcpus(Range<u64>),
    /// By their addresses, MiB.
    Dimms(Vec<Range<u64>>),
}

impl Channel {
    pub(crate) async fn bring_online(&self, plugged: &Plugged) -> Result<(), AgentError> {
        let deadline = Instant::now() + FIND_DEADLINE;
        loop {
            match self.try_to_bring_online(plugged).await {
                Ok(false) | Err(AgentError::Silent | AgentError::Refused(_)) if Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await;
                }
                result => return result.map(drop),
            }
        }
    }

    /// Returns whether the guest has found all of them.
    async fn try_to_bring_online(&self, plugged: &Plugged) -> Result<bool, AgentError> {
        let dimms_mib = match plugged {
            Plugged::Vcpus(numbers) => {
                return self
                    .set_online(["vcpus", "logical-id", "vcpus"], std::slice::from_ref(numbers))
                    .await;
            }
            Plugged::Dimms(addresses) => addresses,
        };
        let info: Value = self.run("guest-get-memory-block-info", json!({})).await?;
        let block_mib = (info["size"].as_u64().unwrap_or_default() >> 20).max(1);
        let blocks: Vec<_> = dimms_mib.iter().map(|at| at.start / block_mib..at.end / block_mib).collect();
        self.set_online(["memory-blocks", "phys-index", "mem-blks"], &blocks).await
    }

    /// The commands for both have the same form, with other names.
    async fn set_online(
        &self,
        [noun, key, argument]: [&str; 3],
        wanted: &[Range<u64>],
    ) -> Result<bool, AgentError> {
        let mut found: Vec<Value> = self.run(&format!("guest-get-{noun}"), json!({})).await?;
        found.retain(|one| {
            one[key].as_u64().is_some_and(|number| wanted.iter().any(|range| range.contains(&number)))
        });
        // While Linux registers one, it has no file with its state yet. The guest agent then reports it as permanently online.
        found.retain(|one| one["online"] == false || one["can-offline"] != false);
        let offline: Vec<_> = found
            .iter()
            .filter(|one| one["online"] == false)
            .map(|one| json!({ key: one[key], "online": true }))
            .collect();
        if !offline.is_empty() {
            self.run::<IgnoredAny>(&format!("guest-set-{noun}"), json!({ argument: offline })).await?;
        }
        Ok(found.len() as u64 >= wanted.iter().map(|range| range.end - range.start).sum::<u64>())
    }
}
