//! Implements [`Hypervisor`] for QEMU. Most verbs are sent to the owner of the guest.

use std::path::PathBuf;

use async_trait::async_trait;
use dunlin_model::capabilities::{DriverCapabilities, DriverName};
use dunlin_model::causes::chain;
use dunlin_model::guest::{AgentCommand, GuestFacts, KeyPress, MemoryRange, Program, Ran};
use dunlin_model::migration::Endpoint;
use dunlin_model::observed::{EndCause, Sample};
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::statistics::GuestStatistics;
use dunlin_model::{Incarnation, VmId};
use tokio::sync::{broadcast, oneshot};
use tokio::time::timeout;

use super::confinement::cgroup;
use super::owner::{Answer, Ask, State, Verb};
use super::plug::PlugUntil;
use super::process::{Stat, waited_ms};
use super::{ABANDON_AFTER, DEATH_DEADLINE, KILL_PATIENCE, SAVE_DEADLINE, START_DEADLINE, VERB_DEADLINE};
use super::{
    Handle, Qemu, agent, another, copy_before_write, fail, firmware, firmware_state, foreign, probe, save,
    snapshot_copy,
};
use crate::error::DriverErrorKind;
use crate::hypervisor::{
    Adjustment, ChangeLog, Device, DeviceName, DriverResult, Duplex, Foreign, Guest, Hypervisor, Launch,
    LaunchDisk, Notice, OnPercent, Run, SnapshotDisk, SnapshotParts, SnapshotSource, Terms,
};
use crate::logs;
use crate::nbd::{Changes, NbdDisk};

/// Waits for the end of a process that was told to end.
pub(super) async fn wait_ended(verb: &'static str, handle: &Handle) -> DriverResult<()> {
    let mut state = handle.state.clone();
    let ended = state.wait_for(State::has_ended);
    match timeout(DEATH_DEADLINE, ended).await {
        // An error means that the owner is gone, which only happens when the runtime is shutting down.
        Ok(_) => Ok(()),
        Err(_) => Err(fail(verb, DriverErrorKind::Deadline, "the killed process still exists")),
    }
}

#[async_trait]
impl Hypervisor for Qemu {
    fn name(&self) -> DriverName {
        DriverName::Qemu
    }

    async fn probe(&self) -> DriverCapabilities {
        probe::probe(&self.site).await
    }

    async fn until_probe_is_outdated(&self) {
        super::findings::until_outdated(&self.site).await;
    }

    async fn list(&self) -> DriverResult<Vec<Guest>> {
        self.adopt("list").await?;
        Ok(self.guests().values().filter_map(Handle::guest).collect())
    }

    fn notices(&self) -> broadcast::Receiver<Notice> {
        self.site.notices.subscribe()
    }

    async fn foreign(&self) -> DriverResult<Vec<Foreign>> {
        self.adopt("foreign").await?;
        let mut found = foreign::list(&self.site).await.map_err(|fault| fault.of("foreign"))?;
        let guests = self.guests();
        found.retain(|found| !guests.contains_key(&found.vm));
        Ok(found)
    }

    async fn adopt(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<Guest> {
        Self::adopt(self, "adopt").await?;
        let known = self.guests().get(&vm).cloned();
        let handle = match known {
            Some(handle) => handle,
            None => {
                let handle = foreign::adopt(&self.site, vm, incarnation).await.map_err(|e| e.of("adopt"))?;
                self.guests().insert(vm, handle.clone());
                handle
            }
        };
        let refused = |why: String| Err(fail("adopt", DriverErrorKind::Refused, why));
        match handle.guest() {
            Some(guest) if guest.incarnation == incarnation && !handle.has_ended() => Ok(guest),
            Some(guest) => refused(format!("it is managed as incarnation {}", guest.incarnation)),
            None => refused("it is being started".to_owned()),
        }
    }

    async fn release(&self, vm: VmId) -> DriverResult<()> {
        self.adopt("release").await?;
        let Some(handle) = self.guests().get(&vm).cloned() else { return Ok(()) };
        if handle.has_ended() {
            return self.forget(vm).await;
        }
        self.ask(vm, Verb::Release, VERB_DEADLINE).await?;
        self.guests().remove(&vm);
        Ok(())
    }

    async fn makes_ends(&self) -> DriverResult<bool> {
        Ok(false)
    }

    async fn start(&self, launch: Launch) -> DriverResult<Guest> {
        self.adopt("start").await?;
        let mut state = self.claim(launch)?.state;
        let up = async { state.wait_for(|state| !matches!(state, State::Coming)).await.map(|s| s.clone()) };
        match timeout(START_DEADLINE, up).await {
            Ok(Ok(State::Up(guest))) => Ok(*guest),
            Ok(Ok(State::Failed(e))) => {
                // Nobody needs the failed guest any more: all callers that wait for its start get the same error.
                self.guests().retain(|_, handle| !matches!(*handle.state.borrow(), State::Failed(_)));
                Err(e)
            }
            Ok(Ok(State::Coming) | Err(_)) => {
                Err(fail("start", DriverErrorKind::Transient, "the start was interrupted"))
            }
            Err(_) => Err(fail("start", DriverErrorKind::Deadline, "the guest is still starting")),
        }
    }

    async fn shutdown(&self, vm: VmId) -> DriverResult<()> {
        if self.shut_down_by_agent(vm).await {
            return Ok(());
        }
        self.ask(vm, Verb::Shutdown, VERB_DEADLINE).await.map(drop)
    }

    async fn reboot_on_shutdown(&self, vm: VmId, reboot: bool) -> DriverResult<()> {
        self.ask(vm, Verb::RebootOnShutdown(reboot), VERB_DEADLINE).await.map(drop)
    }

    async fn reset(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::Reset, VERB_DEADLINE).await.map(drop)
    }

    async fn destroy(&self, vm: VmId) -> DriverResult<()> {
        self.adopt("destroy").await?;
        let Some(handle) = self.guests().get(&vm).cloned() else { return Ok(()) };
        let (reply, answer) = oneshot::channel();
        // The owner records the cause of the end, then kills the process. If it is busy with a QEMU that hangs, the process is killed here.
        let owner = async {
            handle.asks.send(Ask { verb: Verb::Destroy, reply }).await.ok()?;
            answer.await.ok()
        };
        if timeout(KILL_PATIENCE, owner).await.is_err()
            && let Some(process) = handle.process.get()
        {
            process.kill();
        }
        wait_ended("destroy", &handle).await
    }

    async fn abandon(&self, vm: VmId) -> DriverResult<()> {
        if let Ok(destroyed) = timeout(ABANDON_AFTER, self.destroy(vm)).await {
            return destroyed;
        }
        let Some(handle) = self.guests().get(&vm).cloned() else { return Ok(()) };
        if let Some(process) = handle.process.get() {
            process.abandon();
        }
        wait_ended("abandon", &handle).await
    }

    async fn forget(&self, vm: VmId) -> DriverResult<()> {
        self.adopt("forget").await?;
        let Some(handle) = self.guests().get(&vm).cloned() else { return Ok(()) };
        if !handle.has_ended() {
            return Err(fail("forget", DriverErrorKind::Busy, "its process still exists"));
        }
        save::clear(&handle.dir).map_err(|fault| fault.of("forget"))?;
        handle.dir.remove().map_err(|e| fail("forget", DriverErrorKind::Transient, chain(&e)))?;
        cgroup::remove_empty();
        let mut guests = self.guests();
        if guests.get(&vm).is_some_and(|now| now.state.same_channel(&handle.state)) {
            guests.remove(&vm);
        }
        Ok(())
    }

    async fn erase(&self, vm: VmId) -> DriverResult<()> {
        let dir = self.dir_of(vm);
        let failed = |e: std::io::Error| fail("erase", DriverErrorKind::Transient, e.to_string());
        firmware::erase(&dir).map_err(failed)?;
        match std::fs::remove_file(dir.serial_log()) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(failed(e)),
            _ => Ok(()),
        }
    }

    async fn pause(&self, vm: VmId) -> DriverResult<Guest> {
        self.ask_guest(vm, Verb::Pause).await
    }

    async fn resume(&self, vm: VmId) -> DriverResult<Guest> {
        self.ask_guest(vm, Verb::Resume).await
    }

    async fn prepare_plug(&self, vm: VmId, disk: LaunchDisk) -> DriverResult<()> {
        self.ask(vm, Verb::Plug(Box::new(Device::Disk(disk)), PlugUntil::Opened), VERB_DEADLINE)
            .await
            .map(drop)
    }

    async fn plug(&self, vm: VmId, device: Device) -> DriverResult<()> {
        self.ask(vm, Verb::Plug(Box::new(device), PlugUntil::Attached), VERB_DEADLINE).await.map(drop)
    }

    async fn unplug(&self, vm: VmId, device: DeviceName) -> DriverResult<()> {
        self.ask(vm, Verb::Unplug(device), VERB_DEADLINE).await.map(drop)
    }

    async fn ping_guest(&self, vm: VmId) -> DriverResult<()> {
        self.agent(vm, "ping_guest").await?.ping().await.map_err(agent::failed("ping_guest"))
    }

    async fn guest_facts(&self, vm: VmId) -> DriverResult<GuestFacts> {
        self.look_into(vm).await
    }

    async fn freeze(&self, vm: VmId) -> DriverResult<u32> {
        self.agent(vm, "freeze").await?.freeze().await.map_err(agent::failed("freeze"))
    }

    async fn thaw(&self, vm: VmId) -> DriverResult<bool> {
        self.agent(vm, "thaw").await?.thaw().await.map_err(agent::failed("thaw"))
    }

    async fn run_in_guest(&self, vm: VmId, program: Program) -> DriverResult<Ran> {
        let agent = self.agent(vm, "run_in_guest").await?;
        agent.execute(&program).await.map_err(agent::failed("run_in_guest"))
    }

    async fn agent_command(&self, vm: VmId, command: AgentCommand) -> DriverResult<String> {
        let agent = self.agent(vm, "agent_command").await?;
        Ok(agent.pass(&command).await.map_err(agent::failed("agent_command"))?.to_string())
    }

    async fn press_keys(&self, vm: VmId, press: KeyPress) -> DriverResult<()> {
        self.ask(vm, Verb::Press(press), VERB_DEADLINE).await.map(drop)
    }

    async fn read_memory(&self, vm: VmId, range: MemoryRange) -> DriverResult<Vec<u8>> {
        match self.ask(vm, Verb::ReadMemory(range), VERB_DEADLINE).await? {
            Answer::Memory(bytes) => Ok(bytes),
            _ => Err(another("read_memory")),
        }
    }

    async fn statistics(&self, vm: VmId) -> DriverResult<GuestStatistics> {
        match self.ask(vm, Verb::Statistics, VERB_DEADLINE).await? {
            Answer::Statistics(statistics) => Ok(statistics),
            _ => Err(another("statistics")),
        }
    }

    async fn fill_disk(
        &self,
        vm: VmId,
        disk: dunlin_model::Name,
        origin: Option<crate::hypervisor::SharedOrigin>,
        max_mib_s: u64,
    ) -> DriverResult<dunlin_model::vm::fill::FillProgress> {
        match self.ask(vm, Verb::Fill(disk, origin, max_mib_s), VERB_DEADLINE).await? {
            Answer::Fill(progress) => Ok(progress),
            _ => Err(another("fill_disk")),
        }
    }

    async fn screenshot(&self, vm: VmId) -> DriverResult<Vec<u8>> {
        match self.ask(vm, Verb::Screenshot, VERB_DEADLINE).await? {
            Answer::Picture(png) => Ok(png),
            _ => Err(another("screenshot")),
        }
    }

    async fn display(&self, vm: VmId) -> DriverResult<Box<dyn Duplex>> {
        match self.ask(vm, Verb::Display, VERB_DEADLINE).await? {
            Answer::Display(stream) => Ok(Box::new(stream)),
            _ => Err(another("display")),
        }
    }

    async fn adjust(&self, vm: VmId, adjustment: Adjustment) -> DriverResult<()> {
        self.ask(vm, Verb::Adjust(adjustment), VERB_DEADLINE).await.map(drop)
    }

    async fn move_disk(&self, vm: VmId, from: PathBuf, to: LaunchDisk, max_mib_s: u64) -> DriverResult<()> {
        self.ask(vm, Verb::MoveDisk(from, Box::new(to), max_mib_s), VERB_DEADLINE).await.map(drop)
    }

    async fn hold_for_disk(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::HoldForDisk, VERB_DEADLINE).await.map(drop)
    }

    async fn switch_disk(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::SwitchDisk, VERB_DEADLINE).await.map(drop)
    }

    async fn end_disk_move(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::EndDiskMove, VERB_DEADLINE).await.map(drop)
    }

    async fn adopt_incarnation(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<()> {
        self.ask(vm, Verb::AdoptIncarnation(incarnation), VERB_DEADLINE).await.map(drop)
    }

    async fn save(&self, vm: VmId, file: PathBuf) -> DriverResult<u64> {
        let handle = self.handle(vm, "save").await?;
        // An earlier call may have finished the save, or the owner of a guest that was just taken over.
        let done = || match handle.guest() {
            Some(Guest { run: Run::Ended(EndCause::Told, _), .. }) => {
                Some(std::fs::metadata(&file).ok()?.len())
            }
            _ => None,
        };
        if let Some(bytes) = done() {
            return Ok(bytes);
        }
        match self.ask(vm, Verb::Save(file.clone()), SAVE_DEADLINE).await {
            Ok(Answer::Bytes(bytes)) => Ok(bytes),
            Ok(_) => Err(another("save")),
            Err(e) => done().ok_or(e),
        }
    }

    async fn take_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<SnapshotSize> {
        self.take(vm, parts).await
    }

    async fn revert(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        self.put_back(vm, &parts).await
    }

    async fn drop_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        self.let_go(vm, &parts).await
    }

    async fn put_firmware(&self, vm: VmId, vars: String, state: Vec<u8>) -> DriverResult<()> {
        firmware_state::give(self.dir_of(vm), vars, state).await.map_err(|fault| fault.of("put_firmware"))
    }

    async fn read_firmware(&self, vm: VmId) -> DriverResult<Option<Vec<u8>>> {
        firmware_state::own(self.dir_of(vm)).await.map_err(|fault| fault.of("read_firmware"))
    }

    async fn firmware_modified(&self, vm: VmId) -> DriverResult<Option<std::time::SystemTime>> {
        Ok(firmware_state::modified(self.dir_of(vm)).await)
    }

    async fn measure_snapshot_disk(&self, vm: VmId, disk: SnapshotDisk) -> DriverResult<u64> {
        if disk.source == SnapshotSource::Process {
            return self.measure_served(vm, &disk).await;
        }
        snapshot_copy::measure(&disk).await
    }

    async fn copy_snapshot_disk(
        &self,
        vm: VmId,
        disk: SnapshotDisk,
        file: PathBuf,
        packed: bool,
        tell: OnPercent,
    ) -> DriverResult<()> {
        if disk.source == SnapshotSource::Process {
            return self.copy_served(vm, &disk, &file, packed, &tell).await;
        }
        snapshot_copy::copy(&disk, &file, packed, &tell).await
    }

    async fn read_snapshot_disk(
        &self,
        vm: VmId,
        disk: SnapshotDisk,
        folder: PathBuf,
    ) -> DriverResult<NbdDisk> {
        match &disk.source {
            SnapshotSource::Disk | SnapshotSource::Ceph(_) => snapshot_copy::read(&disk, folder).await,
            SnapshotSource::Process => self.read_from_process(vm, &disk).await,
            SnapshotSource::Offline(offline) => copy_before_write::read_offline(vm, offline, folder).await,
        }
    }

    async fn check_snapshot_disk(&self, _: VmId, disk: SnapshotDisk) -> DriverResult<()> {
        match &disk.source {
            SnapshotSource::Disk | SnapshotSource::Ceph(_) => {
                snapshot_copy::check("check_snapshot_disk", &disk).await
            }
            // What a process has copied is read correctly or not at all. A VM that is off does not start before the caller has
            // read its disk.
            SnapshotSource::Process | SnapshotSource::Offline(_) => Ok(()),
        }
    }

    async fn change_logs(&self, vm: VmId, path: PathBuf) -> DriverResult<Vec<ChangeLog>> {
        self.logs(vm, &path).await
    }

    async fn read_change_log(
        &self,
        vm: VmId,
        path: PathBuf,
        log: ChangeLog,
        folder: PathBuf,
    ) -> DriverResult<Changes> {
        self.read_log(vm, &path, log, &folder).await
    }

    async fn drop_change_logs(&self, vm: VmId, path: PathBuf, logs: Vec<ChangeLog>) -> DriverResult<()> {
        self.drop_logs(vm, &path, &logs).await
    }

    async fn migrate_out(&self, vm: VmId, endpoint: Endpoint, terms: Terms) -> DriverResult<()> {
        self.ask(vm, Verb::MigrateOut(endpoint, Box::new(terms)), VERB_DEADLINE).await.map(drop)
    }

    async fn migrate_switch(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::MigrateSwitch, VERB_DEADLINE).await.map(drop)
    }

    async fn migrate_cancel(&self, vm: VmId) -> DriverResult<()> {
        self.ask(vm, Verb::MigrateCancel, VERB_DEADLINE).await.map(drop)
    }

    fn serial_log(&self, vm: VmId) -> PathBuf {
        self.dir_of(vm).serial_log()
    }

    async fn trim_logs(&self) -> DriverResult<()> {
        let dir = self.site.config.dir.clone();
        let trimmed = tokio::task::spawn_blocking(move || logs::trim_all(&dir, &["qemu.log"])).await;
        let trimmed = trimmed.unwrap_or_else(|e| Err(std::io::Error::other(e)));
        trimmed.map_err(|e| fail("trim_logs", DriverErrorKind::Transient, e.to_string()))
    }

    fn console(&self, vm: VmId) -> DriverResult<(PathBuf, PathBuf)> {
        let found = self.guests().get(&vm).cloned();
        let handle =
            found.ok_or_else(|| fail("console", DriverErrorKind::NotFound, "there is no such guest"))?;
        Ok((handle.dir.socket("console.sock", &handle.anchor), handle.dir.serial_log()))
    }

    async fn sample(&self) -> DriverResult<Vec<Sample>> {
        self.adopt("sample").await?;
        let known = |handle: &Handle| Some((handle.guest()?, handle.dirty.mib_s()));
        let alive = self.guests().values().filter_map(known).collect::<Vec<_>>();
        let parent = cgroup::parent().ok().flatten();
        let measure = |(guest, dirty_mib_s): (Guest, Option<u64>)| {
            let pid = guest.pid?;
            let (cpu_ms, rss_mib) = Stat::read(pid).ok()?.usage();
            Some(Sample {
                vm: guest.vm,
                cpu_ms,
                wait_ms: waited_ms(pid),
                rss_mib,
                dirty_mib_s,
                stalls: parent.as_ref().and_then(|parent| cgroup::stalls(parent, pid)).unwrap_or_default(),
            })
        };
        Ok(alive.into_iter().filter_map(measure).collect())
    }
}
