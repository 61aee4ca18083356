//! The simulated hypervisor of the driver `test`: a guest consists of a record and the clock, but behaves like a real one.
//!
//! The records are in a folder, one per guest, so guests go on when the process that simulates them ends. A running guest needs no
//! thread and no task, and thousands fit into one process. A migration is a real TCP stream between two drivers. It breaks when the
//! agent at either end dies; what then happens to the guest is in [`record`]. Disks and displays are only recorded, never created.
//!
//! Entry point: [`SimDriver::open`].

mod agent;
mod config;
mod console;
#[cfg(test)]
mod crash_tests;
mod device;
mod fault;
mod halt;
mod launch;
mod receive;
mod record;
mod send;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower};
use dunlin_model::guest::{AgentCommand, GuestFacts, Program, Ran};
use dunlin_model::migration::Endpoint;
use dunlin_model::observed::{EndCause, Sample};
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::vm::{Arch, HaltCause};
use dunlin_model::{Incarnation, VmId};
use tokio::sync::broadcast;

use crate::error::{DriverError, DriverErrorKind};
use crate::hypervisor::{
    Adjustment, Device, DeviceName, DriverResult, Guest, Hypervisor, Launch, Notice, SnapshotDisk,
    SnapshotParts, Terms,
};
use crate::picture;
pub use config::SimConfig;
pub use record::Memory;
use record::{Record, Saving, State};
use table::{Host, failed, now_ms};

/// How long a guest takes to power off after it was asked to, ms.
const POWER_OFF_MS: u64 = 50;

/// An event that a test causes in a guest, without a verb of the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Injection {
    /// The guest powers off. It has to be running.
    PowerOff,
    /// The guest's kernel panics, and the process ends. It has to be running.
    Panic,
    /// The process is killed.
    Die,
    /// Sets whether the guest ignores its power button.
    IgnorePowerButton(bool),
    /// The guest is halted. It has to be running. A cause that is about disks lasts until [`Injection::RepairDisks`].
    Halt(HaltCause),
    /// The disks of the guest work again. It runs when it is next resumed.
    RepairDisks,
}

/// The driver of one simulated host. To drop it is like killing an agent: guests stay as they are on disk.
#[derive(Debug)]
pub struct SimDriver {
    host: Arc<Host>,
    /// Keeps other drivers from using the folder.
    _lock: File,
}

impl Drop for SimDriver {
    fn drop(&mut self) {
        self.host.close();
    }
}

impl SimDriver {
    /// Takes over the guests in `config.dir`. Fails if another driver uses the folder, or if a record cannot be read.
    pub async fn open(config: SimConfig) -> DriverResult<Self> {
        let lock = config.lock()?;
        let host = Host::load(config).map_err(|e| failed("open", DriverErrorKind::Refused, e.to_string()))?;
        launch::adopt(&host)?;
        Ok(Self { host, _lock: lock })
    }

    /// Causes an event in a guest.
    pub fn inject(&self, vm: VmId, injection: Injection) -> DriverResult<()> {
        inject(&self.host, vm, injection)
    }

    /// The current memory of a guest, by which a test recognises it. `None` if it has no process.
    #[must_use]
    pub fn memory(&self, vm: VmId) -> Option<Memory> {
        let table = self.host.table();
        let record = &table.guests.get(&vm)?.record;
        let ran_ms = record.ran_ms(now_ms());
        record.live().then_some(Memory { ran_ms, ..record.memory })
    }

    /// The settings with which the driver was opened.
    #[must_use]
    pub fn config(&self) -> &SimConfig {
        &self.host.config
    }

    fn power(&self, power: DriverPower, verb: &'static str) -> DriverResult<()> {
        if self.host.config.powers.contains(&power) {
            return Ok(());
        }
        Err(DriverError::unsupported(DriverName::Test, verb))
    }

    /// Changes a guest that has a process.
    fn change<T>(
        &self,
        vm: VmId,
        verb: &'static str,
        step: impl FnOnce(&mut Record, u64) -> DriverResult<T>,
    ) -> DriverResult<(T, Guest)> {
        self.host.fault(vm, verb)?;
        self.host.change(vm, verb, |record, now| {
            if !record.live() {
                return Err(failed(verb, DriverErrorKind::NotFound, "its process is gone"));
            }
            step(record, now)
        })
    }
}

#[async_trait]
impl Hypervisor for SimDriver {
    fn name(&self) -> DriverName {
        DriverName::Test
    }

    async fn probe(&self) -> DriverCapabilities {
        let evidence = "guests are records; nothing has to run".to_owned();
        DriverCapabilities {
            name: DriverName::Test,
            version: format!("simulated {}", env!("CARGO_PKG_VERSION")),
            accels: vec![AccelProbe { accel: Accel::Simulated, usable: true, evidence }],
            machines: Arch::ALL
                .iter()
                .flat_map(|arch| arch.facts().boards)
                .map(|board| board.as_str().to_owned())
                .collect(),
            cpu_models: BTreeSet::new(),
            powers: self.host.config.powers.clone(),
            away: String::new(),
            unconfined: String::new(),
            cpu_features: Default::default(),
            fallbacks: Vec::new(),
            cpu_tune_problem: String::new(),
            gaps: std::collections::BTreeSet::new(),
            emulators: Vec::new(),
        }
    }

    async fn list(&self) -> DriverResult<Vec<Guest>> {
        Ok(self.host.table().guests.values().map(table::Entry::guest).collect())
    }

    fn notices(&self) -> broadcast::Receiver<Notice> {
        self.host.notices.subscribe()
    }

    async fn makes_ends(&self) -> DriverResult<bool> {
        Ok(false)
    }

    async fn start(&self, launch: Launch) -> DriverResult<Guest> {
        self.powers_for(&launch)?;
        let (vm, incarnation) = (launch.vm, launch.incarnation);
        if let Some(ready_ms) = self.launch(launch)? {
            tokio::time::sleep(Duration::from_millis(ready_ms.saturating_sub(now_ms()))).await;
            launch::boot(&self.host, vm, incarnation)?;
        }
        let table = self.host.table();
        let entry = table.guests.get(&vm).filter(|entry| entry.record.live());
        entry
            .map(table::Entry::guest)
            .ok_or_else(|| failed("start", DriverErrorKind::Refused, "it was destroyed while starting"))
    }

    async fn shutdown(&self, vm: VmId) -> DriverResult<()> {
        self.power(DriverPower::Shutdown, "shutdown")?;
        let (_, guest) = self.change(vm, "shutdown", |record, now| {
            if !matches!(record.state, State::Running | State::Paused) {
                return Err(refused("shutdown", record));
            }
            if !record.deaf {
                record.power_off_at_ms.get_or_insert(now + POWER_OFF_MS);
            }
            Ok(())
        })?;
        launch::power_off_when_due(&self.host, guest.vm);
        Ok(())
    }

    async fn reboot_on_shutdown(&self, vm: VmId, reboot: bool) -> DriverResult<()> {
        self.power(DriverPower::Shutdown, "reboot_on_shutdown")?;
        let set = self.change(vm, "reboot_on_shutdown", |record, _| {
            record.reboot_on_shutdown = reboot;
            Ok(())
        });
        set.map(drop)
    }

    async fn reset(&self, vm: VmId) -> DriverResult<()> {
        self.power(DriverPower::Reset, "reset")?;
        self.change(vm, "reset", |record, _| {
            free(record, "reset")?;
            if !matches!(record.state, State::Running | State::Paused) {
                return Err(refused("reset", record));
            }
            record.reboot();
            Ok(())
        })?;
        console::say(&self.host, vm, "reset");
        Ok(())
    }

    async fn destroy(&self, vm: VmId) -> DriverResult<()> {
        self.host.fault(vm, "destroy")?;
        let ended = self.host.change(vm, "destroy", |record, now| {
            if record.live() {
                match halt::crash(record) {
                    Some(words) => record.end(now, EndCause::Died, &words),
                    None => record.end(now, EndCause::Told, "destroyed"),
                }
            }
            Ok(())
        });
        match ended {
            Err(error) if error.kind == DriverErrorKind::NotFound => Ok(()),
            ended => ended.map(drop),
        }
    }

    async fn forget(&self, vm: VmId) -> DriverResult<()> {
        let mut table = self.host.table();
        let Some(entry) = table.guests.get(&vm) else { return Ok(()) };
        if entry.record.live() {
            return Err(refused("forget", &entry.record));
        }
        // The record is deleted last, so that an interrupted call can be repeated.
        for kind in ["console", "guest"] {
            match std::fs::remove_file(self.host.file(vm, kind)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(failed("forget", DriverErrorKind::Transient, error.to_string()));
                }
                _ => {}
            }
        }
        table.guests.remove(&vm);
        Ok(())
    }

    async fn erase(&self, vm: VmId) -> DriverResult<()> {
        match std::fs::remove_file(self.host.file(vm, "log")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(failed("erase", DriverErrorKind::Transient, error.to_string()))
            }
            _ => Ok(()),
        }
    }

    async fn pause(&self, vm: VmId) -> DriverResult<Guest> {
        self.power(DriverPower::Pause, "pause")?;
        let paused = self.change(vm, "pause", |record, now| {
            free(record, "pause")?;
            let handed_back = record.handed_back();
            match &mut record.state {
                State::Booting { paused, .. } => *paused = true,
                State::Paused => {}
                State::Running | State::Arrived => record.halt(now, State::Paused),
                State::Outgoing { .. } if handed_back => {
                    record.sending = None;
                    record.state = State::Paused;
                }
                _ => return Err(refused("pause", record)),
            }
            Ok(())
        });
        paused.map(|(_, guest)| guest)
    }

    async fn resume(&self, vm: VmId) -> DriverResult<Guest> {
        let resumed = self.change(vm, "resume", |record, now| {
            free(record, "resume")?;
            let handed_back = record.handed_back();
            match &mut record.state {
                State::Booting { paused, .. } => *paused = false,
                State::Running => {}
                State::Paused => return halt::go_on(record, now),
                State::Arrived => record.run(now),
                State::Outgoing { .. } if handed_back => {
                    record.sending = None;
                    record.run(now);
                }
                _ => return Err(refused("resume", record)),
            }
            Ok(())
        });
        let (_, guest) = resumed?;
        launch::power_off_when_due(&self.host, vm);
        Ok(guest)
    }

    async fn plug(&self, vm: VmId, device: Device) -> DriverResult<()> {
        self.power(DriverPower::HotPlug, "plug")?;
        let plugged = self.change(vm, "plug", |record, _| {
            free(record, "plug")?;
            device::plug(record, &device).then_some(()).ok_or_else(|| refused("plug", record))
        });
        plugged.map(drop)
    }

    async fn unplug(&self, vm: VmId, device: DeviceName) -> DriverResult<()> {
        self.power(DriverPower::HotPlug, "unplug")?;
        let unplugged = self.change(vm, "unplug", |record, _| {
            free(record, "unplug")?;
            device::unplug(record, &device).then_some(()).ok_or_else(|| refused("unplug", record))
        });
        unplugged.map(drop)
    }

    async fn ping_guest(&self, vm: VmId) -> DriverResult<()> {
        self.power(DriverPower::GuestAgent, "ping_guest")?;
        agent::ask(&self.host, vm, "ping_guest", |_| Ok(()))
    }

    async fn guest_facts(&self, vm: VmId) -> DriverResult<GuestFacts> {
        self.power(DriverPower::GuestAgent, "guest_facts")?;
        agent::ask(&self.host, vm, "guest_facts", |entry| Ok(agent::facts(&entry.record)))
    }

    async fn freeze(&self, vm: VmId) -> DriverResult<u32> {
        self.power(DriverPower::GuestAgent, "freeze")?;
        agent::ask(&self.host, vm, "freeze", |entry| Ok(agent::freeze(entry)))
    }

    async fn thaw(&self, vm: VmId) -> DriverResult<bool> {
        self.power(DriverPower::GuestAgent, "thaw")?;
        agent::ask(&self.host, vm, "thaw", |entry| Ok(agent::thaw(entry)))
    }

    async fn run_in_guest(&self, vm: VmId, program: Program) -> DriverResult<Ran> {
        self.power(DriverPower::GuestAgent, "run_in_guest")?;
        agent::ask(&self.host, vm, "run_in_guest", |_| agent::run(&program))
    }

    async fn agent_command(&self, vm: VmId, command: AgentCommand) -> DriverResult<String> {
        self.power(DriverPower::GuestAgent, "agent_command")?;
        agent::ask(&self.host, vm, "agent_command", |entry| agent::command(&entry.record, &command.name))
    }

    async fn screenshot(&self, vm: VmId) -> DriverResult<Vec<u8>> {
        self.power(DriverPower::Screenshot, "screenshot")?;
        let (has_display, _) = self.change(vm, "screenshot", |record, _| Ok(record.vnc.is_some()))?;
        match has_display {
            true => Ok(picture::encode(64, 48, &[0; 64 * 48 * 3]).expect("it is as large as it says")),
            false => Err(failed("screenshot", DriverErrorKind::Refused, "it has no display")),
        }
    }

    async fn adjust(&self, vm: VmId, adjustment: Adjustment) -> DriverResult<()> {
        let power = match adjustment {
            Adjustment::DiskBytes(..) => DriverPower::GrowDisk,
            Adjustment::Medium(_) => DriverPower::ChangeMedium,
            Adjustment::Link(..)
            | Adjustment::CpuTune(_)
            | Adjustment::Cpus(_)
            | Adjustment::MemoryMib(_) => DriverPower::HotPlug,
            Adjustment::DiskLimits(..) => DriverPower::LimitDisk,
        };
        self.power(power, "adjust")?;
        let adjusted = self.change(vm, "adjust", |record, _| {
            free(record, "adjust")?;
            let done = device::adjust(record, &adjustment);
            done.map_err(|why| failed("adjust", DriverErrorKind::Refused, why))
        });
        adjusted.map(drop)
    }

    async fn adopt_incarnation(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<()> {
        let adopted = self.change(vm, "adopt_incarnation", |record, _| {
            if incarnation < record.incarnation {
                let problem = format!("it already has incarnation {}, which is higher", record.incarnation);
                return Err(failed("adopt_incarnation", DriverErrorKind::Refused, problem));
            }
            record.incarnation = incarnation;
            Ok(())
        });
        adopted.map(drop)
    }

    async fn save(&self, vm: VmId, file: PathBuf) -> DriverResult<u64> {
        self.power(DriverPower::Save, "save")?;
        self.save_to(vm, file).await
    }

    async fn take_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<SnapshotSize> {
        self.power(DriverPower::Snapshot, "take_snapshot")?;
        self.keep_snapshot(vm, parts).await
    }

    async fn revert(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        self.power(DriverPower::Snapshot, "revert")?;
        self.revert_to(vm, &parts)
    }

    async fn drop_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        self.power(DriverPower::Snapshot, "drop_snapshot")?;
        self.remove_snapshot(vm, &parts)
    }

    /// A simulated guest never writes, so its disks are always as they were.
    async fn check_snapshot_disk(&self, vm: VmId, _: SnapshotDisk) -> DriverResult<()> {
        self.host.fault(vm, "check_snapshot_disk")
    }

    async fn migrate_out(&self, vm: VmId, endpoint: Endpoint, terms: Terms) -> DriverResult<()> {
        self.power(DriverPower::Migrate, "migrate_out")?;
        if terms.tls.is_some() {
            self.power(DriverPower::MigrateTls, "migrate_out over TLS")?;
        }
        if !endpoint.disks.is_empty() {
            self.power(DriverPower::MigrateStorage, "migrate_out")?;
        }
        match self.connect(vm, &endpoint).await? {
            Some(stream) => self.begin_sending(vm, endpoint, terms, stream),
            None => Ok(()),
        }
    }

    async fn migrate_switch(&self, vm: VmId) -> DriverResult<()> {
        self.power(DriverPower::Migrate, "migrate_switch")?;
        self.pass_switchover(vm)
    }

    async fn migrate_cancel(&self, vm: VmId) -> DriverResult<()> {
        self.power(DriverPower::Migrate, "migrate_cancel")?;
        self.call_off(vm)
    }

    fn serial_log(&self, vm: VmId) -> PathBuf {
        self.host.file(vm, "log")
    }

    fn console(&self, vm: VmId) -> DriverResult<(PathBuf, PathBuf)> {
        self.power(DriverPower::Console, "console")?;
        if !self.host.table().guests.contains_key(&vm) {
            return Err(failed("console", DriverErrorKind::NotFound, format!("no guest {vm}")));
        }
        console::open(&self.host, vm)
            .map_err(|e| failed("console", DriverErrorKind::Transient, e.to_string()))?;
        Ok((self.host.file(vm, "console"), self.host.file(vm, "log")))
    }

    async fn sample(&self) -> DriverResult<Vec<Sample>> {
        let now = now_ms();
        let table = self.host.table();
        let live = table.guests.values().map(|entry| &entry.record).filter(|record| record.live());
        let sample = |record: &Record| Sample {
            vm: record.vm,
            cpu_ms: record.sim.cpu_ms(record.ran_ms(now)),
            wait_ms: 0,
            rss_mib: record.mem_mib,
            dirty_mib_s: Some(record.phase(now).dirty_mib_s),
            stalls: Default::default(),
        };
        Ok(live.map(sample).collect())
    }
}

/// Refuses if the guest is being saved.
fn free(record: &Record, verb: &'static str) -> DriverResult<()> {
    match &record.saving {
        Some(Saving { file, .. }) => {
            Err(failed(verb, DriverErrorKind::Busy, format!("it is being saved to {}", file.display())))
        }
        None => Ok(()),
    }
}

fn refused(verb: &'static str, record: &Record) -> DriverError {
    let stage = record.sending.as_ref().map(|sending| format!(", sending {:?}", sending.stage));
    let problem = format!("not while it is {:?}{}", record.state, stage.unwrap_or_default());
    failed(verb, DriverErrorKind::Refused, problem)
}

fn inject(host: &Host, vm: VmId, injection: Injection) -> DriverResult<()> {
    let happened = host.change(vm, "inject", |record, now| {
        let running = record.state == State::Running;
        match injection {
            Injection::PowerOff if running => record.power_off(now),
            Injection::Panic if running => record.end(now, EndCause::Died, "the guest's kernel panicked"),
            Injection::Die if record.live() => record.end(now, EndCause::Died, "the process was killed"),
            Injection::IgnorePowerButton(deaf) if record.live() => record.deaf = deaf,
            Injection::Halt(cause) if running => halt::begin(record, cause, now),
            Injection::RepairDisks if record.live() => record.mended = true,
            _ => return Err(refused("inject", record)),
        }
        Ok(())
    });
    happened.map(drop)
}
