//! The source of a simulated migration.
//!
//! ```text
//! Copying --(copied)--> AtSwitchover --(migrate_switch)--> Switching --(all written)--> Sent
//!    |                       |                                 +-------(write failed)--> Holding
//!    +---(failed, cancelled)-+---> Cancelled: the guest runs on
//! ```
//! Only numbers are sent, but it takes as long as if memory and disks were. Memory is copied in rounds at the given
//! speed, and in each round the guest writes to its memory at its dirty rate.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::VmId;
use dunlin_model::migration::{Endpoint, MigrationFigures, WhenStuck};
use dunlin_model::observed::SendProgress;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::launch;
use super::record::{Record, Sending, Stage, State};
use super::table::{Host, failed, now_ms};
use super::wire::{Frame, WIRE_VERSION};
use super::{SimDriver, free, refused};
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Terms};

/// How often progress is published, and a dead destination noticed, ms.
const SLICE_MS: u64 = 200;
const MIB: u64 = 1 << 20;
/// How much a guest is slowed down when a round was not enough, and at most, percent: as QEMU does.
const THROTTLE_STEP_PERCENT: u64 = 20;
const THROTTLE_MAX_PERCENT: u64 = 99;
/// How long the destination may take to accept the connection.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

impl SimDriver {
    /// The connection for a new migration. `None` if the guest is being sent there already.
    pub(super) async fn connect(&self, vm: VmId, endpoint: &Endpoint) -> DriverResult<Option<TcpStream>> {
        let underway = {
            let table = self.host.table();
            table.guests.get(&vm).and_then(|entry| sending_to(&entry.record, endpoint))
        };
        if let Some(verdict) = underway {
            return verdict.map(|()| None);
        }
        let address = address(&endpoint.memory)?;
        let refused = |e: std::io::Error| {
            failed("migrate_out", DriverErrorKind::Transient, format!("cannot reach {address}: {e}"))
        };
        match tokio::time::timeout(CONNECT_DEADLINE, TcpStream::connect(address)).await {
            Ok(connected) => connected.map(Some).map_err(refused),
            Err(_) => {
                Err(failed("migrate_out", DriverErrorKind::Deadline, format!("no answer from {address}")))
            }
        }
    }

    /// Sends the guest over this connection.
    pub(super) fn begin_sending(
        &self,
        vm: VmId,
        endpoint: Endpoint,
        terms: Terms,
        stream: TcpStream,
    ) -> DriverResult<()> {
        let ((attempt, started_ms), _) = self.change(vm, "migrate_out", |record, now| {
            if let Some(verdict) = sending_to(record, &endpoint) {
                return verdict.map(|()| (None, now));
            }
            free(record, "migrate_out")?;
            if !matches!(record.state, State::Running | State::Paused) {
                return Err(refused("migrate_out", record));
            }
            let attempt = record.sending.as_ref().map_or(1, |sending| sending.attempt + 1);
            let (incarnation, stage) = (record.incarnation, Stage::Copying);
            record.sending = Some(Sending { endpoint, attempt, incarnation, started_ms: now, stage });
            Ok((Some(attempt), now))
        })?;
        // Another call has begun the same migration meanwhile.
        let Some(attempt) = attempt else { return Ok(()) };
        let mut table = self.host.table();
        let Some(entry) = table.guests.get_mut(&vm) else { return Ok(()) };
        if entry.record.sending.as_ref().is_none_or(|sending| sending.attempt != attempt) {
            return Ok(());
        }
        let total_bytes = entry.record.mem_mib << 20;
        let disk_total_bytes = entry.record.disk_bytes();
        let dirty_mib_s = entry.record.phase(now_ms()).dirty_mib_s;
        let remaining_bytes = total_bytes;
        entry.progress = SendProgress {
            remaining_bytes,
            total_bytes,
            disk_total_bytes,
            dirty_mib_s,
            ..SendProgress::default()
        };
        let (word, switch) = oneshot::channel();
        let host = Arc::clone(&self.host);
        let sender = Sender { host, vm, stream, terms, switch, started_ms, attempt };
        entry.switch = Some(word);
        entry.task = Some(self.host.spawn(sender.run()));
        Ok(())
    }

    /// Continues a migration that is at the switch-over.
    pub(super) fn pass_switchover(&self, vm: VmId) -> DriverResult<()> {
        self.change(vm, "migrate_switch", |record, _| match record.sending.as_mut() {
            Some(sending) => match sending.stage {
                Stage::AtSwitchover => {
                    sending.stage = Stage::Switching;
                    Ok(())
                }
                Stage::Switching | Stage::Sent(_) => Ok(()),
                _ => Err(refused("migrate_switch", record)),
            },
            None => Err(refused("migrate_switch", record)),
        })?;
        // The rest may only be sent now that the record says so.
        let word = self.host.table().guests.get_mut(&vm).and_then(|entry| entry.switch.take());
        if let Some(word) = word {
            // An error means that the guest has ended, and the task with it.
            let _ = word.send(());
        }
        Ok(())
    }

    /// Cancels a migration.
    pub(super) fn call_off(&self, vm: VmId) -> DriverResult<()> {
        self.change(vm, "migrate_cancel", |record, now| {
            match record.sending.as_ref().map(|sending| &sending.stage) {
                None | Some(Stage::Cancelled(_)) => Ok(()),
                Some(Stage::Copying | Stage::AtSwitchover) => {
                    record.call_off(now, "cancelled");
                    Ok(())
                }
                Some(_) => Err(refused("migrate_cancel", record)),
            }
        })?;
        launch::power_off_when_due(&self.host, vm);
        Ok(())
    }
}

/// Whether the guest is being sent already or was: success if to this endpoint, `Busy` if to another one.
fn sending_to(record: &Record, endpoint: &Endpoint) -> Option<DriverResult<()>> {
    let sending = record.sending.as_ref()?;
    match &sending.stage {
        Stage::Cancelled(_) => None,
        Stage::Holding(_) => Some(Err(refused("migrate_out", record))),
        _ if sending.endpoint == *endpoint => Some(Ok(())),
        _ => {
            let problem = format!("it is being migrated to {}", sending.endpoint.memory);
            Some(Err(failed("migrate_out", DriverErrorKind::Busy, problem)))
        }
    }
}

/// A migration that is under way.
pub(super) struct Sender {
    pub(super) host: Arc<Host>,
    pub(super) vm: VmId,
    pub(super) stream: TcpStream,
    pub(super) terms: Terms,
    pub(super) switch: oneshot::Receiver<()>,
    pub(super) started_ms: u64,
    pub(super) attempt: u64,
}

impl Sender {
    /// Sends the guest, and records the result.
    pub(super) async fn run(mut self) {
        match self.copy().await {
            Ok(remaining_bytes) => self.finish(remaining_bytes).await,
            Err(why) => {
                self.record(&Stage::Copying, |record, now| record.call_off(now, &why));
                launch::power_off_when_due(&self.host, self.vm);
            }
        }
    }

    /// Changes the record, if this migration is still the current one and at `stage`. If the record cannot be written,
    /// the migration stays as it is, until the leader cancels it after a timeout.
    fn record(&self, stage: &Stage, step: impl FnOnce(&mut Record, u64)) -> bool {
        let changed = self.host.change(self.vm, "migrate_out", |record, now| {
            let mine = record.sending.as_ref();
            if mine.is_some_and(|sending| sending.attempt == self.attempt && sending.stage == *stage) {
                step(record, now);
                return Ok(());
            }
            Err(failed("migrate_out", DriverErrorKind::Refused, "the migration was cancelled"))
        });
        changed.inspect_err(|error| tracing::warn!(vm = %self.vm, %error, "a migration is stuck")).is_ok()
    }

    /// Copies the guest while it runs, then stops it. Returns how much memory is left, bytes.
    async fn copy(&mut self) -> Result<u64, String> {
        let (mem_bytes, disk_bytes) = self.greet().await?;
        self.host.fault(self.vm, "copy").map_err(|e| e.message)?;
        self.pass(disk_bytes, |progress, sent| progress.disk_bytes += sent).await?;
        let remaining_bytes = self.copy_memory(mem_bytes).await?;
        self.progress(|progress| progress.remaining_bytes = remaining_bytes);
        let stopped = self.record(&Stage::Copying, |record, now| {
            let paused = record.state == State::Paused;
            record.halt(now, State::Outgoing { paused });
            record.sending.iter_mut().for_each(|sending| sending.stage = Stage::AtSwitchover);
        });
        if stopped {
            Ok(remaining_bytes)
        } else {
            Err("it was cancelled, or its record could not be written".to_owned())
        }
    }

    /// Sends the hello. Returns how much memory and disk data have to be copied, bytes.
    async fn greet(&mut self) -> Result<(u64, u64), String> {
        let (hello, mem_bytes, disk_bytes) = {
            let table = self.host.table();
            let record = &table.guests.get(&self.vm).ok_or("the guest is gone")?.record;
            let (vm, incarnation, mem_mib) = (record.vm, record.incarnation, record.mem_mib);
            let shown = self.terms.tls.as_ref().map(|tls| tls.name.clone());
            let hello = Frame::Hello { version: WIRE_VERSION, vm, incarnation, mem_mib, shown };
            (hello, record.mem_mib * MIB, record.disk_bytes())
        };
        self.write(&hello).await?;
        Ok((mem_bytes, disk_bytes))
    }

    /// Copies memory in rounds, each with what the guest wrote in the last one, until the rest fits into the downtime.
    /// Returns the rest, bytes.
    async fn copy_memory(&mut self, mem_bytes: u64) -> Result<u64, String> {
        let mut remaining_bytes = mem_bytes;
        loop {
            self.progress(|progress| progress.remaining_bytes = remaining_bytes);
            let round_ms = self.pass(remaining_bytes, |progress, sent| {
                progress.transferred_bytes += sent;
                progress.remaining_bytes = progress.remaining_bytes.saturating_sub(sent);
            });
            let round_ms = round_ms.await?;
            let (running, written_mib_s) = self.writes()?;
            let pace_percent = 100 - self.progress(|progress| progress.passes += 1).throttle_percent;
            let dirty_mib_s = written_mib_s * pace_percent / 100;
            let dirtied = dirty_mib_s.saturating_mul(MIB).saturating_mul(round_ms) / 1000;
            let left_bytes = if running { dirtied.min(mem_bytes) } else { 0 };
            if left_bytes > 0 && left_bytes >= remaining_bytes {
                self.stuck(dirty_mib_s)?;
            }
            // With post-copy, the rest of the memory is fetched when the guest runs on the destination, so it adds nothing to the downtime.
            let is_fetched =
                left_bytes >= remaining_bytes && self.terms.limits.when_stuck == WhenStuck::PostCopy;
            remaining_bytes = if is_fetched { 0 } else { left_bytes };
            self.host.fault(self.vm, "copy").map_err(|e| e.message)?;
            if self.time_ms(remaining_bytes) <= self.terms.limits.downtime_ms {
                return Ok(remaining_bytes);
            }
        }
    }

    /// Decides what happens when a round has left as much as the one before.
    fn stuck(&self, dirty_mib_s: u64) -> Result<(), String> {
        match self.terms.limits.when_stuck {
            WhenStuck::Throttle => {
                self.progress(|progress| {
                    progress.throttle_percent =
                        (progress.throttle_percent + THROTTLE_STEP_PERCENT).min(THROTTLE_MAX_PERCENT);
                });
                Ok(())
            }
            WhenStuck::GiveUp => {
                let sent_mib_s = self.bandwidth_mib_s();
                Err(format!("the guest writes {dirty_mib_s} MiB/s, and {sent_mib_s} MiB/s are sent"))
            }
            WhenStuck::PostCopy => Ok(()),
        }
    }

    /// Waits for the order to switch, then sends the rest.
    async fn finish(mut self, remaining_bytes: u64) {
        let stopped_ms = now_ms();
        // An error means that this migration cannot be switched any more.
        if (&mut self.switch).await.is_err() {
            return;
        }
        let sent = self.send_rest(remaining_bytes).await;
        let ended_ms = now_ms();
        self.progress(|progress| {
            progress.transferred_bytes += remaining_bytes;
            progress.remaining_bytes = 0;
        });
        let progress = {
            let table = self.host.table();
            table.guests.get(&self.vm).map(|entry| entry.progress).unwrap_or_default()
        };
        let stage = match sent {
            Ok(()) => Stage::Sent(MigrationFigures {
                stopped_at_ms: stopped_ms,
                downtime_ms: ended_ms.saturating_sub(stopped_ms),
                total_ms: ended_ms.saturating_sub(self.started_ms),
                transferred_bytes: progress.transferred_bytes,
                disk_bytes: progress.disk_bytes,
                passes: progress.passes,
                dirty_mib_s: progress.dirty_mib_s,
                sent_mib_s: self.bandwidth_mib_s(),
                throttle_percent: progress.throttle_percent,
            }),
            Err(why) => Stage::Holding(why),
        };
        self.record(&Stage::Switching, |record, _| {
            if let Some(sending) = &mut record.sending {
                sending.stage = stage;
            }
        });
    }

    async fn send_rest(&mut self, remaining_bytes: u64) -> Result<(), String> {
        self.pause_ms(self.time_ms(remaining_bytes)).await?;
        let (memory, powering_off) = {
            let table = self.host.table();
            let record = &table.guests.get(&self.vm).ok_or("the guest is gone")?.record;
            (record.memory, record.power_off_at_ms.is_some())
        };
        let fault = self.host.fault(self.vm, "switch");
        let bytes = Frame::Switch { memory, powering_off }.encode().map_err(|e| e.to_string())?;
        if let Err(fault) = fault {
            // Only half of the frame is sent, so that the destination sees a broken stream.
            let half = bytes.get(..bytes.len() / 2).unwrap_or_default();
            self.stream.write_all(half).await.map_err(|e| e.to_string())?;
            return Err(fault.message);
        }
        self.stream.write_all(&bytes).await.map_err(|e| e.to_string())
    }

    /// Waits as long as sending `bytes` takes, and publishes the progress. Returns the time, ms.
    async fn pass(
        &mut self,
        bytes: u64,
        count: impl Fn(&mut dunlin_model::observed::SendProgress, u64),
    ) -> Result<u64, String> {
        let slice_bytes = (self.bandwidth_mib_s() * MIB * SLICE_MS / 1000).max(1);
        let (mut left, mut passed_ms) = (bytes, 0);
        while left > 0 {
            let sent = left.min(slice_bytes);
            let slice_ms = self.time_ms(sent);
            self.pause_ms(slice_ms).await?;
            left -= sent;
            passed_ms += slice_ms;
            let progress = self.progress(|progress| count(progress, sent));
            let memory_bytes = progress.transferred_bytes;
            self.write(&Frame::Progress { memory_bytes, disk_bytes: progress.disk_bytes }).await?;
            if now_ms().saturating_sub(self.started_ms) > self.terms.limits.longest_s() * 1000 {
                return Err(format!(
                    "gave up after {} s: the guest writes memory too fast",
                    self.terms.limits.longest_s()
                ));
            }
        }
        Ok(passed_ms)
    }

    /// Sleeps, unless the destination closes the connection. It never sends anything.
    async fn pause_ms(&mut self, ms: u64) -> Result<(), String> {
        let mut byte = [0];
        tokio::select! {
            biased;
            read = self.stream.read(&mut byte) => Err(match read {
                Ok(0) => "the destination closed the stream".to_owned(),
                Ok(_) => "unexpected data from the destination".to_owned(),
                Err(error) => error.to_string(),
            }),
            () = tokio::time::sleep(Duration::from_millis(ms)) => Ok(()),
        }
    }

    async fn write(&mut self, frame: &Frame) -> Result<(), String> {
        let bytes = frame.encode().map_err(|e| e.to_string())?;
        self.stream.write_all(&bytes).await.map_err(|e| e.to_string())
    }

    fn progress(
        &self,
        step: impl FnOnce(&mut dunlin_model::observed::SendProgress),
    ) -> dunlin_model::observed::SendProgress {
        let mut table = self.host.table();
        let Some(entry) = table.guests.get_mut(&self.vm) else { return Default::default() };
        step(&mut entry.progress);
        self.host.tell(entry);
        entry.progress
    }

    /// Whether the guest runs, and how fast it writes to its memory, MiB/s.
    fn writes(&self) -> Result<(bool, u64), String> {
        let table = self.host.table();
        let record = &table.guests.get(&self.vm).ok_or("the guest is gone")?.record;
        Ok((matches!(record.state, State::Running), record.phase(now_ms()).dirty_mib_s))
    }

    fn bandwidth_mib_s(&self) -> u64 {
        let host_mib_s = self.host.config.bandwidth_mib_s.max(1);
        if self.terms.limits.bandwidth_mib_s == 0 {
            host_mib_s
        } else {
            host_mib_s.min(self.terms.limits.bandwidth_mib_s)
        }
    }

    fn time_ms(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(1000).div_ceil(self.bandwidth_mib_s() * MIB)
    }
}

/// The address in `tcp:ADDRESS:PORT`.
pub(super) fn address(memory: &str) -> Result<&str, crate::DriverError> {
    memory.strip_prefix("tcp:").ok_or_else(|| {
        failed(
            "migrate_out",
            DriverErrorKind::Refused,
            format!("endpoint {memory:?} is not tcp:ADDRESS:PORT"),
        )
    })
}
