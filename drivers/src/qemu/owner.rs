//! The task that owns one guest. All its verbs and events pass through it, one at a time.
//!
//! [`Owner::look`] finds out the whole state from QEMU and the record. It is used after adoption, after a lost connection,
//! and when events were missed. Events only tell sooner what `look` would find out too, so none of them is needed.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::causes::chain;
use dunlin_model::observed::EndCause;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::dirty::{self, DirtyRate};
use super::fault::Fault;
use super::lost_locks::LockWatch;
use super::outgoing::Sending;
use super::process::Process;
use super::qmp::{Event, Qmp};
use super::record::Record;
use super::save::Save;
use super::shared_folder::SharedFolder;
use super::snapshot::SnapshotTask;
pub(super) use super::verb::{Answer, Ask, Reply, Verb};
use super::view::ending;
use super::{COMMAND_DEADLINE, Site, copy_before_write, display_port};
pub(super) use crate::guest_state::State;
use crate::hypervisor::{Halted, Notice};
use crate::run_dir::{RecordError, RunDir};

/// How often the progress of a copy is reported, and its state is checked in case an event was lost.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);
/// How long QEMU may take to write its caches to disk and end.
const QUIT_PATIENCE: Duration = Duration::from_secs(10);
/// How long a reset may take until the machine can run again. QEMU does it within one turn of its main loop.
const RESET_DEADLINE: Duration = Duration::from_secs(5);
/// Pause between attempts where QEMU sends no event to wait for.
pub(super) const RETRY_EVERY: Duration = Duration::from_millis(5);
/// Pause between attempts to connect to the monitor of a running process.
pub(super) const RECONNECT_EVERY: Duration = Duration::from_secs(1);

/// The owner of one guest with a process.
#[derive(Debug)]
pub(super) struct Owner {
    /// The port of the display. Dropped first, so that it is free when the next driver reaches the monitor.
    pub(super) display_port: Option<TcpListener>,
    pub(super) site: Arc<Site>,
    pub(super) dir: RunDir,
    pub(super) monitor: PathBuf,
    /// The guest's folder, kept open so that the path `monitor` works.
    pub(super) anchor: Arc<File>,
    pub(super) agent: Arc<super::agent::Agent>,
    pub(super) record: Record,
    pub(super) process: Arc<Process>,
    pub(super) qmp: Qmp,
    pub(super) events: broadcast::Receiver<Event>,
    pub(super) asks: mpsc::Receiver<Ask>,
    pub(super) state: watch::Sender<State>,
    /// Whether vCPUs run, as QEMU last said.
    pub(super) running: bool,
    /// Whether an incoming migration is complete.
    pub(super) arrived: bool,
    pub(super) resumed_at_ms: Option<u64>,
    /// Why vCPUs are stopped that no user has stopped.
    pub(super) halted: Option<Halted>,
    /// A guest that was halted by a disk has just been resumed, and may stop again at once. Its state is not published until that is known.
    pub(super) on_trial: bool,
    pub(super) locks: LockWatch,
    /// Files were to be closed while vCPUs were stopped.
    pub(super) closes_files_on_resume: bool,
    pub(super) sending: Option<Sending>,
    pub(super) save: Option<Save>,
    /// The client's end of the connection to the disk that is exported, so that it can be closed.
    pub(super) served: Option<std::os::unix::net::UnixStream>,
    /// The guest was released from management: the task ends without touching it.
    pub(super) released: bool,
    pub(super) snapshot: Option<SnapshotTask>,
    /// How much is copied of the disk that is being moved, percent.
    pub(super) copied_percent: u32,
    /// Writes the copied data to storage before the copy is cancelled.
    pub(super) flushing: Option<JoinHandle<io::Result<()>>>,
    /// How fast the guest writes to its memory, as last measured.
    pub(super) dirty: Arc<DirtyRate>,
    pub(super) origins: super::origins::Origins,
    /// Answers that are sent once the process has ended.
    pub(super) at_end: Vec<(Reply, Answer)>,
}

impl Owner {
    /// Runs until the process has ended or the driver is dropped.
    pub(super) async fn run(mut self) {
        let mut tick = interval(PROGRESS_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut measure = interval(dirty::EVERY);
        measure.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut room = interval(copy_before_write::ROOM_LOOK_EVERY);
        room.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_under_way = self.sending.as_ref().is_some_and(Sending::is_under_way)
                || self.save.is_some()
                || self.snapshot.is_some()
                || self.moves_disk();
            tokio::select! {
                // Verbs come first: a process that was told to end must not be taken for one that died.
                biased;
                ask = self.asks.recv() => match ask {
                    Some(ask) => {
                        self.take(ask).await;
                        if self.released {
                            return;
                        }
                    }
                    None => return,
                },
                end = self.process.gone() => return self.finish(&end).await,
                event = self.events.recv() => {
                    let heard = match event {
                        Ok(event) => self.hear(event).await,
                        Err(RecvError::Lagged(_)) => self.look().await,
                        Err(RecvError::Closed) => self.reconnect().await,
                    };
                    self.note(heard);
                }
                _ = measure.tick(), if self.running && !is_under_way => self.measure_dirty().await,
                _ = room.tick(), if self.record.copy_before_write.is_some() && !is_under_way => {
                    let spared = self.spare_room().await;
                    self.note(spared);
                }
                _ = tick.tick(), if is_under_way => {
                    let advanced = self.advance().await;
                    self.note(advanced);
                    self.publish();
                }
                // Last, because a guest can connect as often as it likes.
                viewer = display_port::accept(self.display_port.as_ref()) => {
                    let admitted = self.admit_viewer(viewer).await;
                    self.note(admitted);
                }
            }
        }
    }

    pub(super) fn shared_folder(&self) -> SharedFolder {
        SharedFolder::of(&self.dir, &self.record)
    }

    /// Logs a failure that no caller waits for. The next look finds the same problem again.
    pub(super) fn note(&self, result: Result<(), Fault>) {
        if let Err(e) = result {
            tracing::warn!(vm = %self.record.vm, error = %chain(&e), "guest");
        }
    }

    /// Publishes the state of the guest if it has changed.
    pub(super) fn publish(&self) {
        if self.on_trial {
            return;
        }
        let guest = self.guest();
        let changed = self.state.send_if_modified(|state| {
            let same = matches!(state, State::Up(known) if **known == guest);
            *state = State::Up(Box::new(guest.clone()));
            !same
        });
        if changed {
            // An error means that nobody listens. `list` returns the state.
            let _ = self.site.notices.send(Notice { guest });
        }
    }

    /// Writes the record without blocking other guests.
    pub(super) async fn store(&self, durable: bool) -> Result<(), RecordError> {
        let (dir, record) = (self.dir.clone(), self.record.clone());
        if !durable {
            return dir.store(&record, false);
        }
        tokio::task::spawn_blocking(move || dir.store(&record, true)).await.expect("the store does not panic")
    }

    async fn take(&mut self, Ask { verb, reply }: Ask) {
        let (name, changes_files) = (verb.name(), verb.changes_files());
        tracing::debug!(vm = %self.record.vm, verb = name, "asked");
        if let Err(fault) = self.prepare_for(&verb).await {
            // The caller may have given up.
            let _ = reply.send(Err(fault.of(name)));
            return;
        }
        let result = match verb {
            Verb::Save(file) => return self.save(file, reply).await,
            Verb::TakeSnapshot(parts) => return self.take_snapshot(&parts, reply).await,
            Verb::DropSnapshot(parts) => self.drop_snapshot(&parts).await,
            Verb::ChangeLogs(path) => self.logs_of(&path).await,
            Verb::ReadChangeLog(path, log) => self.read_log_of(&path, &log).await,
            Verb::DropChangeLogs(path, logs) => self.drop_logs_of(&path, &logs).await,
            Verb::ServeSnapshotDisk(tag, disk) => self.serve_snapshot_disk(&tag, &disk).await,
            Verb::Leave => self.leave().await,
            Verb::MigrateCancel => return self.cancel(reply).await,
            Verb::Destroy => self.destroy().await.map(|()| Answer::Done),
            // The guest has switched itself off meanwhile, and its process is about to end.
            Verb::Shutdown if self.record.ending.is_some() => Ok(Answer::Done),
            Verb::Shutdown => self.command("system_powerdown").await,
            Verb::Reset => self.command("system_reset").await,
            Verb::RebootOnShutdown(reboot) => self.set_reboot(reboot).await,
            Verb::Pause => self.pause().await.map(|()| self.answer()),
            Verb::Resume => self.resume().await.map(|()| self.answer()),
            Verb::AdoptIncarnation(incarnation) => self.adopt_incarnation(incarnation).await,
            Verb::MigrateOut(endpoint, terms) => self.migrate(endpoint, *terms).await.map(|()| Answer::Done),
            Verb::MigrateSwitch => self.switch().await.map(|()| Answer::Done),
            Verb::Plug(device, until) => self.plug(&device, until).await,
            Verb::Unplug(name) => self.unplug(&name).await,
            Verb::Release => self.release().await.map(|()| Answer::Done),
            Verb::Listens(_) => self.listens().await,
            Verb::Screenshot => self.screenshot().await.map(Answer::Picture),
            Verb::Press(press) => self.press_keys(&press).await.map(|()| Answer::Done),
            Verb::ReadMemory(range) => self.read_memory(range).await.map(Answer::Memory),
            Verb::Statistics => self.statistics().await.map(Answer::Statistics),
            Verb::Display => self.connect_display().await.map(Answer::Display),
            Verb::Adjust(adjustment) => self.adjust(&adjustment).await,
            Verb::MoveDisk(from, to, max_mib_s) => self.move_disk(&from, &to, max_mib_s).await,
            Verb::Fill(disk, origin, max_mib_s) => {
                self.fill(&disk, origin, max_mib_s).await.map(Answer::Fill)
            }
            Verb::HoldForDisk => self.hold_for_disk().await,
            Verb::SwitchDisk => self.switch_disk().await,
            Verb::EndDiskMove => self.end_disk_move().await,
        };
        let result = if changes_files { self.settle_files(result).await } else { result };
        self.publish();
        // The caller may have given up.
        let _ = reply.send(result.map_err(|fault| fault.of(name)));
    }

    /// Refuses a verb that is impossible for this process, and activates the disks for one that needs them.
    async fn prepare_for(&mut self, verb: &Verb) -> Result<(), Fault> {
        if self.record.adopted.is_some() && verb.needs_our_build() {
            let why = "it was adopted; this is only possible after it has been stopped and started again"
                .to_owned();
            return Err(Fault::Refused(why));
        }
        if verb.needs_disks() { self.activate_disks().await } else { Ok(()) }
    }

    fn answer(&self) -> Answer {
        Answer::Guest(Box::new(self.guest()))
    }

    /// Finds out the whole state of the guest from QEMU and the record.
    pub(super) async fn look(&mut self) -> Result<(), Fault> {
        if let Some(cause) = self.record.ending {
            return self.end(cause).await;
        }
        self.keep_when_off(true).await?;
        let status = self.status().await?;
        self.arrived = status != "inmigrate";
        match status.as_str() {
            "shutdown" => return self.powered_off().await,
            "guest-panicked" => return self.panicked().await,
            _ => {}
        }
        if self.is_starved().await? {
            return self.starve().await;
        }
        if self.record.disk_bytes.is_empty() {
            // An earlier agent, which started the guest, did not ask for the sizes.
            self.measure_disks().await?;
        }
        self.note_board().await?;
        self.record_size().await?;
        self.end_reading().await?;
        self.look_at_sending();
        self.look_at_save();
        self.resume_snapshot();
        self.advance().await?;
        self.try_to_activate_disks().await;
        self.publish();
        Ok(())
    }

    pub(super) async fn hear(&mut self, event: Event) -> Result<(), Fault> {
        tracing::debug!(vm = %self.record.vm, name = event.name, data = %event.data, "event from QEMU");
        match event.name.as_str() {
            "STOP" => {
                self.running = false;
                self.stopped(event.at_ms);
                self.status().await?;
            }
            "RESUME" => {
                self.running = true;
                self.resumed_at_ms = Some(event.at_ms);
                self.resumed_by_itself().await?;
                self.status().await?;
                self.catch_up_clock().await;
                if self.closes_files_on_resume {
                    self.close_unused_files().await?;
                }
            }
            "DEVICE_DELETED" => return self.record_size().await,
            "VSERPORT_CHANGE" if event.data["open"] == true => self.bring_added_online().await,
            "BLOCK_IO_ERROR" => self.locks.note_error(&event.data),
            "WATCHDOG" => {
                tracing::warn!(vm = %self.record.vm, "the guest has stopped feeding its watchdog, which resets it");
            }
            "SUSPEND" => drop(self.status().await?),
            "WAKEUP" => {
                self.resumed_at_ms = Some(event.at_ms);
                self.status().await?;
            }
            "RESET" => {
                // Stored, because the caller that waits for a restart may be another process by then.
                self.record.reboots += 1;
                self.store(false).await?;
                // A guest that was halted may be resumed now.
                self.status().await?;
            }
            // A look may have noticed this already and restarted the guest. So what counts is whether it is off now.
            "SHUTDOWN" if is_power_off(&event.data) => {
                return if self.status().await? == "shutdown" { self.powered_off().await } else { Ok(()) };
            }
            // This process was started with the option to go on after a panic, for example to dump its memory.
            "GUEST_PANICKED" if event.data["action"] == "run" => return Ok(()),
            "GUEST_PANICKED" => return self.panicked().await,
            "MIGRATION" if event.data["status"] == "completed" && self.is_arriving() => {
                self.arrived = true;
            }
            "MIGRATION" if event.data["status"] == "postcopy-active" && self.is_arriving() => {
                self.arrived = self.is_machine_here().await?;
            }
            "MIGRATION" if event.data["status"] == "postcopy-paused" && self.is_starved().await? => {
                return self.starve().await;
            }
            "MIGRATION_PASS" => return self.passed(event.data["pass"].as_u64().unwrap_or(0)).await,
            "MIGRATION" | "JOB_STATUS_CHANGE" | "BLOCK_JOB_READY" | "BLOCK_JOB_ERROR" => {
                self.advance().await?;
            }
            _ => return Ok(()),
        }
        if self.is_arriving() && self.arrived {
            self.close_exports().await;
        }
        self.publish();
        Ok(())
    }

    /// Whether the guest is still arriving by migration. Once it has run here, it is a guest like any other.
    pub(super) fn is_arriving(&self) -> bool {
        self.record.incoming && !self.record.ever_ran
    }

    async fn advance(&mut self) -> Result<(), Fault> {
        if self.save.is_some() {
            return self.advance_save().await;
        }
        if self.snapshot.is_some() {
            return self.advance_snapshot().await;
        }
        if self.moves_disk() {
            return self.advance_move().await;
        }
        self.advance_sending().await
    }

    /// The guest has powered off: ends the process, or restarts the machine in it if [`Record::reboot_on_shutdown`] is set.
    async fn powered_off(&mut self) -> Result<(), Fault> {
        if !self.record.reboot_on_shutdown {
            return self.end(EndCause::GuestShutdown).await;
        }
        self.record.reboot_on_shutdown = false;
        self.store(false).await?;
        self.qmp.run("system_reset", json!({})).await?;
        // The reset happens in a later turn of QEMU's main loop. Until then QEMU refuses `cont`.
        let deadline = Instant::now() + RESET_DEADLINE;
        while let Err(e) = self.qmp.run("cont", json!({})).await {
            if Instant::now() > deadline {
                return Err(e.into());
            }
            sleep(RETRY_EVERY).await;
        }
        self.running = true;
        self.publish();
        Ok(())
    }

    async fn panicked(&mut self) -> Result<(), Fault> {
        self.end(EndCause::Died).await
    }

    /// Ends the process with `quit`, so that QEMU writes its caches to disk.
    pub(super) async fn end(&mut self, cause: EndCause) -> Result<(), Fault> {
        self.record.ending = Some(cause);
        let stored = self.store(false).await;
        let quit = async {
            self.qmp.run("quit", json!({})).await.ok();
            self.process.gone().await
        };
        if timeout(QUIT_PATIENCE, quit).await.is_err() {
            self.process.kill();
        }
        Ok(stored?)
    }

    /// The process has ended: stores and publishes the cause.
    async fn finish(mut self, end: &str) {
        self.display_port = None;
        let cause = self.record.ending.unwrap_or(EndCause::Died);
        let message = ending(&self.record, end, &self.dir);
        self.record.ended = Some((cause, message));
        if let Err(e) = self.store(true).await {
            tracing::warn!(vm = %self.record.vm, error = %chain(&e), "could not store the end of a guest");
        }
        self.publish();
        for (reply, answer) in self.at_end.drain(..) {
            // The caller may have given up.
            let _ = reply.send(Ok(answer));
        }
    }

    /// The connection to the monitor was closed, but the process may still run. Connects again, or returns when the process has ended.
    async fn reconnect(&mut self) -> Result<(), Fault> {
        loop {
            let connected = tokio::select! {
                _ = self.process.gone() => return Ok(()),
                connected = Qmp::connect(&self.monitor, Instant::now() + COMMAND_DEADLINE) => connected,
            };
            match connected {
                Ok((qmp, events)) => {
                    (self.qmp, self.events) = (qmp, events);
                    return self.look().await;
                }
                Err(e) => tracing::warn!(vm = %self.record.vm, error = %e, "cannot reach the monitor"),
            }
            if self.asks.is_closed() {
                return Ok(());
            }
            tokio::select! {
                _ = self.process.gone() => return Ok(()),
                () = sleep(RECONNECT_EVERY) => {}
            }
        }
    }
}

/// Whether a SHUTDOWN event means that the guest is off, as it is after a reset with `-no-reboot`. It is also sent when we end the process.
fn is_power_off(data: &Value) -> bool {
    let reason = data["reason"].as_str().unwrap_or_default();
    reason != "host-qmp-quit" && reason != "host-signal"
}
