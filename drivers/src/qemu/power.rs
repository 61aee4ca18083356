//! The verbs that pause, resume, restart or kill a running guest.

use dunlin_model::Incarnation;
use serde_json::{Value, json};

use super::fault::Fault;
use super::owner::Owner;
use super::record::Moving;
use super::verb::Answer;

impl Owner {
    pub(super) async fn command(&self, command: &str) -> Result<Answer, Fault> {
        if self.is_arriving() {
            return Err(Fault::Refused("the guest has not arrived yet".to_owned()));
        }
        self.qmp.run(command, json!({})).await?;
        Ok(Answer::Done)
    }

    /// Whether a guest agent has opened its end of the channel. QEMU knows this, so a caller does not have to wait for
    /// an answer that never comes.
    pub(super) async fn listens(&self) -> Result<Answer, Fault> {
        let refuse = |why: &str| Err(Fault::Refused(why.to_owned()));
        if !self.record.agent {
            return refuse(
                "it has no guest agent channel: set `guest_agent` in its spec while it is stopped",
            );
        }
        if !self.running {
            return refuse("the VM is paused, and so is its guest agent");
        }
        let ends = self.qmp.run("query-chardev", json!({})).await?;
        let is_open = |end: &Value| end["label"] == super::command::AGENT && end["frontend-open"] == true;
        match ends.as_array().into_iter().flatten().any(is_open) {
            true => Ok(Answer::Done),
            false => {
                let why = "no agent is running in the guest: install and start qemu-guest-agent there";
                Err(Fault::NotYet(why.to_owned()))
            }
        }
    }

    pub(super) async fn set_reboot(&mut self, reboot: bool) -> Result<Answer, Fault> {
        self.record.reboot_on_shutdown = reboot;
        self.store(true).await?;
        Ok(Answer::Done)
    }

    pub(super) async fn destroy(&mut self) -> Result<(), Fault> {
        let (cause, died_of) = self.cause_of_kill();
        (self.record.ending, self.record.died_of) = (Some(cause), died_of);
        // A full disk is no reason to refuse. Without this record, the guest will only look as if it had died.
        let stored = self.store(false).await;
        // Whatever comes of it, the process is killed.
        let _ = tokio::time::timeout(super::KILL_PATIENCE, self.leave_ceph()).await;
        self.process.kill();
        Ok(stored?)
    }

    /// Ceph keeps the lock of a killed client for 30 s, during which the next guest cannot write. So a client of Ceph quits, unless it
    /// would then write the metadata of a file that another host may have by now.
    async fn leave_ceph(&mut self) -> Result<(), Fault> {
        // Not by the monitor, so that no other guest waits for a QEMU that hangs.
        let maps = tokio::fs::read_to_string(format!("/proc/{}/maps", self.process.id.pid)).await;
        if !maps.is_ok_and(|maps| maps.contains("/librbd.")) {
            return Ok(());
        }
        let has_metadata = |node: &serde_json::Value| node["drv"] == "qcow2" || node["drv"] == "vmdk";
        if self.status().await? == "postmigrate" || !self.block_nodes().await?.iter().any(has_metadata) {
            self.qmp.run("quit", json!({})).await.ok();
            self.process.gone().await;
        }
        Ok(())
    }

    pub(super) async fn pause(&mut self) -> Result<(), Fault> {
        self.be_free_to_run().await?;
        if self.record.incoming && !self.record.ever_ran {
            // The guest has arrived by migration and is to stay paused. From here on it is a guest like any other.
            self.ready_to_run().await?;
            self.record.incoming = false;
            self.store(true).await?;
        }
        if self.running {
            self.qmp.run("stop", json!({})).await?;
            self.running = false;
        } else {
            self.try_to_activate_disks().await;
        }
        Ok(())
    }

    pub(super) async fn resume(&mut self) -> Result<(), Fault> {
        self.be_free_to_run().await?;
        if self.running {
            return Ok(());
        }
        let has_arrived = self.record.incoming && !self.record.ever_ran;
        if has_arrived {
            self.ready_to_run().await?;
        }
        if !self.record.ever_ran {
            self.record.ever_ran = true;
            self.store(!has_arrived).await?;
        }
        match self.halted.clone() {
            Some(halted) => self.recover(&halted).await?,
            None => self.let_run().await?,
        }
        if has_arrived {
            // Only now, so that the sync does not add to the downtime.
            self.store(true).await?;
        }
        Ok(())
    }

    /// Lets the vCPUs run, and handles the event with the time at which they began. QEMU sends it before it answers.
    pub(super) async fn let_run(&mut self) -> Result<(), Fault> {
        self.qmp.run("cont", json!({})).await?;
        // A guest that had suspended itself before it was saved or sent is still suspended now. This is asked before the
        // guest is reported as running: if it ends later, it has died, and the start has not failed.
        self.status().await?;
        while let Ok(event) = self.events.try_recv() {
            let heard = self.hear(event).await;
            self.note(heard);
        }
        Ok(())
    }

    /// Whether one of the disks is being copied to another file.
    pub(super) fn moves_disk(&self) -> bool {
        self.record.moving.as_ref().is_some_and(Moving::is_under_way)
    }

    /// Refuses if a save, a snapshot, the move of a disk or a migration needs the guest stopped.
    async fn be_free_to_run(&mut self) -> Result<(), Fault> {
        if self.record.moving.as_ref().is_some_and(Moving::holds) {
            return Err(Fault::Busy("one of its disks is being moved".to_owned()));
        }
        if self.save.is_some() {
            return Err(Fault::Busy("its memory is being saved".to_owned()));
        }
        if self.snapshot.is_some() {
            return Err(Fault::Busy("a snapshot of it is being taken".to_owned()));
        }
        self.take_back().await
    }

    pub(super) async fn adopt_incarnation(&mut self, incarnation: Incarnation) -> Result<Answer, Fault> {
        if incarnation < self.record.incarnation {
            let has = self.record.incarnation;
            return Err(Fault::Refused(format!("it already has incarnation {has}")));
        }
        self.record.incarnation = incarnation;
        self.store(true).await?;
        Ok(Answer::Done)
    }
}
