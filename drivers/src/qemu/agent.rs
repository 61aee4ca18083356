//! The guest agent in QEMU guests, for the verbs of the driver.
//!
//! These calls do not pass through the owner of the guest: a guest agent may take long to answer, and the owner has
//! to be ready for the next verb.

use std::fs::File;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use dunlin_model::VmId;
use dunlin_model::capabilities::DriverName;
use dunlin_model::guest::GuestFacts;
use tokio::time::Instant;

use super::owner::{Owner, Verb};
use super::sockets::Vcpus;
use super::{Qemu, VERB_DEADLINE};
use crate::DriverError;
use crate::guest_agent::online::Plugged;
use crate::guest_agent::{AgentError, Channel};
use crate::hypervisor::DriverResult;
use crate::run_dir::RunDir;

/// If a guest is asked to shut down again within this time, it has ignored its guest agent, and the power button is used.
const HEEDED_WITHIN: Duration = Duration::from_secs(60);

/// The guest agent of one guest, as far as this driver has used it.
#[derive(Debug, Default)]
pub(super) struct Agent {
    channel: OnceLock<Channel>,
    /// When it last took a request to shut down the guest.
    told: Mutex<Option<Instant>>,
}

impl Agent {
    fn channel(&self, dir: &RunDir, anchor: &Arc<File>) -> Channel {
        self.channel
            .get_or_init(|| Channel::new(dir.socket("agent.sock", anchor), Arc::clone(anchor)))
            .clone()
    }
}

impl Owner {
    /// For a guest agent that has just started: a reboot leaves DIMMs offline again, and vCPUs may have come before it.
    pub(super) async fn bring_added_online(&self) {
        self.bring_dimms_online().await;
        if let Some(added) =
            self.record.pci.vcpus.as_ref().map(Vcpus::added).filter(|added| !added.is_empty())
        {
            self.bring_online(Plugged::Vcpus(added)).await;
        }
    }

    pub(super) async fn bring_dimms_online(&self) {
        if let Some(memory) = self.record.pci.memory.as_ref().filter(|memory| !memory.dimms.is_empty()) {
            self.bring_online(Plugged::Dimms(memory.dimms.values().cloned().collect())).await;
        }
    }

    /// Has the guest use what was added, in the background. Some distributions leave it offline.
    pub(super) async fn bring_online(&self, plugged: Plugged) {
        if self.listens().await.is_err() {
            return;
        }
        let (vm, channel) = (self.record.vm, self.agent.channel(&self.dir, &self.anchor));
        tokio::spawn(async move {
            if let Err(error) = channel.bring_online(&plugged).await {
                tracing::debug!(%vm, %error, "the guest agent has not brought vCPUs or memory online");
            }
        });
    }

    /// Corrects the clock of a guest whose vCPUs run again, in the background. One that boots has no guest agent yet.
    pub(super) async fn catch_up_clock(&self) {
        if self.listens().await.is_err() {
            return;
        }
        let (vm, channel) = (self.record.vm, self.agent.channel(&self.dir, &self.anchor));
        tokio::spawn(async move {
            match channel.catch_up_clock().await {
                Ok(true) => tracing::info!(%vm, "set the guest's clock after a pause"),
                Ok(false) => {}
                Err(error) => tracing::debug!(%vm, %error, "cannot set the guest's clock after a pause"),
            }
        });
    }
}

/// Converts an error of the guest agent into one of the verb.
pub(super) fn failed(verb: &'static str) -> impl Fn(AgentError) -> DriverError {
    move |error| error.of(DriverName::Qemu, verb)
}

impl Qemu {
    /// The channel to the guest agent. Fails if the VM has none, if it is paused, or if no guest agent listens.
    pub(super) async fn agent(&self, vm: VmId, verb: &'static str) -> DriverResult<Channel> {
        let handle = self.handle(vm, verb).await?;
        self.ask(vm, Verb::Listens(verb), VERB_DEADLINE).await?;
        Ok(handle.agent.channel(&handle.dir, &handle.anchor))
    }

    /// Asks the guest agent to shut down the guest. Returns whether it took the request.
    pub(super) async fn shut_down_by_agent(&self, vm: VmId) -> bool {
        let (Ok(handle), Ok(agent)) = (self.handle(vm, "shutdown").await, self.agent(vm, "shutdown").await)
        else {
            return false;
        };
        let told = || handle.agent.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told().is_some_and(|at| at.elapsed() < HEEDED_WITHIN) {
            return false;
        }
        let down = agent.shut_down().await;
        if let Err(error) = &down {
            tracing::debug!(%vm, %error, "no shutdown by the guest agent; pressing the power button");
        }
        *told() = down.is_ok().then(Instant::now);
        down.is_ok()
    }

    pub(super) async fn look_into(&self, vm: VmId) -> DriverResult<GuestFacts> {
        let verb = "guest_facts";
        let agent = self.agent(vm, verb).await?;
        if agent.end_stray_freeze().await.map_err(failed(verb))? {
            tracing::warn!(%vm, "thawed file systems that had been left frozen");
        }
        agent.facts().await.map_err(failed(verb))
    }
}
