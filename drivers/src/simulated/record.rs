//! The record of a simulated guest, and the transitions between its states. Pure: each function gets the time.
//!
//! ```text
//! Booting --> Running <--> Paused            Incoming --> Arrived --> Running | Paused
//!                |           |
//!                +-----------+--> Outgoing   (sending: Copying -> AtSwitchover -> Switching -> Sent | Holding)
//!  any of them --> Ended
//! ```
//! The file format is JSON with a version. Unknown versions are refused.

use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::EndCause;
use dunlin_model::vm::{DiskLimits, SimPhase, SimSpec};
use dunlin_model::{Incarnation, Name, VmId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::hypervisor::Halted;

/// Version of the file format.
pub(super) const RECORD_VERSION: u32 = 1;

/// Everything that the driver knows of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) vm: VmId,
    pub(super) name: Name,
    pub(super) incarnation: Incarnation,
    pub(super) mem_mib: u64,
    pub(super) sim: SimSpec,
    pub(super) disks: Vec<SimDisk>,
    #[serde(default)]
    pub(super) cdroms: Vec<SimCdrom>,
    /// Indexes of its NICs.
    #[serde(default)]
    pub(super) nics: BTreeSet<usize>,
    /// Whether it has other devices than after a fresh start.
    #[serde(default)]
    pub(super) refitted: bool,
    pub(super) vnc: Option<String>,
    /// Whether it has a guest agent and a channel to that.
    #[serde(default)]
    pub(super) agent: bool,
    pub(super) state: State,
    pub(super) ever_ran: bool,
    pub(super) memory: Memory,
    /// How often its machine was restarted in this process.
    pub(super) reboots: u32,
    /// When its vCPUs last began to run, ms since 1970. `None` while they are stopped.
    pub(super) running_since_ms: Option<u64>,
    /// When the guest will power off, because its power button was pressed, ms since 1970. If its vCPUs are stopped
    /// then, it does so when they next run.
    pub(super) power_off_at_ms: Option<u64>,
    pub(super) reboot_on_shutdown: bool,
    /// Whether it ignores its power button.
    pub(super) deaf: bool,
    /// Why it is stopped, if no user has paused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) halted: Option<Halted>,
    /// Whether the disks that had halted it work again.
    #[serde(default)]
    pub(super) mended: bool,
    pub(super) saving: Option<Saving>,
    pub(super) sending: Option<Sending>,
}

/// A disk of a simulated guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SimDisk {
    pub(super) name: Name,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) shared: bool,
    #[serde(default)]
    pub(super) limits: DiskLimits,
}

/// A CD-ROM drive and the file of its disc.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SimCdrom {
    pub(super) name: Name,
    pub(super) medium: Option<PathBuf>,
}

/// The memory of a guest. If a save or a migration carries it over, it is the same guest afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// A number that is different for each guest and each boot.
    pub content: u64,
    /// Number of boots, the first one included.
    pub boots: u32,
    /// How long its vCPUs have run since the first boot, ms.
    pub ran_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    /// The process starts. vCPUs begin to run at `ready_ms`, unless `paused`.
    Booting {
        ready_ms: u64,
        paused: bool,
    },
    Running,
    Paused,
    /// `receiving` is true once a source has connected: then this process accepts no other one. `peer` is the name that
    /// the source's certificate must have.
    Incoming {
        listen: String,
        receiving: bool,
        #[serde(default)]
        peer: Option<String>,
    },
    Arrived,
    /// `paused` is whether the guest was paused before. It is again if the migration is cancelled.
    Outgoing {
        paused: bool,
    },
    Ended {
        cause: EndCause,
        message: String,
    },
}

/// A save that is under way. Its file only gets its name when it is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saving {
    pub(super) file: PathBuf,
    pub(super) paused: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sending {
    pub(super) endpoint: Endpoint,
    /// Number of this migration of the guest. A task whose migration was cancelled notices it by a higher number.
    pub(super) attempt: u64,
    /// The incarnation under which the guest is sent. After the switch-over it may only run here again under a higher one.
    pub(super) incarnation: Incarnation,
    pub(super) started_ms: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Copying,
    AtSwitchover,
    /// Told to switch. Stored before the rest is sent, so any part of it may have been sent.
    Switching,
    Sent(MigrationFigures),
    Holding(String),
    Cancelled(String),
}

impl Record {
    pub(super) fn live(&self) -> bool {
        !matches!(self.state, State::Ended { .. })
    }

    /// Whether the guest depends on a task of this process.
    pub(super) fn needs_task(&self) -> bool {
        let sending = self.sending.as_ref().is_some_and(|sending| sending.stage.under_way());
        self.live() && (sending || self.saving.is_some() || matches!(self.state, State::Incoming { .. }))
    }

    /// Lets the vCPUs run.
    pub(super) fn run(&mut self, now_ms: u64) {
        self.running_since_ms.get_or_insert(now_ms);
        self.ever_ran = true;
        self.halted = None;
        self.state = State::Running;
    }

    /// Stops the vCPUs.
    pub(super) fn halt(&mut self, now_ms: u64, state: State) {
        self.memory.ran_ms = self.ran_ms(now_ms);
        self.running_since_ms = None;
        self.state = state;
    }

    /// How long its vCPUs have run, ms.
    pub(super) fn ran_ms(&self, now_ms: u64) -> u64 {
        self.memory.ran_ms + self.running_since_ms.map_or(0, |since| now_ms.saturating_sub(since))
    }

    /// The load of the guest at this time.
    pub(super) fn phase(&self, now_ms: u64) -> SimPhase {
        self.sim.phase_at(self.ran_ms(now_ms))
    }

    /// Restarts the machine. A paused guest stays paused.
    pub(super) fn reboot(&mut self) {
        self.memory.boots += 1;
        self.reboots += 1;
        self.memory.content = content(self.vm, self.incarnation, self.memory.boots);
        self.power_off_at_ms = None;
        self.halted = None;
    }

    /// Ends the guest, and with it a migration that is under way.
    pub(super) fn end(&mut self, now_ms: u64, cause: EndCause, message: &str) {
        self.halt(now_ms, State::Ended { cause, message: message.to_owned() });
        self.power_off_at_ms = None;
        self.saving = None;
        if let Some(sending) = &mut self.sending
            && sending.stage.under_way()
        {
            sending.stage = Stage::Cancelled("the guest exited during migration".to_owned());
        }
    }

    /// The guest powers off, or restarts if that was asked for.
    pub(super) fn power_off(&mut self, now_ms: u64) {
        if self.reboot_on_shutdown {
            self.reboot_on_shutdown = false;
            self.reboot();
        } else {
            self.end(now_ms, EndCause::GuestShutdown, "the guest powered off");
        }
    }

    /// Cancels a migration: the guest runs or is paused as before.
    pub(super) fn call_off(&mut self, now_ms: u64, why: &str) {
        if let State::Outgoing { paused } = self.state {
            if paused { self.state = State::Paused } else { self.run(now_ms) }
        }
        if let Some(sending) = &mut self.sending {
            sending.stage = Stage::Cancelled(why.to_owned());
        }
    }

    /// Whether vCPUs may run here again after a migration: only under a higher incarnation, which means a hand-back.
    pub(super) fn handed_back(&self) -> bool {
        self.sending.as_ref().is_some_and(|sending| self.incarnation > sending.incarnation)
    }

    /// How much a migration has to copy besides memory, bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.disks.iter().filter(|disk| !disk.shared).map(|disk| disk.bytes).sum()
    }

    /// What happens to the guest when another process takes it over. `saved`: the file of the save that was under way is complete.
    pub(super) fn adopt(&mut self, now_ms: u64, saved: bool) {
        if let State::Incoming { receiving: true, .. } = self.state {
            self.end(now_ms, EndCause::Died, "the agent exited while receiving the guest");
        }
        if let Some(saving) = self.saving.take() {
            if saved {
                self.end(now_ms, EndCause::Told, "saved");
            } else if !saving.paused {
                self.run(now_ms);
            }
        }
        match self.sending.as_ref().map(|sending| sending.stage.clone()) {
            // The rest was not sent, so the destination cannot have the whole guest.
            Some(Stage::Copying | Stage::AtSwitchover) if self.live() => {
                self.call_off(now_ms, "the agent exited while sending the guest");
            }
            // The rest may have been sent, and the destination may run the guest. So it has to count as sent.
            Some(Stage::Switching) => {
                let figures = MigrationFigures::default();
                self.sending.iter_mut().for_each(|sending| sending.stage = Stage::Sent(figures));
            }
            _ => {}
        }
    }
}

impl Stage {
    /// Whether a task is working on this stage.
    pub(super) const fn under_way(&self) -> bool {
        matches!(self, Self::Copying | Self::AtSwitchover | Self::Switching)
    }
}

/// The number that identifies the memory of one boot.
pub(super) fn content(vm: VmId, incarnation: Incarnation, boots: u32) -> u64 {
    let (high, low) = vm.0.as_u64_pair();
    [high, low, incarnation.0, boots.into()].into_iter().fold(0, |seed, part| super::fault::mix(seed ^ part))
}
