//! Starts guests, each with a task that owns it.
//!
//! The order matters after a crash: first the record is written, then the process is forked, its identity recorded, and the fact
//! that its vCPUs may have run; then `cont` lets them run. So if a record does not say `started`, its process has never run a guest.

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dunlin_model::causes::chain;
use dunlin_model::migration::Endpoint;
use dunlin_model::vm::Vnc;
use dunlin_model::{Incarnation, VmId};
use dunlin_program::unless_stalled;
use serde_json::json;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, timeout};

use super::agent::Agent;
use super::boot_order::BootOrder;
use super::confinement::{self, Confinement, cgroup};
use super::dirty::DirtyRate;
use super::fault::Fault;
use super::fd_sets::SetPaths;
use super::fork::{Forked, GuestFiles, NewProcess};
use super::lost_locks::LockWatch;
use super::origins::{self, Origins};
use super::owner::{Ask, Owner, State};
use super::pci::PciPorts;
use super::process::Process;
use super::qmp::{Event, Qmp, QmpError};
use super::record::{Record, STALE};
use super::save::failed;
use super::shared_folder::SharedFolder;
use super::{ASKS_MAX, DEATH_DEADLINE, GREETING_DEADLINE, Handle, START_DEADLINE, Site};
use super::{
    aio_events, ceph_key, change_log, command, display_port, emulator, fast_path, incoming, machine, save,
};
use crate::error::DriverErrorKind::{Busy, Refused};
use crate::hypervisor::{Launch, LaunchMode};
use crate::run_dir::{RecordError, RunDir};
use crate::{DriverError, on_own_thread};
use dunlin_model::vm::addresses::disk_key;

/// How long a failed process may take to end, so that its log is complete.
const LAST_WORDS_DEADLINE: Duration = Duration::from_secs(2);
/// Longest time for QEMU to prepare the memory of a guest. At 4 s for each GiB, that is enough for 16 TiB.
const PREPARATION_MAX: Duration = Duration::from_secs(24 * 3600);
/// Part of QEMU's message about a disk that it cannot lock (its block/file-posix.c). A program that deletes a
/// snapshot, perhaps on another host, locks the disk for a moment only.
const IS_TAKEN: &str = "Is another process using the image";

/// What the owner of a guest will have, before it exists.
#[derive(Debug)]
pub(super) struct PendingOwner {
    site: Arc<Site>,
    pub(super) dir: RunDir,
    anchor: Arc<File>,
    pub(super) asks: mpsc::Receiver<Ask>,
    pub(super) state: watch::Sender<State>,
    pub(super) process: Arc<OnceLock<Arc<Process>>>,
    dirty: Arc<DirtyRate>,
    agent: Arc<Agent>,
}

/// Prepares the folder of a guest that is to be started, and returns what the driver and the owner need.
pub(super) fn pending(
    site: &Arc<Site>,
    vm: VmId,
    incarnation: Incarnation,
) -> Result<(Handle, PendingOwner), RecordError> {
    let dir = RunDir::new(&site.config.dir, vm);
    dir.prepare(STALE)?;
    pending_in(site, dir, incarnation)
}

/// The same for a folder that exists.
pub(super) fn pending_in(
    site: &Arc<Site>,
    dir: RunDir,
    incarnation: Incarnation,
) -> Result<(Handle, PendingOwner), RecordError> {
    let (to_owner, asks) = mpsc::channel(ASKS_MAX);
    let (state, seen) = watch::channel(State::Coming);
    let anchor = Arc::new(dir.anchor()?);
    let process = Arc::<OnceLock<Arc<Process>>>::default();
    let dirty = Arc::<DirtyRate>::default();
    let handle = Handle {
        incarnation,
        dir: dir.clone(),
        anchor: Arc::clone(&anchor),
        asks: to_owner,
        state: seen,
        process: Arc::clone(&process),
        agent: Arc::default(),
        dirty: Arc::clone(&dirty),
    };
    let agent = Arc::clone(&handle.agent);
    Ok((handle, PendingOwner { site: Arc::clone(site), dir, anchor, asks, state, process, dirty, agent }))
}

impl PendingOwner {
    pub(super) fn monitor(&self) -> PathBuf {
        self.dir.socket("qmp.sock", &self.anchor)
    }

    pub(super) fn taken_by(
        self,
        record: Record,
        process: Arc<Process>,
        wire: (Qmp, broadcast::Receiver<Event>),
    ) -> Owner {
        let monitor = self.monitor();
        let Self { site, dir, asks, state, anchor, dirty, agent, .. } = self;
        let (qmp, events) = wire;
        Owner {
            display_port: None,
            site,
            dir,
            monitor,
            anchor,
            agent,
            record,
            process,
            qmp,
            events,
            asks,
            state,
            running: false,
            arrived: false,
            resumed_at_ms: None,
            halted: None,
            on_trial: false,
            locks: LockWatch::default(),
            closes_files_on_resume: false,
            sending: None,
            save: None,
            served: None,
            released: false,
            snapshot: None,
            copied_percent: 0,
            flushing: None,
            origins: Origins::default(),
            dirty,
            at_end: Vec::new(),
        }
    }
}

/// Starts a guest and then runs its owner. If the start fails, nothing of the guest is left.
pub(super) async fn bring_up(pending: PendingOwner, launch: Launch) {
    let begun = std::time::Instant::now();
    let (dir, state, slot) = (pending.dir.clone(), pending.state.clone(), Arc::clone(&pending.process));
    let mut paths = SetPaths::default();
    match unless_stalled(START_DEADLINE, || Some(slot.get()?.id.pid), come_up(pending, &launch, &mut paths))
        .await
    {
        Ok(Ok(owner)) => {
            let took_ms = begun.elapsed().as_millis();
            tracing::info!(vm = %launch.vm, incarnation = %launch.incarnation, took_ms, "guest is up");
            owner.publish();
            // Stored durably only now. If the host crashes before, the record is lost, but so is the process.
            if let Err(e) = owner.store(true).await {
                tracing::warn!(vm = %launch.vm, error = %chain(&e), "could not store the record of a started guest");
            }
            // It keeps the origins open.
            drop(launch);
            owner.run().await;
        }
        failed => {
            let fault = match failed {
                Ok(Err(fault)) => fault,
                _ => Fault::Refused(format!(
                    "the start has timed out: it has made no progress for {} s",
                    START_DEADLINE.as_secs()
                )),
            };
            let mut error = clean_up(&dir, slot.get(), fault).await;
            error.message = paths.put_into(&error.message);
            state.send_replace(State::Failed(error));
        }
    }
}

/// Removes everything that a failed start has made. If QEMU died, the error gets its messages.
async fn clean_up(dir: &RunDir, process: Option<&Arc<Process>>, fault: Fault) -> DriverError {
    let mut error = fault.of("start");
    if let Some(process) = process {
        let closed = matches!(fault, Fault::Qmp(QmpError::Closed(_)));
        let end = if closed { timeout(LAST_WORDS_DEADLINE, process.gone()).await.ok() } else { None };
        process.kill();
        // If it cannot be killed, it keeps the lock in its folder, by which it is found again.
        let _ = timeout(DEATH_DEADLINE, process.gone()).await;
        if closed {
            let words = dir.words("qemu.log");
            error.kind = if words.contains(IS_TAKEN) { Busy } else { Refused };
            error.message =
                if words.is_empty() { format!("QEMU ended: {}", end.unwrap_or_default()) } else { words };
        }
    }
    // The folder is kept if the process still holds its lock.
    if dir.lock().is_ok_and(|lock| lock.is_some())
        && let Err(e) = dir.remove()
    {
        tracing::warn!(error = %chain(&e), "could not remove the folder of a failed start");
    }
    error
}

/// Sets `paths` to those of the files that the process gets.
async fn come_up(pending: PendingOwner, launch: &Launch, paths: &mut SetPaths) -> Result<Owner, Fault> {
    let mut record = new_record(launch)?;
    let machine = machine::choose(&pending.site, launch, &mut record.pci).await?;
    change_log::drop_unsafe(&launch.disks).await;
    let support = confinement::support(&pending.site).await;
    let (program, _) = emulator::for_guest(&pending.site, launch.spec.arch()).await?;
    let binary = if program == support.program { &pending.site.config.binary } else { program }.to_owned();
    let mut launch = launch.clone();
    let confinement = Confinement::new(support, launch.vm).map_err(failed("cannot confine", &binary))?;
    record.uid = confinement.uid();
    for disk in &mut launch.disks {
        ceph_key::add(disk).await?;
    }
    let events = aio_events::promise(fast_path::of(&pending.site).await.aio, machine.io_threads);
    // Opened before the fork, which cannot be cancelled and would hang on a network share that does not answer.
    let files = GuestFiles::open(&launch, events.aio).await?;
    *paths = files.sets.paths();
    let (mut origins, folder) = (Origins::default(), SharedFolder::of(&pending.dir, &record));
    for (disk, origin) in &launch.origins {
        origins::write_map(&folder, disk, Arc::clone(origin))
            .await
            .map_err(failed("cannot write to", &folder.path))?;
        origins.serve(&folder, disk, Arc::clone(origin)).map_err(failed("cannot listen in", &folder.path))?;
    }
    let new = NewProcess {
        dir: pending.dir.clone(),
        anchor: Arc::clone(&pending.anchor),
        binary: binary.clone(),
        program: program.to_owned(),
        confinement,
        launch: launch.clone(),
        record: record.clone(),
        machine,
        files,
    };
    // On its own thread, since the share may have stopped answering meanwhile.
    let forked = on_own_thread(move || Ok(new.fork())).await.map_err(failed("cannot start", &binary))??;
    let cgroup = support.cgroup.clone();
    let mut owner = connect(pending, record, forked, cgroup).await?;
    owner.origins = origins;
    owner.set_up(&launch).await?;
    Ok(owner)
}

/// Records a process that was forked, moves it into a cgroup below `cgroup`, and waits for its monitor.
async fn connect(
    pending: PendingOwner,
    mut record: Record,
    Forked { process, monitor, tpm_pid }: Forked,
    cgroup: Option<PathBuf>,
) -> Result<Owner, Fault> {
    let process = Arc::new(process.owned());
    let _ = pending.process.set(Arc::clone(&process));
    record.process = Some(process.id.clone());
    // Not durable: this is for a crash of the agent. A crash of the host also ends the process.
    pending.dir.store(&record, false)?;
    monitor.set_nonblocking(true).map_err(|e| QmpError::Closed(e.to_string()))?;
    let monitor = tokio::net::UnixStream::from_std(monitor).map_err(|e| QmpError::Closed(e.to_string()))?;
    let name = record.cgroup_name();
    let pids: Vec<u32> = [process.id.pid].into_iter().chain(tpm_pid).collect();
    // The kernel takes milliseconds for that, in which QEMU starts up.
    let enter = on_own_thread(move || cgroup.map_or(Ok(()), |parent| cgroup::enter(&parent, &name, &pids)));
    // Before it responds, QEMU pins the memory of a guest with a PCI device, and fills huge pages.
    let greeting = Qmp::over(monitor, Instant::now() + PREPARATION_MAX);
    let (entered, wire) =
        tokio::join!(enter, unless_stalled(GREETING_DEADLINE, || Some(process.id.pid), greeting));
    let wire = wire.map_err(|_| {
        Fault::NotYet(format!(
            "QEMU has timed out: it has made no progress for {} s",
            GREETING_DEADLINE.as_secs()
        ))
    })??;
    if let Err(error) = entered {
        tracing::warn!(vm = %record.vm, %error, "the guest stays in the agent's cgroup");
    }
    Ok(pending.taken_by(record, process, wire))
}

/// The record of a process that is about to be started.
fn new_record(launch: &Launch) -> Result<Record, Fault> {
    Ok(Record {
        incoming: matches!(launch.mode, LaunchMode::Incoming { .. }),
        machine: launch.spec.machine,
        agent: launch.spec.guest_agent.is_some(),
        pci: PciPorts::of(launch).map_err(Fault::Refused)?,
        cpu_features: launch.cpu_features.clone(),
        cpu_tune: launch.spec.cpu_tune,
        local_disks: command::local_disks(launch),
        shared_disks: command::shared_disks(launch),
        viewed: command::viewed(launch),
        filling: launch.origins.keys().cloned().collect(),
        ..Record::new(launch.vm, launch.name.clone(), launch.incarnation, command::token(launch))
    })
}

impl Owner {
    /// Brings a QEMU that answers into the state that the launch asks for.
    async fn set_up(&mut self, launch: &Launch) -> Result<(), Fault> {
        if let Some(vnc) = &launch.spec.vnc {
            self.set_up_display(vnc).await?;
        }
        for (index, disk) in launch.spec.disks.iter().enumerate().filter(|(_, disk)| !disk.limits.is_none()) {
            self.limit(&command::node(index), disk.limits).await?;
        }
        for (index, _) in launch.spec.nics.iter().enumerate().filter(|(_, nic)| nic.link_down) {
            self.set_link(index, false).await?;
        }
        for drive in &launch.cdroms {
            self.change_medium(drive).await?;
        }
        if let Some(drive) = BootOrder::once(launch) {
            // QEMU has handed the order to the firmware already, and does so again at each reset (docs/system/bootindex.rst).
            let index = BootOrder::of(launch).index(&disk_key(drive));
            let usual = serde_json::json!({"path": command::drive_id(drive), "property": "bootindex", "value": index});
            self.qmp.run("qom-set", usual).await?;
        }
        if let Some(vcpus) = &self.record.pci.vcpus {
            self.plug_vcpus(&vcpus.taken).await?;
        }
        self.tune_cpu().await?;
        self.measure_disks().await?;
        self.note_board().await?;
        match &launch.mode {
            LaunchMode::Boot => {
                self.record_cpu(launch.spec.arch()).await?;
                self.arrived = true;
            }
            LaunchMode::Restore(file) => {
                save::restore(&self.qmp, file).await?;
                self.restored().await?;
            }
            LaunchMode::Incoming { listen, terms } => {
                let disks = self.record.local_disks.clone();
                let endpoint =
                    incoming::listen(&self.qmp, &self.shared_folder(), listen, &disks, terms).await?;
                self.record.endpoint =
                    Some(Endpoint { blank_disks: incoming::blank(&launch.disks).await, ..endpoint });
            }
        }
        let runs = !self.record.incoming && !launch.paused;
        (self.record.started, self.record.ever_ran) = (true, runs);
        self.store(false).await?;
        if runs {
            self.let_run().await?;
        } else {
            self.try_to_activate_disks().await;
        }
        Ok(())
    }

    /// Sets the password of the display, and records where it listens.
    async fn set_up_display(&mut self, vnc: &Vnc) -> Result<(), Fault> {
        if let Some(password) = &vnc.password {
            let secret = json!({ "protocol": "vnc", "password": password.expose() });
            self.qmp.run("set_password", secret).await?;
        }
        if let Some(address) = display_port::loopback(vnc) {
            self.record.display_port = Some(vnc.port);
            return self.open_display_port(address, vnc.port).await;
        }
        let answer = self.qmp.run("query-vnc", json!({})).await?;
        let text = |key: &str| answer[key].as_str().unwrap_or_default().to_owned();
        let (host, port) = (text("host"), text("service"));
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        self.record.vnc = Some(format!("{host}:{port}"));
        Ok(())
    }

    /// Asks for the sizes of the disks that a migration has to copy.
    pub(super) async fn measure_disks(&mut self) -> Result<(), Fault> {
        if self.record.local_disks.is_empty() {
            return Ok(());
        }
        let sizes = self.virtual_sizes().await?;
        let local = self.record.local_disks.iter();
        let told = local.filter_map(|(node, name)| Some((name.clone(), *sizes.get(node)?)));
        self.record.disk_bytes = told.collect();
        Ok(())
    }

    /// Waits until all memory was read from the file.
    async fn restored(&mut self) -> Result<(), Fault> {
        loop {
            let event = tokio::select! {
                _ = self.process.gone() => return Err(QmpError::Closed("QEMU ended".to_owned()).into()),
                event = self.events.recv() => event,
            };
            match event {
                Ok(event) if event.name == "MIGRATION" && event.data["status"] == "completed" => {
                    return Ok(());
                }
                Err(broadcast::error::RecvError::Closed) => {
                    return Err(QmpError::Closed("QEMU ended".to_owned()).into());
                }
                _ => {}
            }
            if self.status().await? != "inmigrate" {
                return Ok(());
            }
        }
    }
}
