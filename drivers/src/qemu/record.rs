//! The record of a guest, which the driver keeps in the file `guest.json` of the guest's folder, and its format.
//!
//! Other files in that folder: `qmp.sock` is the monitor, `console.sock` the serial port, `agent.sock` the channel
//! of the guest agent, `qemu.log` the messages of QEMU, and `shared` the [working directory](super::shared_folder) of the process.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_model::migration::{Endpoint, MigrationLimits};
use dunlin_model::observed::EndCause;
use dunlin_model::vm::{CpuTune, MachineType, VncPort};
use dunlin_model::{Incarnation, Name, VmId};
use serde::{Deserialize, Serialize};

use super::copy_before_write::{self, CopyBeforeWrite};
use super::foreign::Adopted;
use super::pci::{PciDevice, PciPorts};
use super::process::ProcessId;
use crate::hypervisor::SnapshotParts;

/// Files in a guest's folder that are made anew for each process.
pub(super) const STALE: &[&str] = &["qmp.sock", "console.sock", "agent.sock", "qemu.log", "swtpm.log"];
/// Version of guest.json. A guest whose record has a higher version is left alone.
pub(super) const RECORD_VERSION: u32 = 1;

/// The content of guest.json.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) vm: VmId,
    pub(super) name: Name,
    /// The current incarnation. A hand-back raises it.
    pub(super) incarnation: Incarnation,
    /// A word in the command line of the process that no other process has.
    pub(super) token: String,
    /// The process. Set right after the fork.
    pub(super) process: Option<ProcessId>,
    /// The process was started to receive a migration. Cleared if the guest is paused on arrival.
    pub(super) incoming: bool,
    /// The start was completed. A process that died before has never run a guest.
    pub(super) started: bool,
    pub(super) ever_ran: bool,
    /// The uid of the process. `None`: that of the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) uid: Option<u32>,
    pub(super) vnc: Option<String>,
    /// The port in the spec, if the driver listens at `vnc` and QEMU does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) display_port: Option<VncPort>,
    pub(super) endpoint: Option<Endpoint>,
    /// The board of the machine.
    #[serde(default)]
    pub(super) machine: MachineType,
    /// Whether there is a channel for a guest agent.
    #[serde(default)]
    pub(super) agent: bool,
    /// The ports of devices that can be removed while the guest runs.
    #[serde(default, rename = "seats")]
    pub(super) pci: PciPorts,
    /// The features of its CPU, separated by spaces. Empty: unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) cpu_features: String,
    #[serde(default, skip_serializing_if = "CpuTune::is_default")]
    pub(super) cpu_tune: CpuTune,
    /// Disks that a migration has to copy: block node and name of the export.
    pub(super) local_disks: Vec<(String, Name)>,
    /// The other disks: block node and name. Older agents list only those on the network.
    #[serde(default, rename = "network_disks", skip_serializing_if = "Vec::is_empty")]
    pub(super) shared_disks: Vec<(String, Name)>,
    /// Those of these nodes on which there is a read-only view. The guest uses the view, so a mirror has to begin there too.
    #[serde(default)]
    pub(super) viewed: Vec<String>,
    /// The disks that still read from their origins.
    #[serde(default, skip_serializing_if = "std::collections::BTreeSet::is_empty")]
    pub(super) filling: std::collections::BTreeSet<Name>,
    /// The virtual sizes of the disks that a migration has to copy, bytes.
    #[serde(default)]
    pub(super) disk_bytes: BTreeMap<Name, u64>,
    pub(super) reboot_on_shutdown: bool,
    /// How often the machine was restarted in this process.
    #[serde(default)]
    pub(super) reboots: u32,
    pub(super) outgoing: Option<Outgoing>,
    pub(super) saving: Option<Saving>,
    #[serde(default, rename = "keeping")]
    pub(super) snapshotting: Option<Snapshotting>,
    /// The disks for which old data is copied before the guest overwrites it.
    #[serde(default, rename = "asides", skip_serializing_if = "Option::is_none")]
    pub(super) copy_before_write: Option<CopyBeforeWrite>,
    /// The disk that is being moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) moving: Option<Moving>,
    /// The cause of the coming end of the process. Written before it is killed.
    pub(super) ending: Option<EndCause>,
    pub(super) ended: Option<(EndCause, String)>,
    /// The guest ran after a post-copy migration, but the rest of its memory never arrived.
    #[serde(default)]
    pub(super) starved: bool,
    /// The crash that the guest had before its process was killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) died_of: Option<String>,
    /// Set if the process was not started by this driver, but adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) adopted: Option<Adopted>,
}

/// A migration to another host that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outgoing {
    pub(super) endpoint: Endpoint,
    pub(super) limits: MigrationLimits,
    /// The incarnation under which the guest is sent. It may only run here again under a higher one.
    pub(super) incarnation: Incarnation,
    /// Whether vCPUs ran when the migration began.
    pub(super) was_running: bool,
    /// All mirrors and exports of disks were requested.
    pub(super) mirrored: bool,
    /// `migrate_switch` was called. If the migration fails now, the guest stays stopped.
    pub(super) switched: bool,
    /// When the vCPUs stopped, ms since 1970; 0 if they have not.
    pub(super) stopped_at_ms: u64,
    /// Why it was cancelled or failed before the switch-over.
    pub(super) cancelled: Option<String>,
}

/// A save of the guest's memory that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saving {
    pub(super) file: PathBuf,
    /// Whether vCPUs ran when the save began.
    pub(super) was_running: bool,
}

/// A snapshot that is being taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Snapshotting {
    #[serde(rename = "shot")]
    pub(super) parts: SnapshotParts,
    /// Whether vCPUs ran when the snapshot began.
    pub(super) was_running: bool,
}

/// A disk that is being moved to another file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Moving {
    pub(super) disk: Name,
    /// The new file.
    pub(super) path: PathBuf,
    /// Whether other hosts reach the new file too.
    pub(super) shared: bool,
    /// The block node of the disk.
    pub(super) from: String,
    /// The block node of its copy.
    pub(super) to: String,
    /// Whether vCPUs ran when they were stopped for the switch. `None`: they were not stopped for it, or run again.
    pub(super) was_running: Option<bool>,
    pub(super) stage: Stage,
}

/// The stages of a move; see [`disk_move`](super::disk_move).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    Copying,
    Ready,
    Stopping,
    /// Since when the guest is stopped, ms since 1970.
    Standing {
        since_ms: u64,
    },
    Switching,
    Moved,
    Undoing(String),
    /// The copy is cancelled, but QEMU has not ended it yet.
    Ending(String),
    Failed(String),
}

impl Record {
    pub(super) fn cgroup_name(&self) -> String {
        format!("{}.{}", self.vm, self.incarnation)
    }

    /// The record of a new guest, with defaults for everything else.
    pub(super) fn new(vm: VmId, name: Name, incarnation: Incarnation, token: String) -> Self {
        Self {
            version: RECORD_VERSION,
            vm,
            name,
            incarnation,
            token,
            process: None,
            incoming: false,
            started: false,
            ever_ran: false,
            uid: None,
            vnc: None,
            display_port: None,
            endpoint: None,
            machine: MachineType::default(),
            agent: false,
            pci: PciPorts::default(),
            cpu_tune: CpuTune::default(),
            cpu_features: String::new(),
            local_disks: Vec::new(),
            shared_disks: Vec::new(),
            viewed: Vec::new(),
            filling: Default::default(),
            disk_bytes: BTreeMap::new(),
            reboot_on_shutdown: false,
            reboots: 0,
            outgoing: None,
            saving: None,
            snapshotting: None,
            copy_before_write: None,
            moving: None,
            ending: None,
            ended: None,
            starved: false,
            died_of: None,
            adopted: None,
        }
    }

    /// The name of the disk with this block node, which may also be the filter node above it.
    pub(super) fn disk_on(&self, node: &str) -> Option<String> {
        let node = copy_before_write::disk_node(node);
        let plugged = |(key, device): (&String, &PciDevice)| {
            (device.node.as_deref() == Some(node)).then(|| key.strip_prefix("disk:").map(str::to_owned))?
        };
        let fixed = || {
            let mut all = self.local_disks.iter().chain(&self.shared_disks);
            all.find(|(on, _)| on == node).map(|(_, name)| name.to_string())
        };
        self.pci.taken.iter().find_map(plugged).or_else(fixed)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::run_dir::{RecordError, RunDir, last_words};

    fn record(vm: VmId) -> Record {
        Record {
            started: true,
            ever_ran: true,
            vnc: Some("127.0.0.1:5900".into()),
            machine: MachineType::Q35,
            agent: true,
            local_disks: vec![("disk0".into(), "vda".parse().expect("name"))],
            disk_bytes: BTreeMap::from([("vda".parse().expect("name"), 1 << 20)]),
            ended: Some((EndCause::GuestShutdown, "it powered off".into())),
            ..Record::new(vm, "web-1".parse().expect("name"), Incarnation(3), "dunlin.x.3".into())
        }
    }

    /// A record is read as it was stored. An incomplete new one does not matter, and one of a newer version is refused.
    #[test]
    fn a_record_is_replaced_whole_and_its_version_is_obeyed() {
        let dir = tempfile::tempdir().expect("dir");
        let vm: VmId = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
        let run = RunDir::new(dir.path(), vm);
        assert!(RunDir::all(dir.path()).expect("no folder yet").is_empty());
        run.prepare(STALE).expect("prepare");
        assert_eq!(run.load::<Record>(RECORD_VERSION).expect("nothing begun"), None);
        run.store(&record(vm), true).expect("store");
        fs::write(run.file("guest.json.new"), b"{\"version\":1,").expect("torn write");
        assert_eq!(run.load::<Record>(RECORD_VERSION).expect("load"), Some(record(vm)));
        assert_eq!(RunDir::all(dir.path()).expect("list").len(), 1);
        let newer = Record { version: RECORD_VERSION + 1, ..record(vm) };
        run.store(&newer, false).expect("store");
        assert!(matches!(run.load::<Record>(RECORD_VERSION), Err(RecordError::Version { version: 2, .. })));
        run.remove().expect("remove");
        run.remove().expect("remove again");
        assert!(!run.file("").exists());
    }

    /// A record that was stored in version 1 can still be read.
    #[test]
    fn version_1_is_read() {
        let text = include_str!("record_v1.json");
        let record: Record = serde_json::from_str(text).expect("version 1");
        assert_eq!(record.incarnation, Incarnation(7));
        assert_eq!(record.outgoing.expect("sending").stopped_at_ms, 1_795_429_412_389);
    }

    /// Everything in a record of release 0.2 is read, and is written under the same names.
    #[test]
    fn a_record_of_release_0_2_stays_the_same() {
        let then: serde_json::Value =
            serde_json::from_str(include_str!("record_v0_2.json")).expect("valid JSON");
        let record = Record::deserialize(&then).expect("release 0.2");
        assert_eq!(serde_json::to_value(&record).expect("valid JSON"), then);
    }

    /// The lock tells whether a process lives, and sockets work in a folder with a long path.
    #[test]
    fn locks_exclude_and_sockets_fit() {
        let dir = tempfile::tempdir().expect("dir");
        let deep = dir.path().join("d".repeat(120));
        let run = RunDir::new(&deep, "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid"));
        run.prepare(STALE).expect("prepare");
        let held = run.lock().expect("lock").expect("free");
        assert!(run.lock().expect("lock").is_none());
        drop(held);
        assert!(run.lock().expect("lock").is_some());
        let anchor = run.anchor().expect("anchor");
        let listener = std::os::unix::net::UnixListener::bind(run.socket("qmp.sock", &anchor)).expect("bind");
        assert!(run.file("qmp.sock").exists());
        std::os::unix::net::UnixStream::connect(run.socket("qmp.sock", &anchor)).expect("connect");
        drop(listener);
    }

    /// Messages of QEMU are shown without its name before every line, and without those that are no errors.
    #[test]
    fn last_words_are_qemus() {
        let log = "VNC server running on 127.0.0.1:5900\nqemu-system-x86_64: -drive x: no\n\n  really\n\
                   qemu-system-x86_64: Cannot change iothread of active block backend\n";
        assert_eq!(last_words(log), "-drive x: no; really");
        assert_eq!(last_words(""), "");
    }
}
