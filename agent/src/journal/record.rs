//! The journal record of one VM: what the host was told and has done, as far as no driver and no file could tell it after a restart.
//!
//! It is stored with these fields, so a new field needs a default. The [journal](super) knows in which file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dunlin_drivers::hypervisor::Guest;
use dunlin_model::desired::{Assignment, Role};
use dunlin_model::migration::MigrationFigures;
use dunlin_model::observed::EndCause;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Built, Disk, VmSpec};
use dunlin_model::{Incarnation, MigrationId, Name, Revision, SnapshotId, TaskId, VmId};
use dunlin_storage::disks::targets::Target;
use serde::{Deserialize, Serialize};

/// The journal record of one VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Which VM.
    pub(crate) vm: VmId,
    /// Its name in the last assignment.
    pub(crate) name: Name,
    /// The highest incarnation that the host was told. Lower ones are refused.
    #[serde(rename = "told")]
    pub(crate) incarnation: Incarnation,
    /// Generation of the desired set that was last acted on.
    pub(crate) generation: Revision,
    /// The assignment last acted on, other than Discard. None once the VM has left the host.
    pub(crate) assignment: Option<Assignment>,
    /// How the last process is built, with all devices that were added and removed since. None: an older agent started it, and its devices
    /// are not changed.
    #[serde(default)]
    pub(crate) built: Option<Built>,
    /// Changes that its process cannot follow while the assignment stays the same, by field of the spec, and why.
    #[serde(default)]
    pub(crate) stuck: BTreeMap<String, String>,
    /// Changes that are tried again until something else is over, such as a backup: by field of the spec, and what they wait for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) waiting: BTreeMap<String, String>,
    /// Volumes and disks on the network that were being plugged in: its process may have them, though they are not in `built`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) plugging: BTreeMap<Name, Disk>,
    /// The last process that was started.
    pub(crate) started: Option<Started>,
    /// The last incarnation that ran here. Written before its vCPUs may run.
    pub(crate) ran: Option<Incarnation>,
    /// The incarnation whose firmware state was taken from a storage pool for the next start; 0: it was that of another cluster. Or the
    /// incarnation under which the VM was reverted to a snapshot with its firmware state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) firmware: Option<Incarnation>,
    /// How the last process ended, where the driver cannot tell.
    pub(crate) ended: Option<Ended>,
    /// The incarnation whose guest was told to shut down because its host did. However that ended, its VM has not crashed, and is not to stay off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host_shutdown: Option<Incarnation>,
    /// The last migration in which this host was the source.
    pub(crate) sending: Option<Sending>,
    /// The last offline migration in which this host took part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) transfer: Option<(MigrationId, Transfer)>,
    /// Files of disks that were made on this host, by the disk's name.
    pub(crate) volumes: BTreeMap<Name, PathBuf>,
    /// Files of its disks in storage pools, made here or found.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) pooled: BTreeSet<PathBuf>,
    /// Files made at the paths its spec names, to receive a migration into, by the disk's name.
    #[serde(default)]
    pub(crate) targets: BTreeMap<Name, Target>,
    /// Disks at paths on this host that a migration has taken away, or is taking.
    #[serde(default)]
    pub(crate) left: Vec<LeftDisk>,
    /// Network interfaces that were made for it.
    pub(crate) taps: BTreeSet<String>,
    /// Its saved memory.
    pub(crate) saved: Option<Saved>,
    /// How the machine is built whose memory its snapshots have.
    #[serde(default)]
    pub(crate) machines: BTreeMap<SnapshotId, Built>,
    /// Acts begun or ended.
    pub(crate) acts: BTreeMap<TaskId, ActRecord>,
}

/// A disk of a guest that was sent away. If the guest lives elsewhere now, the file is out of date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeftDisk {
    /// The name of the disk.
    pub(crate) disk: Name,
    /// Its file.
    pub(crate) path: PathBuf,
    /// The incarnation that wrote to it last.
    pub(crate) incarnation: Incarnation,
}

/// A process that was started, or was about to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Started {
    /// The incarnation it carries.
    pub(crate) incarnation: Incarnation,
    /// The migration that it receives. None: it was not made for one.
    pub(crate) receiving: Option<MigrationId>,
    /// The driver has started it. Until then the start may be repeated.
    pub(crate) up: bool,
}

/// An ending the driver does not know of: a refused start, or a process that was gone when it was looked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ended {
    /// The incarnation that has ended.
    pub(crate) incarnation: Incarnation,
    /// The cause.
    pub(crate) cause: EndCause,
    /// The cause in words.
    pub(crate) message: String,
    /// Had its vCPUs ever run in this incarnation here?
    pub(crate) ever_ran: bool,
    /// The migration that it was to receive.
    pub(crate) receiving: Option<MigrationId>,
}

/// The sending of a guest to another host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sending {
    /// The migration.
    pub(crate) migration: MigrationId,
    /// The driver has begun: what it reports of a sending is about this one.
    pub(crate) begun: bool,
    /// Why it could not even begin.
    pub(crate) failed: Option<String>,
}

/// How far this host has come with the files of a VM that is off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Transfer {
    /// It listens at this address, or receives.
    Receiving(String),
    Received,
    Sending,
    /// The destination has confirmed that it has them all.
    Sent(MigrationFigures),
    Failed(String),
}

/// The saved memory of a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    /// Its file.
    pub(crate) file: PathBuf,
    /// Length of the file, bytes.
    pub(crate) size_bytes: u64,
    /// The incarnation that was saved.
    pub(crate) incarnation: Incarnation,
    /// How the machine is built whose memory it is. None: as the spec says.
    #[serde(default)]
    pub(crate) built: Option<Built>,
}

/// A one-shot act on a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ActRecord {
    /// The UEFI boot entries in the snapshot that the act has taken.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) boot_entries: BTreeMap<String, String>,
    /// The act.
    pub(crate) act: Act,
    /// The incarnation that it is for.
    pub(crate) incarnation: Incarnation,
    /// When it was begun, ms since 1970 by this host's clock. Its timeout counts from here.
    pub(crate) begun_ms: u64,
    /// When its power button was pressed again, ms since 1970; 0: never.
    #[serde(default)]
    pub(crate) pressed_ms: u64,
    /// How often the guest had restarted its machine when the act was begun.
    #[serde(default)]
    pub(crate) reboots: u32,
    /// Why the last try failed, if the act is tried again.
    #[serde(default)]
    pub(crate) trouble: String,
    /// The size of the snapshot that it has taken.
    #[serde(default)]
    pub(crate) size: Option<SnapshotSize>,
    /// The copy of the disk that it moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<DiskCopy>,
    /// Phase and message of its end. None: it has not ended.
    pub(crate) ended: Option<(TaskPhase, String)>,
}

/// The copy of a disk that moves to other storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskCopy {
    /// The present file of the disk. None: it was not made yet, and there is nothing to copy.
    pub(crate) from: Option<PathBuf>,
    /// The file of the copy.
    pub(crate) to: PathBuf,
    /// A guest uses the disk, so its driver makes the copy.
    pub(crate) live: bool,
    /// The copy of a disk that no guest uses is complete and durable.
    pub(crate) whole: bool,
    /// The guest has continued with the copy: the old file is out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) switched: bool,
    /// Phase and reason with which the move was called off: the disk stays where it is, and the copy is removed. Written before a guest
    /// that stood still continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) called_off: Option<(TaskPhase, String)>,
}

impl Record {
    /// A record that knows nothing yet.
    #[must_use]
    pub(crate) fn new(vm: VmId, name: Name) -> Self {
        Self {
            vm,
            name,
            incarnation: Incarnation(0),
            generation: Revision(0),
            assignment: None,
            built: None,
            stuck: BTreeMap::new(),
            waiting: BTreeMap::new(),
            plugging: BTreeMap::new(),
            started: None,
            ran: None,
            firmware: None,
            ended: None,
            host_shutdown: None,
            sending: None,
            transfer: None,
            volumes: BTreeMap::new(),
            pooled: BTreeSet::new(),
            targets: BTreeMap::new(),
            left: Vec::new(),
            taps: BTreeSet::new(),
            saved: None,
            machines: BTreeMap::new(),
            acts: BTreeMap::new(),
        }
    }

    /// How its process is built, with the disks that it may have got meanwhile and that `spec` does not name any more.
    pub(crate) fn built_beside(&self, spec: &VmSpec, guest: &Guest) -> Option<Built> {
        let mut built = guest.describe(self.built.clone()?);
        let named = |disk: &Disk| {
            spec.disks.iter().any(|other| other.name == disk.name && other.source == disk.source)
        };
        built.disks.extend(self.plugging.values().filter(|disk| !named(disk)).cloned());
        Some(built)
    }

    /// The state of the offline migration that its assignment is about. None: there is none, or it has not begun.
    pub(crate) fn transfer(&self) -> Option<&Transfer> {
        let (Role::ReceiveFiles { migration } | Role::SendFiles { migration, .. }) =
            &self.assignment.as_ref()?.role
        else {
            return None;
        };
        self.transfer.as_ref().filter(|(of, _)| of == migration).map(|(_, transfer)| transfer)
    }

    /// Is everything that this host has of the VM also on the other host of an offline migration?
    pub(crate) fn has_only_copies(&self) -> bool {
        matches!(self.transfer(), Some(Transfer::Sent(_)))
            || self.assignment.as_ref().is_some_and(|last| matches!(last.role, Role::ReceiveFiles { .. }))
    }

    /// The incarnation that has left the firmware state on this host.
    pub(crate) fn firmware_of(&self) -> Option<Incarnation> {
        self.ran.max(self.firmware)
    }

    /// Has the VM left the host, so that only its incarnation is remembered?
    #[must_use]
    pub(crate) fn is_tombstone(&self) -> bool {
        self.assignment.is_none()
            && self.started.is_none()
            && self.ended.is_none()
            && self.volumes.is_empty()
            && self.targets.is_empty()
            && self.taps.is_empty()
            && self.saved.is_none()
    }

    /// Forgets everything but the incarnation and the acts.
    pub(crate) fn make_tombstone(&mut self) {
        *self = Self {
            incarnation: self.incarnation,
            generation: self.generation,
            acts: std::mem::take(&mut self.acts),
            ..Self::new(self.vm, self.name.clone())
        };
    }
}
