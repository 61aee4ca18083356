//! The source of a migration.
//!
//! ```text
//!  Mirroring --all ready--> Moving --pre-switchover--> Finishing --disks equal--> AtSwitchover --told--> Switching
//!      |                      |                           |                           |                   |     |
//!      +----------------------+---------------------------+---------------------------+              completed failed
//!                             | cancelled, failed                                                         v     v
//!                             v                                                                         Sent  Holding
//!                          Undoing --nothing left--> Cancelled                                  (both: resume after hand-back)
//! ```
//! Each step follows from the state of QEMU's jobs and of its migration ([`Owner::advance_sending`]). It is checked
//! after events, at intervals, and when a new agent takes over. Jobs of mirrors that have ended stay listed until
//! they are dismissed, so a failed one is not taken for a completed one, even if no agent was running.

mod mirrors;

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_model::causes::chain;
use dunlin_model::migration::{Endpoint, MigrationFigures};
use dunlin_model::observed::SendProgress;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::mirrors::{Backlog, reach};
use super::COMMAND_DEADLINE;
use super::fault::Fault;
use super::moved::{Job, Moved};
use super::owner::{Answer, Owner, RETRY_EVERY, Reply};
use super::passes::Course;
use super::record::{Moving, Outgoing};
use crate::hypervisor::{Send, Terms};

/// How long QEMU's migration thread may take to end after it has reported "completed". It takes microseconds,
/// unless the host is overloaded.
pub(super) const SETTLE_DEADLINE: Duration = Duration::from_secs(5);

/// The state of a migration, except what is in the record.
#[derive(Debug)]
pub(super) struct Sending {
    phase: Phase,
    pub(super) progress: SendProgress,
    /// The progress of the copy of memory.
    pub(super) course: Course,
    /// That of the disks, by their block nodes.
    backlogs: BTreeMap<String, Backlog>,
    cancelling: Vec<Reply>,
}

#[derive(Clone, Debug, PartialEq)]
enum Phase {
    Mirroring,
    Moving,
    Finishing,
    AtSwitchover,
    Switching,
    /// The record has the time of the stop.
    Sent(MigrationFigures),
    Holding(String),
    Undoing(String),
    Cancelled(String),
}

impl Sending {
    fn new(phase: Phase) -> Self {
        Self {
            phase,
            progress: SendProgress::default(),
            course: Course::default(),
            backlogs: BTreeMap::new(),
            cancelling: Vec::new(),
        }
    }

    /// Whether the migration has not ended yet, successfully or not.
    pub(super) fn is_under_way(&self) -> bool {
        !matches!(self.phase, Phase::Sent(_) | Phase::Holding(_) | Phase::Cancelled(_))
    }

    /// Whether it has ended after `migrate_switch`. Then the guest may only run here again after a hand-back.
    pub(super) fn has_left(&self) -> bool {
        matches!(self.phase, Phase::Sent(_) | Phase::Holding(_))
    }

    /// The state as the driver reports it. `stopped_at_ms` is when the vCPUs stopped.
    pub(super) fn shown(&self, stopped_at_ms: u64) -> Send {
        match &self.phase {
            Phase::Mirroring | Phase::Moving | Phase::Finishing | Phase::Undoing(_) => {
                Send::Copying(self.progress)
            }
            Phase::AtSwitchover | Phase::Switching => Send::AtSwitchover(self.progress),
            Phase::Sent(figures) => Send::Sent(MigrationFigures { stopped_at_ms, ..*figures }),
            Phase::Holding(why) => Send::Holding(why.clone()),
            Phase::Cancelled(why) => Send::Cancelled(why.clone()),
        }
    }
}

impl Owner {
    /// Begins to send the guest. Succeeds if it is being sent to this endpoint already, or was.
    pub(super) async fn migrate(&mut self, endpoint: Endpoint, terms: Terms) -> Result<(), Fault> {
        if let (Some(sending), Some(outgoing)) = (&self.sending, &self.record.outgoing)
            && (sending.is_under_way() || sending.has_left())
        {
            let same = outgoing.endpoint == endpoint;
            let to = &outgoing.endpoint.memory;
            return if same { Ok(()) } else { Err(Fault::Busy(format!("it is being migrated to {to}"))) };
        }
        if self.save.is_some() {
            return Err(Fault::Busy("its memory is being saved".to_owned()));
        }
        if self.snapshot.is_some() {
            return Err(Fault::Busy("a snapshot of it is being taken".to_owned()));
        }
        if self.moves_disk() {
            return Err(Fault::Busy("one of its disks is being moved".to_owned()));
        }
        if self.record.incoming && !self.record.ever_ran {
            return Err(Fault::Refused("it has not run here yet".to_owned()));
        }
        if !self.record.local_disks.is_empty() {
            reach(&endpoint.disks).await?;
        }
        // QEMU cannot mirror a disk with a filter above it. And on the other host, nobody would copy the data that the guest overwrites.
        self.drop_copy_before_write().await?;
        self.status().await?;
        self.record.outgoing = Some(Outgoing {
            endpoint,
            limits: terms.limits,
            incarnation: self.record.incarnation,
            was_running: self.running,
            mirrored: false,
            switched: false,
            stopped_at_ms: 0,
            cancelled: None,
        });
        self.store(false).await?;
        self.sending = Some(Sending::new(Phase::Mirroring));
        match self.mirror_all(terms.tls).await {
            Ok(()) => self.advance_sending().await,
            Err(fault) => {
                self.undo(chain(&fault)).await?;
                Err(fault)
            }
        }
    }

    /// Continues a migration that the record contains, after a restart of the agent. QEMU tells how far it is.
    pub(super) fn look_at_sending(&mut self) {
        let Some(outgoing) = &self.record.outgoing else { return };
        if self.sending.is_some() {
            return;
        }
        let phase = match outgoing {
            Outgoing { switched: true, .. } => Phase::Switching,
            Outgoing { cancelled: Some(why), .. } => Phase::Undoing(why.clone()),
            Outgoing { mirrored: false, .. } => {
                Phase::Undoing("the agent exited while starting the migration".to_owned())
            }
            Outgoing { .. } => Phase::Mirroring,
        };
        self.sending = Some(Sending::new(phase));
    }

    /// Takes all steps that the state of QEMU allows.
    pub(super) async fn advance_sending(&mut self) -> Result<(), Fault> {
        while let Some(phase) = self.sending.as_ref().filter(|s| s.is_under_way()).map(|s| s.phase.clone()) {
            let moved = self.moved().await?;
            let jobs = self.jobs().await?;
            let next = match &phase {
                Phase::Mirroring => self.step_mirroring(&moved, &jobs).await?,
                Phase::Moving => self.step_moving(&moved, &jobs),
                Phase::Finishing => self.step_finishing(&moved, &jobs).await?,
                Phase::AtSwitchover if moved.is_over() => {
                    self.undo(moved.words()).await?;
                    continue;
                }
                Phase::Switching => self.step_switching(&moved).await?,
                Phase::Undoing(why) => self.step_undoing(why, &moved, &jobs).await?,
                _ => phase.clone(),
            };
            let now = self.sending.as_mut().expect("steps never clear the sending");
            if now.phase != phase {
                // A step has called `undo`, which has changed the phase.
                continue;
            }
            if next == phase {
                return Ok(());
            }
            tracing::debug!(vm = %self.record.vm, ?next, "sending");
            // The caller publishes the state: after a restart of the agent, the steps in between are no news.
            now.phase = next;
        }
        Ok(())
    }

    async fn step_mirroring(&mut self, moved: &Moved, jobs: &[Job]) -> Result<Phase, Fault> {
        if !moved.is_over() {
            // A new agent has found a migration that has gone further.
            return Ok(Phase::Moving);
        }
        if let Some(why) = self.broken(jobs) {
            self.undo(why).await?;
            return Ok(Phase::Mirroring);
        }
        if !jobs.iter().all(|job| job.is_ready) {
            self.converge_mirrors(jobs).await?;
            return Ok(Phase::Mirroring);
        }
        let uri = self.record.outgoing.as_ref().map(|outgoing| outgoing.endpoint.memory.clone());
        match self.qmp.run("migrate", json!({ "uri": uri })).await {
            Ok(_) => Ok(Phase::Moving),
            Err(e) => {
                self.undo(e.to_string()).await?;
                Ok(Phase::Mirroring)
            }
        }
    }

    fn step_moving(&mut self, moved: &Moved, jobs: &[Job]) -> Phase {
        match self.broken(jobs) {
            _ if moved.status == "pre-switchover" => Phase::Finishing,
            Some(why) => Phase::Undoing(why),
            None if moved.is_over() => Phase::Undoing(moved.words()),
            None => Phase::Moving,
        }
    }

    /// vCPUs are stopped, so the mirrors only have to copy the rest.
    async fn step_finishing(&mut self, moved: &Moved, jobs: &[Job]) -> Result<Phase, Fault> {
        let failed = jobs.iter().find_map(|job| job.end.clone().flatten());
        let lost =
            (jobs.len() < self.record.local_disks.len()).then(|| "a disk's copy job is gone".to_owned());
        let over = (moved.status != "pre-switchover").then(|| moved.words());
        if let Some(why) = failed.or(lost).or(over) {
            self.undo(why).await?;
            return Ok(Phase::Finishing);
        }
        for job in jobs.iter().filter(|job| job.is_ready) {
            // This completes a mirror that is ready: both disks stay equal, and the guest keeps its own. An error means that
            // it has ended since it was listed, which the next look will show.
            let _ = self.qmp.run("block-job-cancel", json!({ "device": job.id })).await;
        }
        if jobs.iter().any(|job| job.end.is_none()) { Ok(Phase::Finishing) } else { Ok(Phase::AtSwitchover) }
    }

    async fn step_switching(&mut self, moved: &Moved) -> Result<Phase, Fault> {
        match moved.status.as_str() {
            "completed" => {
                self.settled().await?;
                let moved = self.moved().await?;
                Ok(Phase::Sent(self.figures(&moved.answer)))
            }
            "failed" | "cancelled" | "none" | "" | "postcopy-paused" => {
                self.hold_still().await?;
                Ok(Phase::Holding(moved.words()))
            }
            // The agent died after it had recorded the switch, and before it sent the command.
            "pre-switchover" => {
                self.qmp.run("migrate-continue", json!({ "state": "pre-switchover" })).await?;
                Ok(Phase::Switching)
            }
            _ => Ok(Phase::Switching),
        }
    }

    /// Waits until QEMU may resume the guest. It says "completed" a moment before that, and sends no event for it.
    pub(super) async fn settled(&mut self) -> Result<(), Fault> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while self.status().await? != "postmigrate" && Instant::now() < deadline {
            sleep(RETRY_EVERY).await;
        }
        Ok(())
    }

    async fn step_undoing(&mut self, why: &str, moved: &Moved, jobs: &[Job]) -> Result<Phase, Fault> {
        let is_noted = self.record.outgoing.as_ref().is_some_and(|outgoing| outgoing.cancelled.is_some());
        if !is_noted {
            self.undo(why.to_owned()).await?;
        }
        if !moved.is_over() || jobs.iter().any(|job| job.end.is_none()) {
            return Ok(Phase::Undoing(why.to_owned()));
        }
        self.clear_mirrors().await;
        let was_running = self.record.outgoing.as_ref().is_some_and(|outgoing| outgoing.was_running);
        self.status().await?;
        // A new agent repeats this step, maybe long after the end of the migration. By then the guest may be stopped for another reason.
        let moves = self.record.moving.as_ref().is_some_and(Moving::holds);
        let is_held = moves || self.save.is_some() || self.snapshot.is_some();
        if was_running && !self.running && !is_held {
            self.qmp.run("cont", json!({})).await?;
            self.running = true;
        }
        let waiting = self.sending.as_mut().map(|s| std::mem::take(&mut s.cancelling)).unwrap_or_default();
        if let Some(sending) = &mut self.sending {
            sending.phase = Phase::Cancelled(why.to_owned());
        }
        self.publish();
        for reply in waiting {
            // The caller may have given up.
            let _ = reply.send(Ok(Answer::Done));
        }
        Ok(Phase::Cancelled(why.to_owned()))
    }

    /// Why a mirror has failed: it has ended too early, or is missing.
    fn broken(&self, jobs: &[Job]) -> Option<String> {
        if jobs.len() < self.record.local_disks.len() {
            return Some("a disk's copy job is gone".to_owned());
        }
        let end = jobs.iter().find_map(|job| job.end.clone())?;
        Some(end.unwrap_or_else(|| "a disk's copy job ended early".to_owned()))
    }

    /// Cancels the migration and its mirrors. `step_undoing` waits until they have ended.
    pub(super) async fn undo(&mut self, why: String) -> Result<(), Fault> {
        tracing::info!(vm = %self.record.vm, why, "cancelling a migration");
        if let Some(outgoing) = &mut self.record.outgoing {
            outgoing.cancelled = Some(why.clone());
        }
        if let Some(sending) = &mut self.sending {
            sending.phase = Phase::Undoing(why);
        }
        let stored = self.store(false).await;
        // Does nothing if no migration is under way.
        let _ = self.qmp.run("migrate_cancel", json!({})).await;
        for job in self.jobs().await?.iter().filter(|job| job.end.is_none()) {
            // If the destination does not answer any more, the mirror would wait for it: close its connection.
            let connection = json!({ "instances": [{ "type": "block-node", "node-name": job.id }] });
            let _ = self.qmp.run("yank", connection).await;
            let _ = self.qmp.run("block-job-cancel", json!({ "device": job.id, "force": true })).await;
        }
        Ok(stored?)
    }

    /// Continues the migration after the switch-over.
    pub(super) async fn switch(&mut self) -> Result<(), Fault> {
        match self.sending.as_ref().map(|sending| &sending.phase) {
            Some(Phase::Switching | Phase::Sent(_) | Phase::Holding(_)) => return Ok(()),
            Some(Phase::AtSwitchover) => {}
            _ => return Err(Fault::Refused("it is not at the switch-over".to_owned())),
        }
        if let Some(outgoing) = &mut self.record.outgoing {
            outgoing.switched = true;
        }
        // Only a later agent needs this record. If the host crashes, the guest is gone too.
        self.store(false).await?;
        if let Some(sending) = &mut self.sending {
            sending.phase = Phase::Switching;
        }
        self.advance_sending().await
    }

    /// Cancels the migration. Answers when the guest runs as before.
    pub(super) async fn cancel(&mut self, reply: Reply) {
        let result = match &mut self.sending {
            None => Ok(None),
            Some(sending) => match &sending.phase {
                Phase::Cancelled(_) => Ok(None),
                Phase::Switching | Phase::Sent(_) | Phase::Holding(_) => {
                    Err(Fault::Refused("it has passed the switch-over".to_owned()))
                }
                phase => Ok(Some(matches!(phase, Phase::Undoing(_)))),
            },
        };
        match (result, &mut self.sending) {
            (Ok(Some(is_undoing)), Some(sending)) => {
                sending.cancelling.push(reply);
                let undone = if is_undoing { Ok(()) } else { self.undo("cancelled".to_owned()).await };
                let advanced = self.advance_sending().await;
                for fault in [undone, advanced].into_iter().filter_map(Result::err) {
                    tracing::warn!(vm = %self.record.vm, error = %chain(&fault), "cancelling");
                }
            }
            // The caller may have given up.
            (Ok(_), _) => drop(reply.send(Ok(Answer::Done))),
            (Err(fault), _) => drop(reply.send(Err(fault.of("migrate_cancel")))),
        }
    }

    /// Ends the claim of a migration on the guest, before it is paused or resumed here. If the guest is at the
    /// switch-over or beyond, this needs a hand-back: a higher incarnation than the one under which it was sent.
    pub(super) async fn take_back(&mut self) -> Result<(), Fault> {
        let Some(sending) = &self.sending else { return Ok(()) };
        match &sending.phase {
            Phase::Cancelled(_) => return Ok(()),
            Phase::AtSwitchover | Phase::Sent(_) | Phase::Holding(_) => {}
            _ => return Err(Fault::Busy("it is being migrated to another host".to_owned())),
        }
        let sent_as = self.record.outgoing.as_ref().map(|outgoing| outgoing.incarnation);
        if sent_as.is_some_and(|sent_as| self.record.incarnation <= sent_as) {
            return Err(Fault::Refused("it was migrated to another host and not handed back".to_owned()));
        }
        if sending.phase == Phase::AtSwitchover {
            self.undo("handed back".to_owned()).await?;
            let deadline = Instant::now() + COMMAND_DEADLINE;
            while self.sending.as_ref().is_some_and(Sending::is_under_way) {
                if Instant::now() > deadline {
                    return Err(Fault::Busy("its migration is still being cancelled".to_owned()));
                }
                sleep(RETRY_EVERY).await;
                self.advance_sending().await?;
            }
        }
        self.record.outgoing = None;
        self.store(true).await?;
        self.clear_mirrors().await;
        self.sending = None;
        Ok(())
    }

    /// Records when vCPUs stopped, which is the beginning of the downtime of a migration.
    pub(super) fn stopped(&mut self, at_ms: u64) {
        // The event may come later than the step that it belongs to. Only the first stop counts.
        let is_sending = self.sending.as_ref().is_some_and(|s| !matches!(s.phase, Phase::Cancelled(_)));
        if let (true, Some(outgoing)) = (is_sending, &mut self.record.outgoing)
            && outgoing.was_running
            && outgoing.stopped_at_ms == 0
        {
            outgoing.stopped_at_ms = at_ms;
        }
    }

    /// If a migration fails after the guest was stopped, QEMU resumes it. After the switch-over it must stay stopped.
    pub(super) async fn resumed_by_itself(&mut self) -> Result<(), Fault> {
        let phase = self.sending.as_ref().map(|sending| &sending.phase);
        if matches!(phase, Some(Phase::Switching | Phase::Holding(_))) {
            self.hold_still().await?;
            self.advance_sending().await?;
        }
        Ok(())
    }

    async fn hold_still(&mut self) -> Result<(), Fault> {
        self.qmp.run("stop", json!({})).await?;
        self.running = false;
        Ok(())
    }
}
