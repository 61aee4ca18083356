//! Times the verbs of a driver and logs their failures, each with the correlation id of the command that led to it.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use dunlin_drivers::Hypervisor;
use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::{
    Adjustment, ChangeLog, Device, DeviceName, DriverResult, Duplex, Foreign, Guest, Launch, LaunchDisk,
    Notice, OnPercent, Presence, SnapshotDisk, SnapshotParts, Terms,
};
use dunlin_drivers::nbd::{Changes, NbdDisk};
use dunlin_model::capabilities::{DriverCapabilities, DriverName};
use dunlin_model::guest::{AgentCommand, GuestFacts, KeyPress, MemoryRange, Program, Ran};
use dunlin_model::migration::Endpoint;
use dunlin_model::observed::Sample;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::statistics::GuestStatistics;
use dunlin_model::{Incarnation, VmId};
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::metrics;

/// Verbs that only read, and are called all the time: their success is not logged.
const QUIET: [&str; 8] = [
    "list",
    "fill_disk",
    "foreign",
    "sample",
    "trim_logs",
    "guest_facts",
    "read_firmware",
    "firmware_modified",
];

/// A driver whose verbs are timed and logged.
#[derive(Debug)]
pub(crate) struct Timed(pub(crate) Arc<dyn Hypervisor>);

/// Runs a verb, measures how long it takes, and logs what came of it.
async fn timed<T>(
    driver: DriverName,
    verb: &'static str,
    work: impl Future<Output = DriverResult<T>>,
) -> DriverResult<T> {
    let (began, name) = (Instant::now(), driver.to_string());
    let span = match QUIET.contains(&verb) {
        true => tracing::Span::none(),
        false => tracing::info_span!("verb", driver = name, verb),
    };
    let done = work.instrument(span).await;
    metrics::VERB.observe(&[&name, verb], began.elapsed());
    let took_ms = began.elapsed().as_millis();
    match &done {
        Ok(_) if QUIET.contains(&verb) => {}
        Ok(_) => tracing::info!(driver = name, verb, took_ms, "a driver operation is done"),
        Err(error) => {
            metrics::VERB_FAILED.inc(&[&name, verb, word(error.kind)]);
            tracing::debug!(driver = name, verb, took_ms, %error, "a driver operation failed");
        }
    }
    done
}

const fn word(kind: DriverErrorKind) -> &'static str {
    match kind {
        DriverErrorKind::NotFound => "not found",
        DriverErrorKind::Busy => "busy",
        DriverErrorKind::InUse => "in use",
        DriverErrorKind::Unsupported => "unsupported",
        DriverErrorKind::Transient => "transient",
        DriverErrorKind::Refused => "refused",
        DriverErrorKind::Deadline => "deadline",
    }
}

macro_rules! verbs {
    ($($verb:ident($($argument:ident: $kind:ty),*) -> $answer:ty;)*) => {
        // A verb that is forgotten here would get the default of the trait, which says that no driver has it.
        #[deny(clippy::missing_trait_methods)]
        #[async_trait]
        impl Hypervisor for Timed {
            fn name(&self) -> DriverName {
                self.0.name()
            }

            async fn probe(&self) -> DriverCapabilities {
                self.0.probe().await
            }

            async fn until_probe_is_outdated(&self) {
                self.0.until_probe_is_outdated().await;
            }

            fn presence(&self) -> watch::Receiver<Presence> {
                self.0.presence()
            }

            fn notices(&self) -> broadcast::Receiver<Notice> {
                self.0.notices()
            }

            fn serial_log(&self, vm: VmId) -> PathBuf {
                self.0.serial_log(vm)
            }

            fn console(&self, vm: VmId) -> DriverResult<(PathBuf, PathBuf)> {
                self.0.console(vm)
            }

            $(async fn $verb(&self $(, $argument: $kind)*) -> DriverResult<$answer> {
                timed(self.name(), stringify!($verb), self.0.$verb($($argument),*)).await
            })*
        }
    };
}

verbs! {
    list() -> Vec<Guest>;
    foreign() -> Vec<Foreign>;
    adopt(vm: VmId, incarnation: Incarnation) -> Guest;
    release(vm: VmId) -> ();
    makes_ends() -> bool;
    start(launch: Launch) -> Guest;
    shutdown(vm: VmId) -> ();
    reboot_on_shutdown(vm: VmId, reboot: bool) -> ();
    reset(vm: VmId) -> ();
    destroy(vm: VmId) -> ();
    abandon(vm: VmId) -> ();
    forget(vm: VmId) -> ();
    erase(vm: VmId) -> ();
    pause(vm: VmId) -> Guest;
    resume(vm: VmId) -> Guest;
    prepare_plug(vm: VmId, disk: LaunchDisk) -> ();
    plug(vm: VmId, device: Device) -> ();
    unplug(vm: VmId, device: DeviceName) -> ();
    adjust(vm: VmId, adjustment: Adjustment) -> ();
    ping_guest(vm: VmId) -> ();
    guest_facts(vm: VmId) -> GuestFacts;
    freeze(vm: VmId) -> u32;
    thaw(vm: VmId) -> bool;
    run_in_guest(vm: VmId, program: Program) -> Ran;
    agent_command(vm: VmId, command: AgentCommand) -> String;
    press_keys(vm: VmId, press: KeyPress) -> ();
    read_memory(vm: VmId, range: MemoryRange) -> Vec<u8>;
    statistics(vm: VmId) -> GuestStatistics;
    screenshot(vm: VmId) -> Vec<u8>;
    display(vm: VmId) -> Box<dyn Duplex>;
    move_disk(vm: VmId, from: PathBuf, to: LaunchDisk, max_mib_s: u64) -> ();
    hold_for_disk(vm: VmId) -> ();
    fill_disk(vm: VmId, disk: dunlin_model::Name, origin: Option<dunlin_drivers::hypervisor::SharedOrigin>, max_mib_s: u64) -> dunlin_model::vm::fill::FillProgress;
    switch_disk(vm: VmId) -> ();
    end_disk_move(vm: VmId) -> ();
    adopt_incarnation(vm: VmId, incarnation: Incarnation) -> ();
    save(vm: VmId, file: PathBuf) -> u64;
    take_snapshot(vm: VmId, parts: SnapshotParts) -> SnapshotSize;
    revert(vm: VmId, parts: SnapshotParts) -> ();
    drop_snapshot(vm: VmId, parts: SnapshotParts) -> ();
    put_firmware(vm: VmId, vars: String, state: Vec<u8>) -> ();
    read_firmware(vm: VmId) -> Option<Vec<u8>>;
    firmware_modified(vm: VmId) -> Option<std::time::SystemTime>;
    measure_snapshot_disk(vm: VmId, disk: SnapshotDisk) -> u64;
    copy_snapshot_disk(vm: VmId, disk: SnapshotDisk, file: PathBuf, packed: bool, tell: OnPercent) -> ();
    read_snapshot_disk(vm: VmId, disk: SnapshotDisk, folder: PathBuf) -> NbdDisk;
    check_snapshot_disk(vm: VmId, disk: SnapshotDisk) -> ();
    change_logs(vm: VmId, path: PathBuf) -> Vec<ChangeLog>;
    read_change_log(vm: VmId, path: PathBuf, log: ChangeLog, folder: PathBuf) -> Changes;
    drop_change_logs(vm: VmId, path: PathBuf, logs: Vec<ChangeLog>) -> ();
    migrate_out(vm: VmId, endpoint: Endpoint, terms: Terms) -> ();
    migrate_switch(vm: VmId) -> ();
    migrate_cancel(vm: VmId) -> ();
    trim_logs() -> ();
    sample() -> Vec<Sample>;
}
