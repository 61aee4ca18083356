//! The interface of all drivers: the trait [`Hypervisor`]. Its methods are called verbs. The conformance suite
//! checks every driver against what is promised here.
//!
//! The states of a guest's process:
//!
//! ```text
//!            start(Boot|Restore)                    pause / resume
//!   (none) ---------------------> Running <-----------------------------> Paused
//!     |                             |  ^                                    |
//!     | start(Incoming)             |  | cancelled, failed before hand-over |
//!     v                             v  |                                    v
//!   Incoming --arrived, resume--> Running --migrate_out--> Outgoing --> (destroyed by the agent)
//!                                   |
//!                                   +--> Ended: the guest powered off, or the process died
//! ```

mod guest;
mod launch;

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::Name;
use dunlin_model::capabilities::{DriverCapabilities, DriverName};
use dunlin_model::guest::{AgentCommand, GuestFacts, KeyPress, MemoryRange, Program, Ran};
use dunlin_model::migration::Endpoint;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::statistics::GuestStatistics;
use dunlin_model::vm::fill::FillProgress;
use dunlin_model::{Incarnation, VmId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{broadcast, watch};

use crate::DriverError;
use crate::nbd::{Changes, NbdDisk};
pub use crate::origin::{ORIGIN_FILE, Origin, SharedOrigin};
pub use guest::{DiskMove, DiskMoveState, Foreign, Guest, Halted, Notice, Run, Send};
pub use launch::{
    Adjustment, ChangeLog, Credentials, Device, DeviceName, Launch, LaunchCdrom, LaunchDevice, LaunchDisk,
    LaunchMode, LaunchNic, NetworkSource, OnPercent, SnapshotDisk, SnapshotFirmware, SnapshotParts,
    SnapshotSource, Terms,
};

/// Longest time that [`Hypervisor::freeze`] stops a guest's file systems. A copy of its disks begins within
/// seconds, and programs in the guest that write have to wait until then.
pub const FREEZE_MAX: Duration = Duration::from_secs(60);

/// Maximum size of a screenshot, bytes. A desktop of 1920 x 1080 takes 1 to 2 MiB, and an answer of the API has room for 4 MiB.
pub const PICTURE_BYTES_MAX: usize = (4 << 20) - 4096;

/// Result of a verb.
pub type DriverResult<T> = Result<T, DriverError>;

/// A connection that carries bytes in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + std::marker::Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + std::marker::Send> Duplex for T {}

/// Whether the hypervisor behind a driver answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It answers.
    Here,
    /// It does not answer, for this reason. Its guests may still run, but nothing is known of them.
    Away(String),
}

/// A driver: it runs guests on this host with one kind of hypervisor.
///
/// Every verb may be called again after a crash of the caller, at any point, with the same arguments: the second
/// call completes what the first began, or finds it done. Every verb ends by a deadline of its own. `Refused` and
/// `Busy` below are kinds of errors, see [`DriverErrorKind`](crate::error::DriverErrorKind).
#[async_trait]
pub trait Hypervisor: Sync + std::marker::Send + std::fmt::Debug {
    /// The name of this driver.
    fn name(&self) -> DriverName;

    /// Finds out what works on this host by trying it. A hypervisor that is missing is no error: it is reported without
    /// a usable accelerator.
    async fn probe(&self) -> DriverCapabilities;

    /// Returns once another probe would find something else than the last one. For most drivers that is never.
    async fn until_probe_is_outdated(&self) {
        std::future::pending::<()>().await;
    }

    /// Whether the hypervisor answers, now and whenever that changes. A driver that needs no daemon is always `Here`.
    /// When one was `Away` and is back, the caller has to list its guests again.
    fn presence(&self) -> watch::Receiver<Presence> {
        watch::Sender::new(Presence::Here).subscribe()
    }

    /// All guests of this driver on this host. Those that an earlier process of the agent started are taken over. Ended
    /// guests are listed until [`Hypervisor::forget`].
    async fn list(&self) -> DriverResult<Vec<Guest>>;

    /// Changes of all guests, as they happen.
    fn notices(&self) -> broadcast::Receiver<Notice>;

    /// Unmanaged guests on this host, running or only defined. Empty for drivers that see only the guests they started.
    async fn foreign(&self) -> DriverResult<Vec<Foreign>> {
        Ok(Vec::new())
    }

    /// Takes a running unmanaged guest into management without stopping it, and gives it this incarnation. Succeeds if
    /// it is managed under this incarnation already.
    async fn adopt(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<Guest> {
        let _ = (vm, incarnation);
        Err(DriverError::unsupported(self.name(), "adopt"))
    }

    /// Ends the management of an adopted guest, which runs on. Succeeds if it is not managed.
    async fn release(&self, vm: VmId) -> DriverResult<()> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "release"))
    }

    /// Whether the driver creates the interfaces behind its guests' NICs by itself ([`LaunchNic::Veth`]). Drivers of
    /// containers do: a container has no virtual card that a tap interface could serve.
    async fn makes_ends(&self) -> DriverResult<bool>;

    /// Starts a process for a VM. No other process of the VM may be left; if there is one of this very incarnation, the
    /// call succeeds. Afterwards the guest is Running or Paused, or for `Incoming` it listens at its `endpoint`. On
    /// failure nothing is left behind but the disks, and the error contains the hypervisor's message.
    async fn start(&self, launch: Launch) -> DriverResult<Guest>;

    /// Asks the guest to shut down: through its guest agent if that answers, else by its power button. If it is asked again within a
    /// minute and the guest agent did not help, the power button is used. Returns once the guest was asked, whether it will end or not.
    async fn shutdown(&self, vm: VmId) -> DriverResult<()>;

    /// Decides what the guest's next power-off does: restart it in the same process (`true`), or end the process (`false`).
    async fn reboot_on_shutdown(&self, vm: VmId, reboot: bool) -> DriverResult<()>;

    /// Restarts the machine at once, as its reset button would. One that was halted is paused afterwards, and may be resumed.
    async fn reset(&self, vm: VmId) -> DriverResult<()>;

    /// Kills the process and waits until it is gone. Succeeds if there is none. The cause of its end is `Told`, or
    /// `Died` if it had crashed before.
    async fn destroy(&self, vm: VmId) -> DriverResult<()>;

    /// The same, but a killed process that still waits for its storage counts as ended. Only for guests whose disks have locks: its
    /// last writes may arrive later.
    async fn abandon(&self, vm: VmId) -> DriverResult<()> {
        self.destroy(vm).await
    }

    /// Forgets an ended guest and removes the driver's files of it, except the log of its serial console. Succeeds if
    /// there is no such guest.
    async fn forget(&self, vm: VmId) -> DriverResult<()>;

    /// Removes what `forget` leaves: the log of the VM's serial console, its UEFI variables and the data of its TPM.
    /// Succeeds if there is nothing. Only for a VM that is being deleted and has no process.
    async fn erase(&self, vm: VmId) -> DriverResult<()>;

    /// Stops the vCPUs.
    async fn pause(&self, vm: VmId) -> DriverResult<Guest>;

    /// Lets the vCPUs run: after `pause`, after a migration has arrived, or on the source after a hand-back. Also wakes
    /// a guest that has suspended itself. A guest that was halted by its disks may stop again at once, so it stays
    /// [`Halted`] until it has run for a moment, and is returned in that state. `Refused` if only a reset can help.
    ///
    /// Before a received guest runs for the first time, that fact is stored (`ever_ran`). It may become durable only afterwards: the caller
    /// has journaled it, and a second sync would keep the guest stopped for longer.
    async fn resume(&self, vm: VmId) -> DriverResult<Guest>;

    /// Opens a disk without showing it to the guest yet. `plug` completes that, and `unplug` undoes it.
    async fn prepare_plug(&self, vm: VmId, disk: LaunchDisk) -> DriverResult<()> {
        let _ = (vm, disk);
        Err(DriverError::unsupported(self.name(), "plug"))
    }

    /// Adds a device to a guest that runs or is paused. Succeeds if it has a device of that name. On failure the guest has
    /// no such device, the error contains the hypervisor's message, and the caller has to remove the files of the device.
    async fn plug(&self, vm: VmId, device: Device) -> DriverResult<()> {
        let _ = (vm, device);
        Err(DriverError::unsupported(self.name(), "plug"))
    }

    /// Removes a device from a running guest, and waits until the guest's kernel has released it. Succeeds if it has no
    /// device of that name. `Busy` if the kernel has not released it yet; it may still do so.
    async fn unplug(&self, vm: VmId, device: DeviceName) -> DriverResult<()> {
        let _ = (vm, device);
        Err(DriverError::unsupported(self.name(), "unplug"))
    }

    /// Whether the guest agent answers. `Refused` if the VM has no channel for one or is paused, `Transient` if none runs in the guest.
    async fn ping_guest(&self, vm: VmId) -> DriverResult<()> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "ping_guest"))
    }

    /// What the guest agent reports about the guest now. If its file systems are still frozen but nobody needs that any
    /// more, they are thawed.
    async fn guest_facts(&self, vm: VmId) -> DriverResult<GuestFacts> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "guest_facts"))
    }

    /// Has the guest write its file systems to disk and stop them, so that a copy of its disks is consistent. Returns how many were frozen.
    /// Succeeds if they are frozen already. They are thawed by [`Hypervisor::thaw`], after [`FREEZE_MAX`], or when the caller dies.
    async fn freeze(&self, vm: VmId) -> DriverResult<u32> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "freeze"))
    }

    /// Thaws the file systems. Returns whether they were frozen until now: if not, a copy that was made meanwhile may be inconsistent.
    async fn thaw(&self, vm: VmId) -> DriverResult<bool> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "thaw"))
    }

    /// Runs a program in the guest through the guest agent, with that agent's rights, and waits for its end. The caller
    /// has checked that this is allowed.
    async fn run_in_guest(&self, vm: VmId, program: Program) -> DriverResult<Ran> {
        let _ = (vm, program);
        Err(DriverError::unsupported(self.name(), "run_in_guest"))
    }

    /// Passes a command to the guest agent, and returns its result as JSON. The caller has checked that this is allowed.
    async fn agent_command(&self, vm: VmId, command: AgentCommand) -> DriverResult<String> {
        let _ = (vm, command);
        Err(DriverError::unsupported(self.name(), "agent_command"))
    }

    /// Presses keys on the guest's keyboard, and releases them.
    async fn press_keys(&self, vm: VmId, press: KeyPress) -> DriverResult<()> {
        let _ = (vm, press);
        Err(DriverError::unsupported(self.name(), "press_keys"))
    }

    /// Reads a part of the guest's memory.
    async fn read_memory(&self, vm: VmId, range: MemoryRange) -> DriverResult<Vec<u8>> {
        let _ = (vm, range);
        Err(DriverError::unsupported(self.name(), "read_memory"))
    }

    /// The counters of the guest's vCPUs and disks. NICs are left to the caller, who has made their interfaces.
    async fn statistics(&self, vm: VmId) -> DriverResult<GuestStatistics> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "statistics"))
    }

    /// Has a disk filled from its origin, at up to `max_mib_s` unless that is 0, and returns how far it is. Call it until that is 100 %,
    /// which means that the data are durable and the disk needs no origin any more. A disk that never had one is at 100 %.
    /// `origin` is None if it is not known, as for a disk whose backup was deleted long after the restore.
    async fn fill_disk(
        &self,
        vm: VmId,
        disk: Name,
        origin: Option<SharedOrigin>,
        max_mib_s: u64,
    ) -> DriverResult<FillProgress> {
        let _ = (vm, disk, origin, max_mib_s);
        Ok(FillProgress::DONE)
    }

    /// A screenshot of the guest's display: a PNG image of at most [`PICTURE_BYTES_MAX`]. `Refused` if it has no display.
    async fn screenshot(&self, vm: VmId) -> DriverResult<Vec<u8>> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "screenshot"))
    }

    /// A new VNC connection to the guest's display, which asks for the password of the spec. `Refused` if it has no display.
    async fn display(&self, vm: VmId) -> DriverResult<Box<dyn Duplex>> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "display"))
    }

    /// Changes a device of a guest that runs or is paused. Succeeds if the device is as asked for already. `Refused` if
    /// it cannot be, such as a disk that would shrink.
    async fn adjust(&self, vm: VmId, adjustment: Adjustment) -> DriverResult<()> {
        let _ = (vm, adjustment);
        Err(DriverError::unsupported(self.name(), "adjust"))
    }

    /// Begins to copy a disk of a running guest from its file `from` to that of `to`, which exists, is empty and as large. `max_mib_s`
    /// limits the speed; 0 is no limit. Returns once the copy is under way; notices tell its progress. When all is copied, the disk
    /// stays `Ready` until [`Hypervisor::hold_for_disk`]. Succeeds if the disk is already being copied there, or was.
    async fn move_disk(&self, vm: VmId, from: PathBuf, to: LaunchDisk, max_mib_s: u64) -> DriverResult<()> {
        let _ = (vm, from, to, max_mib_s);
        Err(DriverError::unsupported(self.name(), "move_disk"))
    }

    /// Pauses the guest once the copy of its disk is `Ready`. Its move is then `AtSwitchover`, or has failed. Succeeds
    /// if this was called before.
    async fn hold_for_disk(&self, vm: VmId) -> DriverResult<()> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "hold_for_disk"))
    }

    /// Has the guest use the new file of its disk. Only allowed at `AtSwitchover`. Succeeds if the guest uses it already.
    async fn switch_disk(&self, vm: VmId) -> DriverResult<()> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "switch_disk"))
    }

    /// Ends the move of a disk: closes the file that the guest does not use, and forgets the move. Before
    /// [`Hypervisor::switch_disk`] this cancels the copy, and the guest continues with the old file. `Busy` until the
    /// copied data has reached its storage. Succeeds if no disk is being moved.
    async fn end_disk_move(&self, vm: VmId) -> DriverResult<()> {
        let _ = vm;
        Err(DriverError::unsupported(self.name(), "end_disk_move"))
    }

    /// Gives a running process a higher incarnation, as after a hand-back. Durable before it returns.
    async fn adopt_incarnation(&self, vm: VmId, incarnation: Incarnation) -> DriverResult<()>;

    /// Stops the vCPUs and writes memory to `file` (made durable), then ends the process with `EndCause::Told`. On
    /// failure the guest runs on and the file is removed. Returns the file's length in bytes.
    async fn save(&self, vm: VmId, file: PathBuf) -> DriverResult<u64>;

    /// Takes a snapshot of a VM's disks at one instant, and of its memory if `parts` has a file for it. The guest then
    /// continues as before. Without a process, only the disks are kept. Succeeds if this snapshot exists. On failure nothing
    /// of it is left. After a crash of the caller it may be incomplete, until this or [`Hypervisor::drop_snapshot`] is called.
    async fn take_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<SnapshotSize> {
        let _ = (vm, parts);
        Err(DriverError::unsupported(self.name(), "take_snapshot"))
    }

    /// Reverts the disks to a snapshot, which is kept. A process is ended first, with `EndCause::Told`; the next one restores the memory
    /// of the snapshot, or boots. `Refused`: nothing was changed. After any other failure the caller has to repeat it until it succeeds.
    async fn revert(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        let _ = (vm, parts);
        Err(DriverError::unsupported(self.name(), "revert"))
    }

    /// Deletes a snapshot, or cancels one that is being taken. A disk whose file is gone is skipped. Succeeds if
    /// nothing of the snapshot is left.
    async fn drop_snapshot(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<()> {
        let _ = (vm, parts);
        Err(DriverError::unsupported(self.name(), "drop_snapshot"))
    }

    /// Replaces the firmware state of a VM without a process by `state`, which a snapshot has kept
    /// ([`SnapshotParts::firmware`]). `vars` is the file that the VM's spec names for its UEFI variables, or empty.
    /// Succeeds without effect for drivers whose VMs have no such state.
    async fn put_firmware(&self, vm: VmId, vars: String, state: Vec<u8>) -> DriverResult<()> {
        let _ = (vm, vars, state);
        Ok(())
    }

    /// The firmware state that this host keeps for a VM, which may be running: for [`Hypervisor::put_firmware`] on
    /// another host, with empty `vars`. UEFI variables in a file that the spec names are not part of it. `Busy` while
    /// the guest writes to it. `None` if there is no state.
    async fn read_firmware(&self, vm: VmId) -> DriverResult<Option<Vec<u8>>> {
        let _ = vm;
        Ok(None)
    }

    /// When that state was last written. Cheap enough to be called every second. `None` if there is none.
    async fn firmware_modified(&self, vm: VmId) -> DriverResult<Option<std::time::SystemTime>> {
        let _ = vm;
        Ok(None)
    }

    /// Maximum size of a copy of a disk in a snapshot, bytes. `Refused` if the disk has no such snapshot.
    async fn measure_snapshot_disk(&self, vm: VmId, disk: SnapshotDisk) -> DriverResult<u64> {
        let _ = (vm, disk);
        Err(DriverError::unsupported(self.name(), "measure_snapshot_disk"))
    }

    /// Copies a disk in a snapshot to the new file `file`: a qcow2 image without a backing file, compressed if
    /// `packed`. The guest runs meanwhile, and the copy has a low priority. `Refused` if the disk has no such snapshot,
    /// or no longer has it at the end; `NotFound` if a process kept it and has lost it.
    /// On failure, and when the call is dropped, a part of the file may be left.
    async fn copy_snapshot_disk(
        &self,
        vm: VmId,
        disk: SnapshotDisk,
        file: PathBuf,
        packed: bool,
        tell: OnPercent,
    ) -> DriverResult<()> {
        let _ = (vm, disk, file, packed, tell);
        Err(DriverError::unsupported(self.name(), "copy_snapshot_disk"))
    }

    /// Opens a disk in a snapshot for reading, while the guest runs. The snapshot must exist until the disk is closed:
    /// check that afterwards with [`Hypervisor::check_snapshot_disk`]. `folder` is a folder on this host for a socket.
    /// `Refused` if the disk has no such snapshot, or has become smaller.
    async fn read_snapshot_disk(
        &self,
        vm: VmId,
        disk: SnapshotDisk,
        folder: PathBuf,
    ) -> DriverResult<NbdDisk> {
        let _ = (vm, disk, folder);
        Err(DriverError::unsupported(self.name(), "read_snapshot_disk"))
    }

    /// Whether the snapshot still exists. `Refused` if not: what was read of the disk may then be of another time.
    async fn check_snapshot_disk(&self, vm: VmId, disk: SnapshotDisk) -> DriverResult<()> {
        let _ = (vm, disk);
        Err(DriverError::unsupported(self.name(), "check_snapshot_disk"))
    }

    /// The change logs of the disk with this file, the oldest first.
    async fn change_logs(&self, vm: VmId, path: PathBuf) -> DriverResult<Vec<ChangeLog>> {
        let _ = (vm, path);
        Ok(Vec::new())
    }

    /// The areas of a disk that were written to since the snapshot at which `log` began. They may contain unchanged
    /// data, but no change is missing. `folder` is a folder on this host for a socket. `Refused` if the log is lost.
    async fn read_change_log(
        &self,
        vm: VmId,
        path: PathBuf,
        log: ChangeLog,
        folder: PathBuf,
    ) -> DriverResult<Changes> {
        let _ = (vm, path, log, folder);
        Err(DriverError::unsupported(self.name(), "read_change_log"))
    }

    /// Deletes these change logs of a disk. Succeeds if it has none of them. `Busy` if no guest has the disk open now,
    /// but one may open it at any moment.
    async fn drop_change_logs(&self, vm: VmId, path: PathBuf, logs: Vec<ChangeLog>) -> DriverResult<()> {
        let _ = (vm, path, logs);
        Ok(())
    }

    /// Begins to send the guest to `endpoint`: first the disks that are not shared, then the memory. Returns once it is
    /// under way; notices tell its progress. It stops at `AtSwitchover` by itself. Succeeds if the guest is being sent
    /// there already. A driver that cannot encrypt refuses terms that ask for it.
    async fn migrate_out(&self, vm: VmId, endpoint: Endpoint, terms: Terms) -> DriverResult<()>;

    /// Continues a migration that is `AtSwitchover`: sends the rest. Only allowed after the hand-over is committed.
    async fn migrate_switch(&self, vm: VmId) -> DriverResult<()>;

    /// Cancels a migration. Only allowed before `migrate_switch`. The guest then continues as before.
    async fn migrate_cancel(&self, vm: VmId) -> DriverResult<()>;

    /// The log file of the VM's serial console; it may not exist. When the log is cut, its beginning becomes a hole, so
    /// the rest keeps its offsets.
    fn serial_log(&self, vm: VmId) -> PathBuf;

    /// Cuts the logs of all guests to the driver's maximum size. To be called every few seconds.
    async fn trim_logs(&self) -> DriverResult<()> {
        Ok(())
    }

    /// The unix socket of the serial console, and its log file.
    fn console(&self, vm: VmId) -> DriverResult<(PathBuf, PathBuf)>;

    /// CPU time used, ms, and resident memory, MiB, of each guest with a process.
    async fn sample(&self) -> DriverResult<Vec<dunlin_model::observed::Sample>>;
}
