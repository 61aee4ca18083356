//! Starts simulated guests, takes them over from an earlier agent, saves and restores them, and powers them off.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::capabilities::{Accel, DriverPower};
use dunlin_model::observed::EndCause;
use dunlin_model::vm::{DiskSource, VmSpec, Vnc, VncPort};
use dunlin_model::{Incarnation, VmId};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::record::{Memory, RECORD_VERSION, Record, Saving, SimCdrom, SimDisk, State, content};
use super::table::{Entry, Host, Table, failed, now_ms};
use super::{SimDriver, console, free, receive, refused};
use crate::error::DriverErrorKind;
use crate::files::{ThisMachine, rename_durably};
use crate::hypervisor::{DriverResult, Launch, LaunchMode};

/// Ports for automatic displays, beginning with that of display 0.
const VNC_PORTS: std::ops::RangeInclusive<u16> = 5900..=65_535;
/// Maximum boot time, ms. A longer one is refused, since every verb has to end.
const BOOT_MS_MAX: u64 = 600_000;
/// Version of a file with saved memory.
const SAVED_VERSION: u32 = 1;

/// The content of a file with saved memory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Saved {
    version: u32,
    vm: VmId,
    mem_mib: u64,
    memory: Memory,
}

impl Saved {
    /// The current memory of a guest.
    pub(super) fn of(record: &Record, now: u64) -> Self {
        let memory = Memory { ran_ms: record.ran_ms(now), ..record.memory };
        Self { version: SAVED_VERSION, vm: record.vm, mem_mib: record.mem_mib, memory }
    }
}

impl SimDriver {
    /// Refuses a launch that needs a power which this host does not have.
    pub(super) fn powers_for(&self, launch: &Launch) -> DriverResult<()> {
        match launch.mode {
            LaunchMode::Boot => Ok(()),
            LaunchMode::Restore(_) => self.power(DriverPower::Save, "start"),
            LaunchMode::Incoming { ref terms, .. } => {
                self.power(DriverPower::Migrate, "start")?;
                if terms.tls.is_some() {
                    self.power(DriverPower::MigrateTls, "start over TLS")
                } else {
                    Ok(())
                }
            }
        }
    }

    /// Creates the record of a guest, unless it exists. Returns when the guest will have booted, if it has not.
    pub(super) fn launch(&self, launch: Launch) -> DriverResult<Option<u64>> {
        let host = &self.host;
        let mut table = host.table();
        if let Some(entry) = table.guests.get(&launch.vm)
            && let Some(done) = repeated(&entry.record, launch.incarnation)?
        {
            return Ok(done);
        }
        let sim = launch.spec.sim.clone().unwrap_or_default();
        if table.draw(&sim, launch.vm, launch.incarnation, "start") {
            return Err(failed("start", DriverErrorKind::Transient, "a simulated fault"));
        }
        let record = new_record(host, &table, launch)?;
        let ready_ms = match record.state {
            State::Booting { ready_ms, .. } => Some(ready_ms),
            _ => None,
        };
        let mut entry = Entry::new(record);
        let incoming = match &entry.record.state {
            State::Incoming { listen, .. } => Some(receive::bind(host, listen)?),
            _ => None,
        };
        if let Some((listener, bound)) = incoming {
            receive::await_source(host, &mut entry, listener, bound);
        }
        let (vm, incarnation) = (entry.record.vm, entry.record.incarnation);
        host.insert(&mut table, entry)
            .map_err(|e| failed("start", DriverErrorKind::Transient, e.to_string()))?;
        drop(table);
        if let Some(ready_ms) = ready_ms {
            boot_when_due(host, vm, incarnation, ready_ms);
        }
        Ok(ready_ms)
    }

    /// Stops the guest, waits as long as writing its memory would take, and writes the file.
    pub(super) async fn save_to(&self, vm: VmId, file: PathBuf) -> DriverResult<u64> {
        self.host.fault(vm, "save")?;
        let begun = self.host.change(vm, "save", |record, now| {
            if matches!(&record.state, State::Ended { cause: EndCause::Told, .. }) && file.is_file() {
                return Ok(None);
            }
            if !record.live() {
                return Err(failed("save", DriverErrorKind::NotFound, "its process is gone"));
            }
            free(record, "save")?;
            let sending = record.sending.as_ref().is_some_and(|sending| sending.stage.under_way());
            if sending || !matches!(record.state, State::Running | State::Paused) {
                return Err(refused("save", record));
            }
            // After a crash, an older file with this name would be taken for this one.
            remove(&file).map_err(|e| failed("save", DriverErrorKind::Refused, e.to_string()))?;
            let paused = record.state == State::Paused;
            record.halt(now, State::Paused);
            record.saving = Some(Saving { file: file.clone(), paused });
            Ok(Some(record.clone()))
        })?;
        let (Some(record), _) = begun else {
            return length(&file).map_err(|e| failed("save", DriverErrorKind::Transient, e.to_string()));
        };
        let (report, done) = oneshot::channel();
        let task = self.host.spawn(finish_save(Arc::clone(&self.host), record, file, report));
        if let Some(entry) =
            self.host.table().guests.get_mut(&vm).filter(|entry| entry.record.saving.is_some())
        {
            entry.task = Some(task);
        }
        done.await.unwrap_or_else(|_| {
            Err(failed("save", DriverErrorKind::Refused, "it was destroyed while it was being saved"))
        })
    }
}

/// Runs in a task of its own, so that a save is completed even if nobody waits for it.
async fn finish_save(
    host: Arc<Host>,
    record: Record,
    file: PathBuf,
    report: oneshot::Sender<DriverResult<u64>>,
) {
    let write_ms = record.mem_mib.saturating_mul(1000) / host.config.bandwidth_mib_s.max(1);
    tokio::time::sleep(Duration::from_millis(write_ms)).await;
    let (vm, mem_mib, memory) = (record.vm, record.mem_mib, record.memory);
    let written = write_saved(&file, &Saved { version: SAVED_VERSION, vm, mem_mib, memory });
    let ended = host.change(vm, "save", |record, now| {
        let Some(saving) = record.saving.take() else {
            return Err(failed("save", DriverErrorKind::Refused, "it is not being saved any more"));
        };
        match &written {
            Ok(_) => record.end(now, EndCause::Told, "saved"),
            Err(_) if !saving.paused => record.run(now),
            Err(_) => {}
        }
        Ok(())
    });
    let result = ended.and_then(|_| {
        written.map_err(|e| failed("save", DriverErrorKind::Refused, format!("{}: {e}", file.display())))
    });
    if result.is_err() {
        // The guest may still run, so there must be no file from which it could be started again.
        let _ = remove(&file);
    }
    // The caller may have given up.
    let _ = report.send(result);
}

/// Whether a start is needed: `None` if so. Otherwise this incarnation has a process, and the result is when it will
/// have booted, or `None` inside if it has. An error if an existing process or an older one rules this start out.
fn repeated(record: &Record, incarnation: Incarnation) -> DriverResult<Option<Option<u64>>> {
    let refuse = |kind, problem: String| Err(failed("start", kind, problem));
    if incarnation < record.incarnation {
        let problem = format!("incarnation {incarnation} is older than {} seen here", record.incarnation);
        return refuse(DriverErrorKind::Refused, problem);
    }
    match &record.state {
        State::Ended { .. } if incarnation > record.incarnation => Ok(None),
        State::Ended { .. } => {
            refuse(DriverErrorKind::Refused, format!("incarnation {incarnation} has ended here"))
        }
        _ if incarnation > record.incarnation => {
            refuse(DriverErrorKind::Busy, format!("incarnation {} still has a process", record.incarnation))
        }
        State::Booting { ready_ms, .. } => Ok(Some(Some(*ready_ms))),
        _ => Ok(Some(None)),
    }
}

/// Refuses a guest for which this host has no accelerator or not enough memory, or whose boot takes too long.
fn refuse_unfit(host: &Host, table: &Table, spec: &VmSpec, boot_ms: u64) -> DriverResult<()> {
    let refuse = |problem: String| failed("start", DriverErrorKind::Refused, problem);
    if !spec.accel.allows(Accel::Simulated) {
        return Err(refuse(format!("accelerator {:?} is not available", spec.accel)));
    }
    if boot_ms > BOOT_MS_MAX {
        return Err(refuse(format!("boot_ms is {boot_ms}; at most {BOOT_MS_MAX}")));
    }
    let used_mib: u64 = live(table).map(|record| record.mem_mib).sum();
    if used_mib + spec.mem_mib > host.config.mem_mib {
        let free_mib = host.config.mem_mib.saturating_sub(used_mib);
        return Err(refuse(format!(
            "cannot allocate {} MiB of memory: {free_mib} MiB are free",
            spec.mem_mib
        )));
    }
    Ok(())
}

/// The memory and state of a new process, by where its memory comes from.
fn memory_and_state(host: &Host, launch: &Launch, boot_ms: u64) -> DriverResult<(Memory, State)> {
    let first = Memory { content: content(launch.vm, launch.incarnation, 1), boots: 1, ran_ms: 0 };
    let booting = State::Booting { ready_ms: now_ms() + boot_ms, paused: launch.paused };
    Ok(match &launch.mode {
        LaunchMode::Boot => (first, booting),
        LaunchMode::Restore(file) => {
            let refuse =
                |e: io::Error| failed("start", DriverErrorKind::Refused, format!("{}: {e}", file.display()));
            (read_saved(file, launch.vm, launch.spec.mem_mib).map_err(refuse)?, booting)
        }
        LaunchMode::Incoming { listen, terms } => {
            let listen = if listen.is_empty() { &host.config.listen } else { listen }.clone();
            let peer = terms.tls.as_ref().map(|tls| tls.peer.clone());
            (first, State::Incoming { listen, receiving: false, peer })
        }
    })
}

/// The record of a new process.
fn new_record(host: &Host, table: &Table, launch: Launch) -> DriverResult<Record> {
    let spec = &launch.spec;
    let sim = spec.sim.clone().unwrap_or_default();
    let boot_ms = sim.boot_ms_of(launch.incarnation.0);
    refuse_unfit(host, table, spec, boot_ms)?;
    let vnc = spec.vnc.as_ref().map(|vnc| display(table, vnc)).transpose()?;
    let (memory, state) = memory_and_state(host, &launch, boot_ms)?;
    let nics = (0..launch.nics.len()).collect();
    let cdroms = launch.cdroms.into_iter().map(|drive| SimCdrom { name: drive.name, medium: drive.medium });
    let disks = launch.disks.iter().enumerate().map(|(index, disk)| SimDisk {
        name: disk.name.clone(),
        path: disk.path.clone(),
        bytes: disk_bytes(&disk.path, spec.disks.get(index).map(|disk| &disk.source)),
        shared: disk.shared,
        limits: spec.disks.get(index).map(|disk| disk.limits).unwrap_or_default(),
    });
    Ok(Record {
        version: RECORD_VERSION,
        vm: launch.vm,
        name: launch.name,
        incarnation: launch.incarnation,
        mem_mib: spec.mem_mib,
        disks: disks.collect(),
        cdroms: cdroms.collect(),
        nics,
        refitted: launch.layout.is_some(),
        sim,
        vnc,
        agent: spec.guest_agent.is_some(),
        state,
        ever_ran: false,
        memory,
        reboots: 0,
        running_since_ms: None,
        power_off_at_ms: None,
        reboot_on_shutdown: false,
        deaf: false,
        halted: None,
        mended: false,
        saving: None,
        sending: None,
    })
}

fn live(table: &Table) -> impl Iterator<Item = &Record> {
    table.guests.values().map(|entry| &entry.record).filter(|record| record.live())
}

/// An address for the display that no other guest here has.
fn display(table: &Table, vnc: &Vnc) -> DriverResult<String> {
    let listen = if vnc.listen.is_empty() { "127.0.0.1" } else { &vnc.listen };
    let ports = match vnc.port {
        VncPort::Auto => VNC_PORTS,
        VncPort::Fixed(port) => port..=port,
    };
    let address = |port| match listen.contains(':') {
        true => format!("[{listen}]:{port}"),
        false => format!("{listen}:{port}"),
    };
    let taken = |address: &String| live(table).any(|record| record.vnc.as_ref() == Some(address));
    let busy = || failed("start", DriverErrorKind::Busy, "the port of its display is taken");
    ports.map(address).find(|address| !taken(address)).ok_or_else(busy)
}

/// The size of a disk, bytes: that of its file, or if there is none, that in the spec.
fn disk_bytes(path: &Path, source: Option<&DiskSource>) -> u64 {
    match (length(path), source) {
        (Ok(bytes), _) => bytes,
        (Err(_), Some(DiskSource::EmptyMib(mib))) => mib << 20,
        (Err(_), _) => 0,
    }
}

/// Completes a boot. Does nothing if that was done before.
pub(super) fn boot(host: &Host, vm: VmId, incarnation: Incarnation) -> DriverResult<()> {
    host.change(vm, "start", |record, now| {
        match record.state {
            State::Booting { paused: true, .. } if record.incarnation == incarnation => {
                record.state = State::Paused;
            }
            State::Booting { ready_ms, .. } if record.incarnation == incarnation => {
                // The guest counts as running since this time, even if no process existed then.
                record.run(ready_ms.min(now));
            }
            _ => return Ok(()),
        }
        console::say(host, vm, &format!("boot {} of {}", record.memory.boots, record.name));
        Ok(())
    })?;
    Ok(())
}

fn boot_when_due(host: &Arc<Host>, vm: VmId, incarnation: Incarnation, ready_ms: u64) {
    let host_of_task = Arc::clone(host);
    host.spawn(async move {
        tokio::time::sleep(Duration::from_millis(ready_ms.saturating_sub(now_ms()))).await;
        if let Err(error) = boot(&host_of_task, vm, incarnation) {
            tracing::debug!(%vm, %error, "nothing to boot any more");
        }
    });
}

/// Powers off a guest after its power button was pressed. If it is paused then, it powers off when it next runs.
pub(super) fn power_off_when_due(host: &Arc<Host>, vm: VmId) {
    let due = |host: &Host| {
        let table = host.table();
        let record = &table.guests.get(&vm)?.record;
        record.power_off_at_ms.filter(|_| record.state == State::Running)
    };
    let Some(due_ms) = due(host) else { return };
    let host_of_task = Arc::clone(host);
    host.spawn(async move {
        tokio::time::sleep(Duration::from_millis(due_ms.saturating_sub(now_ms()))).await;
        let off = host_of_task.change(vm, "shutdown", |record, now| {
            if record.state == State::Running && record.power_off_at_ms == Some(due_ms) {
                record.power_off(now);
            }
            Ok(())
        });
        if let Err(error) = off {
            tracing::debug!(%vm, %error, "nothing to switch off any more");
        }
    });
}

/// Takes over the guests of an earlier process.
pub(super) fn adopt(host: &Arc<Host>) -> DriverResult<()> {
    let vms: Vec<VmId> = host.table().guests.keys().copied().collect();
    for vm in vms {
        host.change(vm, "open", |record, now| {
            let saved = record.saving.as_ref().is_some_and(|saving| saving.file.is_file());
            record.adopt(now, saved);
            Ok(())
        })?;
        let (state, incarnation) = {
            let table = host.table();
            let Some(entry) = table.guests.get(&vm) else { continue };
            (entry.record.state.clone(), entry.record.incarnation)
        };
        match state {
            State::Booting { ready_ms, .. } if ready_ms <= now_ms() => boot(host, vm, incarnation)?,
            State::Booting { ready_ms, .. } => boot_when_due(host, vm, incarnation, ready_ms),
            State::Running => power_off_when_due(host, vm),
            State::Incoming { listen, .. } => listen_again(host, vm, &listen)?,
            _ => {}
        }
    }
    Ok(())
}

/// Waits again for a migration that had not begun. The port is a new one.
fn listen_again(host: &Arc<Host>, vm: VmId, listen: &str) -> DriverResult<()> {
    match receive::bind(host, listen) {
        Ok((listener, bound)) => {
            if let Some(entry) = host.table().guests.get_mut(&vm) {
                receive::await_source(host, entry, listener, bound);
            }
            Ok(())
        }
        Err(error) => {
            let ended = host.change(vm, "open", |record, now| {
                record.end(now, EndCause::Died, &error.message);
                Ok(())
            });
            ended.map(drop)
        }
    }
}

pub(super) fn write_saved(file: &Path, saved: &Saved) -> io::Result<u64> {
    let mut fresh = file.as_os_str().to_owned();
    fresh.push(".tmp");
    fs::write(&fresh, serde_json::to_vec(saved)?)?;
    rename_durably(&ThisMachine, Path::new(&fresh), file)?;
    length(file)
}

fn read_saved(file: &Path, vm: VmId, mem_mib: u64) -> io::Result<Memory> {
    let bad = |problem: &str| io::Error::new(io::ErrorKind::InvalidData, problem);
    let saved: Saved = serde_json::from_slice(&fs::read(file)?)?;
    if saved.version != SAVED_VERSION {
        return Err(bad("not a version this driver reads"));
    }
    if saved.vm != vm || saved.mem_mib != mem_mib {
        return Err(bad("saved from another guest, or one with a different memory size"));
    }
    Ok(saved.memory)
}

fn length(file: &Path) -> io::Result<u64> {
    fs::metadata(file).map(|metadata| metadata.len())
}

pub(super) fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
