//! The messages between the driver and the owner of a guest: verbs and answers.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use dunlin_model::guest::{KeyPress, MemoryRange};
use dunlin_model::migration::Endpoint;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::statistics::GuestStatistics;
use dunlin_model::{Incarnation, Name};
use tokio::sync::oneshot;

use crate::hypervisor::{
    Adjustment, ChangeLog, Device, DeviceName, DriverResult, Guest, LaunchDisk, SharedOrigin, SnapshotParts,
    Terms,
};
use crate::nbd::Changes;

/// A verb for the owner of a guest, and the channel for the answer.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) verb: Verb,
    pub(super) reply: Reply,
}

pub(super) type Reply = oneshot::Sender<DriverResult<Answer>>;

#[derive(Clone, Debug)]
pub(super) enum Verb {
    Shutdown,
    RebootOnShutdown(bool),
    Reset,
    Destroy,
    Pause,
    Resume,
    AdoptIncarnation(Incarnation),
    Save(PathBuf),
    TakeSnapshot(SnapshotParts),
    DropSnapshot(SnapshotParts),
    /// This verb and the next two are about the disk with this file.
    ChangeLogs(PathBuf),
    ReadChangeLog(PathBuf, ChangeLog),
    DropChangeLogs(PathBuf, Vec<ChangeLog>),
    /// Serves this disk as it was in the snapshot with this tag.
    ServeSnapshotDisk(String, Name),
    Leave,
    MigrateOut(Endpoint, Box<Terms>),
    MigrateSwitch,
    MigrateCancel,
    Plug(Box<Device>, super::plug::PlugUntil),
    Unplug(DeviceName),
    Release,
    /// Whether a guest agent has opened its channel. The text is the verb that needs to know.
    Listens(&'static str),
    Screenshot,
    Press(KeyPress),
    ReadMemory(MemoryRange),
    Statistics,
    Display,
    Adjust(Adjustment),
    /// The last value is the maximum speed, MiB/s; 0 is no limit.
    MoveDisk(PathBuf, Box<LaunchDisk>, u64),
    /// The same limit.
    Fill(Name, Option<SharedOrigin>, u64),
    HoldForDisk,
    SwitchDisk,
    EndDiskMove,
}

impl Verb {
    /// Whether the verb only works for a process that this driver has started, because it adds or removes devices or
    /// builds the same machine again.
    pub(super) const fn needs_our_build(&self) -> bool {
        matches!(
            self,
            Self::Save(_)
                | Self::TakeSnapshot(_)
                | Self::MigrateOut(..)
                | Self::Plug(..)
                | Self::Unplug(_)
                | Self::Adjust(_)
                | Self::MoveDisk(..)
        )
    }

    /// Whether the verb passes files to QEMU, or removes block nodes that had some.
    pub(super) const fn changes_files(&self) -> bool {
        matches!(
            self,
            Self::Plug(..) | Self::Unplug(_) | Self::Adjust(_) | Self::MoveDisk(..) | Self::EndDiskMove
        )
    }

    /// Whether QEMU reads or writes disks for the verb, or hands them over.
    pub(super) const fn needs_disks(&self) -> bool {
        self.needs_our_build()
            || matches!(
                self,
                Self::DropSnapshot(_)
                    | Self::ChangeLogs(_)
                    | Self::ReadChangeLog(..)
                    | Self::DropChangeLogs(..)
                    | Self::ServeSnapshotDisk(..)
            )
    }

    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Shutdown => "shutdown",
            Self::RebootOnShutdown(_) => "reboot_on_shutdown",
            Self::Reset => "reset",
            Self::Destroy => "destroy",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::AdoptIncarnation(_) => "adopt_incarnation",
            Self::Save(_) => "save",
            Self::TakeSnapshot(_) => "take_snapshot",
            Self::DropSnapshot(_) => "drop_snapshot",
            Self::ChangeLogs(_) => "change_logs",
            Self::ReadChangeLog(..) => "read_change_log",
            Self::DropChangeLogs(..) => "drop_change_logs",
            Self::ServeSnapshotDisk(..) => "read_snapshot_disk",
            Self::Leave => "revert",
            Self::MigrateOut(..) => "migrate_out",
            Self::MigrateSwitch => "migrate_switch",
            Self::MigrateCancel => "migrate_cancel",
            Self::Plug(..) => "plug",
            Self::Unplug(_) => "unplug",
            Self::Release => "release",
            Self::Listens(verb) => verb,
            Self::Screenshot => "screenshot",
            Self::Press(_) => "press_keys",
            Self::ReadMemory(_) => "read_memory",
            Self::Statistics => "statistics",
            Self::Display => "display",
            Self::Adjust(_) => "adjust",
            Self::MoveDisk(..) => "move_disk",
            Self::Fill(..) => "fill_disk",
            Self::HoldForDisk => "hold_for_disk",
            Self::SwitchDisk => "switch_disk",
            Self::EndDiskMove => "end_disk_move",
        }
    }
}

#[derive(Debug)]
pub(super) enum Answer {
    Done,
    Guest(Box<Guest>),
    Bytes(u64),
    Size(SnapshotSize),
    Disks(Vec<Name>),
    ChangeLogs(Vec<ChangeLog>),
    Changes(Changes),
    /// The process does not have the disk open that the verb is about.
    NotOpen,
    Picture(Vec<u8>),
    Memory(Vec<u8>),
    Statistics(GuestStatistics),
    Fill(dunlin_model::vm::fill::FillProgress),
    /// A connection to the VNC server.
    Display(tokio::net::UnixStream),
    /// A connection to an NBD server with the disk.
    Served(UnixStream),
}
