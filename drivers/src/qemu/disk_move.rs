//! Moves a disk of a running guest to another file.
//!
//! ```text
//!  Copying --all copied--> Ready --told--> Stopping --equal, vCPUs stopped--> Standing --told--> Switching
//!     |                       |                |                                  |                  |
//!     +--failed, cancelled----+----------------+----------------------------------+------------------+--> Undoing
//!
//!  Switching --QEMU uses the new file--> Moved        Undoing --cancelled--> Ending --> Failed: the guest has the old file
//! ```
//! What the guest writes goes to both files, but a flush of the guest only reaches the old one. So vCPUs are stopped
//! before the switch: QEMU then flushes all files, and both have the same content until the guest continues.
//!
//! If the copy fails while the guest is stopped, it stays stopped until [`Owner::end_disk_move`], because the caller
//! has recorded by then that the old file counts. The same is true if an agent died just after it had stopped vCPUs to
//! [cancel] the copy. The copy is a job of QEMU, which stays listed until then, so a new agent finds out how it ended.

mod cancel;

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep, timeout};

use super::fault::Fault;
use super::owner::{Answer, Owner, RETRY_EVERY};
use super::qmp::Event;
use super::record::{Moving, Stage};
use super::{COMMAND_DEADLINE, block_nodes, pci};
use crate::clock::now_ms;
use crate::hypervisor::{DeviceName, DiskMove, DiskMoveState, LaunchDisk};

/// Suffix of the block node of a copy. When the disk moves again, the new copy has the name without it.
const OTHER: &str = "-b";
/// Data of a copy that is on its way at a time, bytes: one of QEMU's requests of 1 MiB is read while another is written. Each write of the
/// guest waits behind all of it, so QEMU's 16 MiB almost stop a guest on storage that the copy keeps busy.
const IN_FLIGHT_BYTES: u64 = 2 << 20;
/// How long the copy of a stopped guest may take for the last writes. It needs milliseconds.
const EQUAL_DEADLINE: Duration = Duration::from_secs(5);
/// How often QEMU is asked whether it uses the new file, in case its event was lost.
const SWITCH_LOOK_EVERY: Duration = Duration::from_millis(100);

/// Name of the block node for the copy of this one.
fn beside(node: &str) -> String {
    node.strip_suffix(OTHER).map_or_else(|| format!("{node}{OTHER}"), str::to_owned)
}

/// The copy, as QEMU lists it.
#[derive(Debug)]
struct CopyJob {
    is_ready: bool,
    /// Whether everything is copied.
    is_equal: bool,
    percent: u32,
    /// Why the copy has stopped, if it cannot continue.
    halt: Option<&'static str>,
    /// Set when the job has ended: its error, or `None` inside if QEMU uses the new file.
    end: Option<Option<String>>,
}

impl CopyJob {
    fn read(job: &Value) -> Self {
        let number = |key: &str| job[key].as_u64().unwrap_or(0);
        let (done, total) = (number("current-progress"), number("total-progress"));
        let status = job["status"].as_str().unwrap_or_default();
        Self {
            is_ready: matches!(status, "ready" | "standby"),
            is_equal: matches!(status, "ready" | "standby") && done == total,
            percent: u32::try_from(done.saturating_mul(100) / total.max(1)).unwrap_or(100),
            halt: None,
            end: (status == "concluded").then(|| job["error"].as_str().map(str::to_owned)),
        }
    }
}

/// The next stage, if the copy has failed.
fn broken(copy: Option<&CopyJob>) -> Option<Stage> {
    let why = match copy {
        None => "QEMU has no record of the disk copy".to_owned(),
        Some(CopyJob { halt: Some(why), .. }) => (*why).to_owned(),
        Some(copy) => copy.end.clone()?.unwrap_or_else(|| "QEMU ended the disk copy early".to_owned()),
    };
    Some(Stage::Undoing(why))
}

/// Why a copy cannot continue, by QEMU's status of its I/O. QEMU also pauses the job when it changes something else.
fn halt(io_status: &str) -> Option<&'static str> {
    match io_status {
        "nospace" => Some("no space is left for the copy of the disk"),
        "failed" => Some("the disk could not be read, or its copy could not be written"),
        _ => None,
    }
}

impl Moving {
    /// Whether the move has not ended yet, successfully or not.
    pub(super) const fn is_under_way(&self) -> bool {
        !matches!(self.stage, Stage::Moved | Stage::Failed(_))
    }

    /// Whether vCPUs are stopped for the move.
    pub(super) const fn holds(&self) -> bool {
        self.was_running.is_some()
    }

    /// The state as the driver reports it.
    pub(super) fn shown(&self, percent: u32) -> DiskMove {
        let state = match &self.stage {
            Stage::Copying | Stage::Undoing(_) | Stage::Ending(_) => DiskMoveState::Copying(percent),
            Stage::Ready | Stage::Stopping => DiskMoveState::Ready,
            Stage::Standing { since_ms } => DiskMoveState::AtSwitchover { since_ms: *since_ms },
            Stage::Switching => DiskMoveState::Copying(100),
            Stage::Moved => DiskMoveState::Moved,
            Stage::Failed(why) => DiskMoveState::Failed(why.clone()),
        };
        DiskMove { disk: self.disk.clone(), path: self.path.clone(), state, stands: self.holds() }
    }

    fn job(&self) -> String {
        format!("move-{}", self.to)
    }
}

impl Owner {
    /// Begins to copy the disk with file `from`. Succeeds if the copy was begun before.
    pub(super) async fn move_disk(
        &mut self,
        from: &Path,
        to: &LaunchDisk,
        max_mib_s: u64,
    ) -> Result<Answer, Fault> {
        if let Some(moving) = &self.record.moving {
            let is_same = moving.path == to.path;
            let busy = || Fault::Busy(format!("disk {} is being moved", moving.disk));
            return if is_same { Ok(Answer::Done) } else { Err(busy()) };
        }
        self.be_free_to_change()?;
        // QEMU cannot mirror a disk with a filter above it.
        self.drop_copy_before_write().await?;
        let node = self.node_at(from, to).await?;
        let moving = Moving {
            disk: to.name.clone(),
            path: to.path.clone(),
            shared: to.shared,
            to: beside(&node),
            from: node,
            was_running: None,
            stage: Stage::Copying,
        };
        (self.copied_percent, self.flushing) = (0, None);
        self.record.moving = Some(moving.clone());
        self.store(false).await?;
        if let Err(fault) = self.begin_copy(&moving, to, max_mib_s).await {
            // QEMU's message matters more than an error while cleaning up.
            let cleared = self.clear_move(&moving, &moving.to).await;
            self.note(cleared);
            return Err(fault);
        }
        Ok(Answer::Done)
    }

    /// The block node of the disk with this file.
    async fn node_at(&self, file: &Path, like: &LaunchDisk) -> Result<String, Fault> {
        let nodes = self.block_nodes().await?;
        let (path, found) = (file.display(), nodes.iter().find(|node| block_nodes::is_of_disk(node, file)));
        let name = found.and_then(|node| node["node-name"].as_str()).map(str::to_owned);
        name.ok_or_else(|| Fault::Refused(format!("the VM does not use {path} for disk {}", like.name)))
    }

    async fn begin_copy(&mut self, moving: &Moving, to: &LaunchDisk, max_mib_s: u64) -> Result<(), Fault> {
        self.pass_password(to, &moving.to).await?;
        let access = self.pass_disk(to, false).await?;
        for part in block_nodes::mirror_target(to, &moving.to, &access) {
            self.qmp.run("blockdev-add", part).await?;
        }
        // The guest does not notice if the new file cannot be written. It is not slowed down by the speed limit either, since its
        // own writes go to both files at once. After an error the job stops instead of ending, because it has to end as in `cancel`.
        let job = json!({
            "job-id": moving.job(), "device": moving.from, "target": moving.to, "sync": "full",
            "copy-mode": "write-blocking", "on-source-error": "stop", "on-target-error": "stop",
            "auto-dismiss": false, "speed": max_mib_s << 20, "buf-size": IN_FLIGHT_BYTES,
        });
        self.qmp.run("blockdev-mirror", job).await?;
        Ok(())
    }

    async fn copy_job(&self, moving: &Moving) -> Result<Option<CopyJob>, Fault> {
        let Some(job) = self.job_in("query-jobs", "id", moving).await? else { return Ok(None) };
        let mut copy = CopyJob::read(&job);
        if matches!(job["status"].as_str(), Some("paused" | "standby")) {
            let job = self.job_in("query-block-jobs", "device", moving).await?;
            copy.halt = job.as_ref().and_then(|job| halt(job["io-status"].as_str()?));
        }
        Ok(Some(copy))
    }

    /// The entry of the copy in one of QEMU's two lists of jobs.
    async fn job_in(&self, list: &str, key: &str, moving: &Moving) -> Result<Option<Value>, Fault> {
        let jobs = self.qmp.run(list, json!({})).await?;
        let id = moving.job();
        Ok(jobs.as_array().into_iter().flatten().find(|job| job[key] == id.as_str()).cloned())
    }

    /// Takes all steps that the state of QEMU allows.
    pub(super) async fn advance_move(&mut self) -> Result<(), Fault> {
        while let Some(moving) = self.record.moving.clone().filter(Moving::is_under_way) {
            if self.is_flushing() {
                return Ok(());
            }
            let copy = self.copy_job(&moving).await?;
            let next = match &moving.stage {
                Stage::Copying => self.step_copying(copy.as_ref()),
                Stage::Ready | Stage::Standing { .. } => broken(copy.as_ref()),
                Stage::Stopping => self.step_move_stopping(&moving).await?,
                Stage::Switching => self.step_move_switching(&moving, copy.as_ref()).await?,
                Stage::Undoing(why) => {
                    let has_ended = copy.is_none_or(|copy| copy.end.is_some());
                    let is_over = has_ended || self.cancel_copy(&moving).await?;
                    is_over.then(|| Stage::Ending(why.clone()))
                }
                Stage::Ending(why) => {
                    let has_ended = copy.is_none_or(|copy| copy.end.is_some());
                    has_ended.then(|| Stage::Failed(why.clone()))
                }
                Stage::Moved | Stage::Failed(_) => None,
            };
            let Some(next) = next else { return Ok(()) };
            tracing::debug!(vm = %self.record.vm, disk = %moving.disk, ?next, "moving a disk");
            self.enter(next).await?;
        }
        Ok(())
    }

    async fn enter(&mut self, stage: Stage) -> Result<(), Fault> {
        if let Some(moving) = &mut self.record.moving {
            moving.stage = stage;
        }
        // Only a later agent needs this record. If the host crashes, the guest is gone too.
        Ok(self.store(false).await?)
    }

    fn step_copying(&mut self, copy: Option<&CopyJob>) -> Option<Stage> {
        match copy {
            Some(copy) if copy.end.is_none() && copy.halt.is_none() => {
                self.copied_percent = copy.percent;
                copy.is_ready.then_some(Stage::Ready)
            }
            copy => broken(copy),
        }
    }

    async fn step_move_stopping(&mut self, moving: &Moving) -> Result<Option<Stage>, Fault> {
        let runs = self.running;
        if let Some(moving) = &mut self.record.moving {
            moving.was_running = moving.was_running.or(Some(runs));
        }
        self.store(false).await?;
        let deadline = Instant::now() + EQUAL_DEADLINE;
        loop {
            self.qmp.run("stop", json!({})).await?;
            self.running = false;
            match self.copy_job(moving).await? {
                Some(copy) if copy.is_equal && copy.halt.is_none() => break,
                copy => {
                    if let Some(undoing) = broken(copy.as_ref()) {
                        return Ok(Some(undoing));
                    }
                }
            }
            if Instant::now() > deadline {
                return Ok(Some(Stage::Undoing("the last writes were not copied in time".to_owned())));
            }
            // QEMU sends no event when both files are equal. Mostly they are at the first look.
            sleep(RETRY_EVERY).await;
        }
        // This second `stop` flushes what was copied since the first.
        self.qmp.run("stop", json!({})).await?;
        Ok(Some(Stage::Standing { since_ms: now_ms() }))
    }

    async fn step_move_switching(
        &mut self,
        moving: &Moving,
        copy: Option<&CopyJob>,
    ) -> Result<Option<Stage>, Fault> {
        match copy {
            Some(CopyJob { end: Some(None), .. }) => {
                self.use_copy(moving);
                self.let_go_on().await?;
                let measured = self.measure_disks().await;
                self.note(measured);
                Ok(Some(Stage::Moved))
            }
            Some(CopyJob { end: None, halt: None, is_ready, .. }) => {
                if *is_ready {
                    // If an agent died in between, this is sent twice, with the same effect. An error means that the job is about to end.
                    let _ = self.qmp.run("job-complete", json!({ "id": moving.job() })).await;
                }
                Ok(None)
            }
            copy => Ok(broken(copy)),
        }
    }

    /// Records that the guest's device uses the new block node.
    fn use_copy(&mut self, moving: &Moving) {
        let key = pci::key(&DeviceName::Disk(moving.disk.clone()));
        if let Some(taken) = self.record.pci.taken.get_mut(&key) {
            taken.node = Some(moving.to.clone());
        }
        self.record.local_disks.retain(|(_, local)| *local != moving.disk);
        self.record.disk_bytes.remove(&moving.disk);
        self.record.shared_disks.retain(|(_, shared)| *shared != moving.disk);
        let disks = if moving.shared { &mut self.record.shared_disks } else { &mut self.record.local_disks };
        disks.push((moving.to.clone(), moving.disk.clone()));
    }

    /// Resumes the guest if it was stopped for the move.
    async fn let_go_on(&mut self) -> Result<(), Fault> {
        if self.record.moving.as_ref().is_some_and(|moving| moving.was_running == Some(true)) {
            self.qmp.run("cont", json!({})).await?;
            self.running = true;
        }
        if let Some(moving) = &mut self.record.moving {
            moving.was_running = None;
        }
        Ok(())
    }

    /// Waits until QEMU has completed the switch or the cancellation.
    async fn settle_move(&mut self) -> Result<(), Fault> {
        let deadline = Instant::now() + COMMAND_DEADLINE;
        // Subscribed before the first look, so that no change after it is missed. The main loop of the owner gets these events too.
        let mut news = self.events.resubscribe();
        loop {
            self.advance_move().await?;
            let stage = self.record.moving.as_ref().map(|moving| &moving.stage);
            let is_switching = match stage {
                Some(Stage::Switching) => true,
                Some(Stage::Undoing(_) | Stage::Ending(_)) => false,
                _ => return Ok(()),
            };
            if Instant::now() > deadline {
                let why = match self.is_flushing() {
                    true => "copied disk data is still being written to its storage",
                    false => "QEMU has not finished a disk copy yet",
                };
                return Err(Fault::Busy(why.to_owned()));
            }
            if is_switching {
                // The guest is stopped meanwhile, so this must not take longer than necessary.
                job_changes(&mut news).await;
            } else {
                sleep(RETRY_EVERY).await;
            }
        }
    }

    /// Restarts the time since which the guest is stopped. A new agent gets as much time as the last one to find out which file counts.
    pub(super) fn stand_anew(&mut self) {
        if let Some(Moving { stage: Stage::Standing { since_ms }, .. }) = &mut self.record.moving {
            *since_ms = now_ms();
        }
    }

    /// Stops the guest, so that both files get the same content.
    pub(super) async fn hold_for_disk(&mut self) -> Result<Answer, Fault> {
        match self.record.moving.as_ref().map(|moving| moving.stage.clone()) {
            Some(Stage::Ready) => self.enter(Stage::Stopping).await?,
            Some(Stage::Copying) => return Err(Fault::Busy("the disk is still being copied".to_owned())),
            Some(_) => {}
            None => return Err(Fault::Refused("none of its disks is being moved".to_owned())),
        }
        self.advance_move().await?;
        Ok(Answer::Done)
    }

    /// Has the guest use the new file.
    pub(super) async fn switch_disk(&mut self) -> Result<Answer, Fault> {
        match self.record.moving.as_ref().map(|moving| moving.stage.clone()) {
            Some(Stage::Standing { .. }) => self.enter(Stage::Switching).await?,
            Some(Stage::Switching | Stage::Moved) => {}
            _ => return Err(Fault::Refused("none of its disks has been copied".to_owned())),
        }
        self.settle_move().await?;
        match self.record.moving.as_ref().map(|moving| &moving.stage) {
            Some(Stage::Failed(why)) => Err(Fault::Refused(why.clone())),
            _ => Ok(Answer::Done),
        }
    }

    /// Cancels the copy, unless the guest uses the new file, and forgets the move.
    pub(super) async fn end_disk_move(&mut self) -> Result<Answer, Fault> {
        let stage = self.record.moving.as_ref().map(|moving| &moving.stage);
        if matches!(stage, Some(Stage::Copying | Stage::Ready | Stage::Stopping | Stage::Standing { .. })) {
            self.enter(Stage::Undoing("cancelled".to_owned())).await?;
        }
        self.settle_move().await?;
        self.let_go_on().await?;
        let Some(moving) = self.record.moving.clone() else { return Ok(Answer::Done) };
        let rest = if moving.stage == Stage::Moved { &moving.from } else { &moving.to };
        self.clear_move(&moving, rest).await?;
        Ok(Answer::Done)
    }

    /// Removes the job and the block nodes of the file that is not used. `rest` is the upper one.
    async fn clear_move(&mut self, moving: &Moving, rest: &str) -> Result<(), Fault> {
        // It does not exist if QEMU refused to begin the copy.
        let _ = self.qmp.run("job-dismiss", json!({ "id": moving.job() })).await;
        for part in [rest.to_owned(), block_nodes::file_node(rest)] {
            self.remove_node(&part).await?;
        }
        self.drop_password(rest).await?;
        self.record.moving = None;
        // Only a later agent needs this, as in `enter`.
        Ok(self.store(false).await?)
    }
}

/// Waits until QEMU reports a change of a job, but not for long.
async fn job_changes(news: &mut Receiver<Event>) {
    let heard = async {
        // An error means that events were missed, or that none will follow. The next look tells.
        while news.recv().await.is_ok_and(|event| event.name != "JOB_STATUS_CHANGE") {}
    };
    // After a timeout the caller looks all the same.
    let _ = timeout(SWITCH_LOOK_EVERY, heard).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk that moves several times alternates between two names. Even with all prefixes and suffixes they are
    /// within QEMU's limit of 31 characters.
    #[test]
    fn a_copy_has_a_name_of_its_own() {
        let copy = beside("disk0");
        assert_eq!((copy.as_str(), beside(&copy).as_str()), ("disk0-b", "disk0"));
        let longest = block_nodes::file_node(&beside(&pci::plugged_node(u32::from(u16::MAX))));
        assert!(longest.len() < 32, "{longest}");
    }

    /// Only an event about a job ends the wait early, and it ends without one too.
    #[tokio::test(start_paused = true)]
    async fn a_job_is_heard() {
        let (qemu, mut news) = tokio::sync::broadcast::channel(4);
        let says = |name: &str| {
            let event = Event { name: name.to_owned(), data: Value::Null, at_ms: 0 };
            qemu.send(event).expect("somebody listens");
        };
        let began = Instant::now();
        says("STOP");
        says("JOB_STATUS_CHANGE");
        job_changes(&mut news).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        says("STOP");
        job_changes(&mut news).await;
        assert!(began.elapsed() >= SWITCH_LOOK_EVERY);
    }

    /// The job of a copy in all its states: running, ready, failed, and completed.
    #[test]
    fn a_job_is_read() {
        let read = |status: &str, done: u64, error: Option<&str>| {
            CopyJob::read(
                &json!({ "status": status, "current-progress": done, "total-progress": 8, "error": error }),
            )
        };
        let running = read("running", 4, None);
        assert!(!running.is_ready && running.end.is_none());
        assert_eq!(running.percent, 50);
        assert!(read("ready", 8, None).is_equal && !read("ready", 7, None).is_equal);
        assert_eq!(read("concluded", 8, None).end, Some(None));
        assert_eq!((halt("ok"), halt("nospace").is_some(), halt("failed").is_some()), (None, true, true));
        let full = CopyJob { halt: halt("nospace"), ..read("paused", 2, None) };
        assert!(matches!(broken(Some(&full)), Some(Stage::Undoing(why)) if why.contains("no space")));
        let failed = read("concluded", 4, Some("No space left on device"));
        assert_eq!(broken(Some(&failed)), Some(Stage::Undoing("No space left on device".to_owned())));
        assert_eq!(broken(Some(&running)), None);
    }
}
