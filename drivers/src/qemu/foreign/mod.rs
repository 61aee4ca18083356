//! Unmanaged QEMU processes: finds them by their command lines, adopts them through their own monitor, and releases them again.
//!
//! ```text
//!   running QEMU --foreign--> listed --adopt--> managed, with fewer verbs --release--> as it was
//!                                                   \--ended, started again--> a usual guest --release--> set aside
//! ```
//! A process is not touched before it is adopted. Then links to its sockets are put into a folder for the guest,
//! with our names, and it is owned like any other. If the VM was started again since, it has a process of ours. When
//! this is released, its folder with the monitor's socket is kept, and it is found like other unmanaged processes.

mod command_line;
mod descriptors;
mod devices;
mod options;

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::vm::{Power, VncPort};
use dunlin_model::{Incarnation, VmId};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;
use uuid::Uuid;

use self::command_line::{CommandLine, ProcessContext};
use super::fault::Fault;
use super::owner::Owner;
use super::process::{Process, ProcessId};
use super::qmp::Qmp;
use super::record::Record;
use super::recover::ADOPT_DEADLINE;
use super::{Handle, Site, program, start};
use crate::hypervisor::Foreign;
use crate::on_own_thread;
use crate::run_dir::RunDir;

/// Name of the folder for the folders of guests that this driver has started and then released.
const RELEASED: &str = "released";

/// What the record keeps of an adopted process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Adopted {
    /// Whether its process stayed when the guest powered off, before it was adopted.
    pub(super) stays_off: bool,
}

/// An unmanaged process that can be adopted.
struct Found {
    vm: VmId,
    pid: u32,
    /// Name of the program in the command line, by which [`Process::adopt`] finds the process again.
    program: String,
    monitor: PathBuf,
    line: CommandLine,
}

impl Found {
    fn name(&self) -> String {
        self.line.name.clone().unwrap_or_else(|| format!("qemu-{}", self.pid))
    }
}

/// See [`crate::Hypervisor::foreign`].
pub(super) async fn list(site: &Arc<Site>) -> Result<Vec<Foreign>, Fault> {
    let foreign = |found: Found| {
        let name = found.name();
        let spec = found.line.spec.map(|mut spec| {
            spec.power = Power::Running;
            spec
        });
        Foreign { vm: found.vm, name, running: true, spec, left_out: found.line.left_out }
    };
    Ok(find(site).await?.into_iter().map(foreign).collect())
}

/// All unmanaged processes. Their disks are read to find out formats. While one of them does not answer, no second search begins.
async fn find(site: &Arc<Site>) -> Result<Vec<Found>, Fault> {
    let (own, turn) = (Arc::clone(site), Arc::clone(&site.looking).lock_owned().await);
    let look = move || {
        let _turn = turn;
        Ok(all(&own))
    };
    let failed = |source| Fault::File { verb: "cannot look through", path: "/proc".into(), source };
    on_own_thread(look).await.map_err(failed)
}

fn all(site: &Site) -> Vec<Found> {
    let released = site.config.dir.join(RELEASED);
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let found: Vec<_> = pids.filter_map(|pid| look(pid, &released)).collect();
    forget_dead(&released, &found);
    found
}

/// Reads a process, if it is a QEMU on this host with a monitor that can be reached. Our own guests are not found,
/// because the sockets of their monitors have no path in the command line.
fn look(pid: u32, released: &Path) -> Option<Found> {
    let proc = Path::new("/proc").join(pid.to_string());
    let bytes = fs::read(proc.join("cmdline")).ok()?;
    let words: Vec<_> =
        bytes.strip_suffix(&[0])?.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
    let program = program::qemu_name(words.first()?)?.to_owned();
    if !shares_network(&proc) {
        return None;
    }
    let (root, cwd) = (proc.join("root"), fs::read_link(proc.join("cwd")).ok()?);
    let inside = |path: &Path| path.strip_prefix("/").map(|path| root.join(path)).ok();
    let format = |path: &Path| inside(path).map_or("raw", |path| guess_format(&path)).to_owned();
    let words: Vec<String> = words.into_iter().map(std::borrow::Cow::into_owned).collect();
    let words = descriptors::resolve(&words, &proc);
    let mut line = command_line::read(&words, &ProcessContext { cwd: &cwd, format: &format });
    let vm = match line.uid {
        Some(vm) => vm,
        None => uid_of(&ProcessId::of(pid).ok()?),
    };
    let ours = released.join(vm.to_string());
    let monitor = match &line.monitor {
        Some(path) => inside(path)?,
        None => Some(ours.join("qmp.sock")).filter(|path| path.exists())?,
    };
    line.console = match &line.console {
        Some(path) => inside(path),
        None => Some(ours.join("console.sock")).filter(|path| path.exists()),
    };
    Some(Found { vm, pid, program, monitor, line })
}

/// Whether the process is in our network namespace. Otherwise it belongs to a container or to another simulated
/// host, and its interfaces and ports are not visible here.
fn shares_network(proc: &Path) -> bool {
    let network = |path: &Path| fs::read_link(path.join("ns/net")).ok();
    network(proc).is_some_and(|theirs| network(Path::new("/proc/self")) == Some(theirs))
}

/// The format of a disk by its first bytes, as QEMU guesses it.
fn guess_format(disk: &Path) -> &'static str {
    let mut head = [0; 4];
    match File::open(disk).and_then(|mut file| file.read_exact(&mut head)) {
        Ok(()) if head == *b"QFI\xfb" => "qcow2",
        Ok(()) if head == *b"KDMV" => "vmdk",
        _ => "raw",
    }
}

/// The uid for a guest that has none in its command line. It stays the same as long as its process lives.
fn uid_of(id: &ProcessId) -> VmId {
    let sum = digest(&SHA256, format!("{} {} {}", id.boot_id, id.pid, id.start_ticks).as_bytes());
    let bytes = std::array::from_fn(|at| sum.as_ref()[at]);
    VmId(uuid::Builder::from_custom_bytes(bytes).into_uuid())
}

/// Deletes the folders of released guests that have ended since.
fn forget_dead(released: &Path, alive: &[Found]) {
    for entry in fs::read_dir(released).into_iter().flatten().flatten() {
        let vm = entry.file_name().to_str().and_then(|name| name.parse::<Uuid>().ok());
        if !alive.iter().any(|found| Some(found.vm.0) == vm)
            && let Err(error) = fs::remove_dir_all(entry.path())
        {
            tracing::warn!(%error, folder = %entry.path().display(), "could not remove the folder of an ended guest");
        }
    }
}

/// Adopts a process. On failure nothing of it is kept, and it runs as before.
pub(super) async fn adopt(site: &Arc<Site>, vm: VmId, incarnation: Incarnation) -> Result<Handle, Fault> {
    let found = find(site).await?.into_iter().find(|found| found.vm == vm);
    let found =
        found.ok_or_else(|| Fault::Refused("it has no QEMU process with a reachable monitor".to_owned()))?;
    let (handle, pending) = start::pending(site, vm, incarnation)?;
    match take_over(&found, pending, incarnation).await {
        Ok(owner) => {
            tracing::info!(%vm, pid = found.pid, "adopted a running guest");
            tokio::spawn(owner.run());
            Ok(handle)
        }
        Err(fault) => {
            handle.dir.remove()?;
            Err(fault)
        }
    }
}

async fn take_over(
    found: &Found,
    pending: start::PendingOwner,
    incarnation: Incarnation,
) -> Result<Owner, Fault> {
    let refused = |why: String| Fault::Refused(why);
    let mut record = new_record(found, incarnation)?;
    let id = ProcessId::of(found.pid).map_err(|e| refused(format!("its process is gone: {e}")))?;
    let process =
        Process::adopt(&id, &found.program).ok_or_else(|| refused("its process is gone".to_owned()))?;
    record.process = Some(id);
    link(&found.monitor, &pending.dir.file("qmp.sock"))?;
    if let Some(console) = &found.line.console {
        link(console, &pending.dir.file("console.sock"))?;
    }
    // The monitor comes first. If another program is connected to it, it does not answer, and nothing was changed yet.
    let deadline = Instant::now() + ADOPT_DEADLINE;
    let wire = Qmp::connect(&pending.monitor(), deadline).await;
    let wire = wire.map_err(|e| {
        refused(format!("its monitor does not answer; another program may be connected to it: {e}"))
    })?;
    let dir = pending.dir.clone();
    let owner = pending.taken_by(record, Arc::new(process), wire);
    let stored = owner.record.clone();
    tokio::task::spawn_blocking(move || dir.store(&stored, true)).await.expect("the store does not panic")?;
    let mut owner = owner;
    owner.look().await?;
    Ok(owner)
}

/// The record of an adopted process. It has no channel for a guest agent: whatever is connected to such a channel
/// belongs to the previous owner.
fn new_record(found: &Found, incarnation: Incarnation) -> Result<Record, Fault> {
    let spec = found.line.spec.as_ref().map_err(|why| Fault::Refused(why.clone()))?;
    let name = found.name().parse().or_else(|_| format!("qemu-{}", found.pid).parse());
    let name = name.map_err(|e: dunlin_model::Invalid| Fault::Refused(e.to_string()))?;
    let vnc = spec.vnc.as_ref().and_then(|vnc| match vnc.port {
        VncPort::Fixed(port) => Some(format!("{}:{port}", vnc.listen)),
        VncPort::Auto => None,
    });
    Ok(Record {
        started: true,
        ever_ran: true,
        vnc,
        machine: spec.machine,
        adopted: Some(Adopted { stays_off: found.line.stays_off }),
        ..Record::new(found.vm, name, incarnation, found.program.clone())
    })
}

fn link(to: &Path, from: &Path) -> Result<(), Fault> {
    symlink(to, from).map_err(|source| Fault::File {
        verb: "cannot make the link",
        path: from.to_owned(),
        source,
    })
}

impl Owner {
    /// Sets whether the process stays when the guest powers off. With `keep` it does, as for guests of this driver;
    /// otherwise as before the adoption.
    pub(super) async fn keep_when_off(&self, keep: bool) -> Result<(), Fault> {
        // A process that this driver has started stays by itself.
        let stays_off = self.record.adopted.as_ref().map_or(keep, |adopted| keep || adopted.stays_off);
        let action = if stays_off { "pause" } else { "poweroff" };
        self.qmp.run("set-action", json!({ "shutdown": action })).await?;
        Ok(())
    }

    /// Releases the guest from management. Its process runs on, and the driver forgets it.
    pub(super) async fn release(&mut self) -> Result<(), Fault> {
        if self.record.ended.is_some() {
            return Err(Fault::Busy("it has ended".to_owned()));
        }
        self.be_free_to_change()?;
        self.keep_when_off(false).await?;
        if self.record.adopted.is_some() {
            self.dir.remove()?;
        } else {
            self.dir.set_aside(&self.site.config.dir.join(RELEASED))?;
        }
        self.released = true;
        Ok(())
    }
}

impl RunDir {
    /// Moves the folder into `folder`, and deletes the record of the guest.
    fn set_aside(&self, folder: &Path) -> Result<(), Fault> {
        let name = self.file("");
        let aside = folder.join(name.file_name().unwrap_or_default());
        let moved = || -> io::Result<()> {
            fs::create_dir_all(folder)?;
            fs::rename(&name, &aside)?;
            fs::remove_file(aside.join("guest.json"))
        };
        moved().map_err(|source| Fault::File { verb: "cannot set aside", path: name.clone(), source })
    }
}
