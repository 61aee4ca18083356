//! Starts the process of a guest: creates its sockets, builds its command line, and forks.

use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::block_nodes::Access;
use super::boot_file::BootFile;
use super::caching::Aio;
use super::command::{self, HostResources};
use super::confinement::{Confinement, Grant};
use super::disk_chain::{cannot, open_file};
use super::fault::Fault;
use super::fd_sets::FdSets;
use super::host_devices::HostDevices;
use super::machine::Machine;
use super::process::{KillOnDrop, Process};
use super::record::Record;
use super::save::failed;
use super::shared_folder::SharedFolder;
use super::tap::{self, Queues};
use super::{access, affinity, firmware, floppy, network_disk};
use crate::hypervisor::Launch;
use crate::run_dir::RunDir;

/// The files of a guest that may be on a network share.
#[derive(Debug)]
pub(super) struct GuestFiles {
    pub(super) sets: FdSets,
    /// How the disks are opened, in their order.
    disks: Vec<Access>,
    floppy: Access,
    kernel: Option<BootFile>,
    initrd: Option<BootFile>,
}

impl GuestFiles {
    /// Opens them, each within a deadline.
    pub(super) async fn open(launch: &Launch, aio: Aio) -> Result<Self, Fault> {
        let (mut sets, mut disks) = (FdSets::default(), Vec::new());
        for disk in &launch.disks {
            let access = access::open(disk, command::is_read_only(launch, disk), aio, &mut sets).await?;
            if access.origin.is_some() && !launch.origins.contains_key(&disk.name) {
                return Err(Fault::Refused(format!(
                    "disk {} is not completely restored, and its backup is not known",
                    disk.name
                )));
            }
            disks.push(access);
        }
        let floppy = floppy::open(launch, &mut sets).await?;
        if let Some(uefi) = launch.spec.uefi.as_ref().filter(|uefi| !uefi.vars.is_empty()) {
            access::is_there(Path::new(&uefi.vars)).await?;
        }
        let (kernel, initrd) =
            (boot_file(launch.kernel.as_deref()).await?, boot_file(launch.initrd.as_deref()).await?);
        Ok(Self { sets, disks, floppy, kernel, initrd })
    }
}

async fn boot_file(path: Option<&Path>) -> Result<Option<BootFile>, Fault> {
    let Some(path) = path else { return Ok(None) };
    let file = path.to_owned();
    access::in_time(path, move || BootFile::open(&file)).await?.map(Some).map_err(cannot("read", path))
}

/// Everything that a process needs. It is complete before the fork, which cannot be cancelled.
#[derive(Debug)]
pub(super) struct NewProcess {
    pub(super) dir: RunDir,
    /// The guest's folder, kept open so that the paths of its sockets work.
    pub(super) anchor: Arc<File>,
    /// The name of QEMU's program, as it is configured.
    pub(super) binary: PathBuf,
    /// Its file.
    pub(super) program: PathBuf,
    pub(super) confinement: Confinement,
    pub(super) launch: Launch,
    pub(super) record: Record,
    pub(super) machine: Machine,
    pub(super) files: GuestFiles,
}

/// A process that was just started.
#[derive(Debug)]
pub(super) struct Forked {
    pub(super) process: KillOnDrop,
    pub(super) monitor: UnixStream,
    pub(super) tpm_pid: Option<u32>,
}

/// The sockets on which QEMU listens.
struct Sockets {
    monitor: UnixListener,
    console: UnixListener,
    /// The channel of the guest agent, if the VM has one.
    agent: Option<UnixListener>,
}

impl NewProcess {
    /// Stores the record, then starts the process.
    pub(super) fn fork(mut self) -> Result<Forked, Fault> {
        let busy = || Fault::Busy("an earlier process of this VM still exists".to_owned());
        let lock = self.dir.lock()?.ok_or_else(busy)?;
        self.dir.store(&self.record, false)?;
        let (sockets, monitor) = self.listen()?;
        let (serial_log, flash) = (self.open_serial_log()?, self.open_flash()?);
        let taps = self.open_taps()?;
        let devices = HostDevices::open(&self.launch, self.confinement.uid(), &mut self.files.sets)?;
        let passwords =
            network_disk::pipes(&self.launch.disks).map_err(failed("cannot start", &self.binary))?;
        let firmware_files =
            firmware::files(&self.launch.spec).map_err(failed("cannot start", &self.binary))?;
        let tpm =
            self.launch.spec.tpm.then(|| firmware::start_tpm(&self.dir, &self.launch, &self.confinement));
        let tpm = tpm.transpose().map_err(failed("cannot start", Path::new("swtpm")))?;
        let host = HostResources {
            machine: &self.machine,
            fd_sets: &self.files.sets.options(),
            flash: flash.as_ref().map(|(code, vars)| (code.as_str(), vars.as_str())),
            tpm_fd: tpm.as_ref().map(|tpm| tpm.connection.as_raw_fd()),
            kernel_fd: self.files.kernel.as_ref().map(BootFile::descriptor),
            initrd_fd: self.files.initrd.as_ref().map(BootFile::descriptor),
            firmware_files: &firmware_files
                .iter()
                .map(|(name, file)| (name.clone(), file.descriptor()))
                .collect::<Vec<_>>(),
            taps: &taps.iter().map(Queues::raw).collect::<Vec<_>>(),
            floppy: &self.files.floppy,
            qmp_fd: sockets.monitor.as_raw_fd(),
            console_fd: sockets.console.as_raw_fd(),
            agent_fd: sockets.agent.as_ref().map(AsRawFd::as_raw_fd),
            token: &self.record.token,
            serial_log: &serial_log,
            access: &self.files.disks,
            passwords: &passwords.iter().map(AsRawFd::as_raw_fd).collect::<Vec<_>>(),
            ports: &self.record.pci,
        };
        let process = KillOnDrop::new(self.spawn(&host, &devices, &lock)?);
        Ok(Forked { process, monitor, tpm_pid: tpm.map(firmware::Tpm::detach) })
    }

    fn open_taps(&self) -> Result<Vec<Queues<OwnedFd>>, Fault> {
        let open = |(index, end): (usize, _)| {
            let model = self.launch.spec.nics.get(index).map(|card| card.model).unwrap_or_default();
            tap::open(end, model, self.record.pci.nic_queues(index), self.machine.vhost_net)
        };
        self.launch.nics.iter().enumerate().map(open).collect()
    }

    /// Returns the name by which QEMU opens the log of the serial console.
    fn open_serial_log(&mut self) -> Result<String, Fault> {
        let path = self.dir.serial_log();
        let log = File::options().create(true).append(true).open(&path);
        Ok(self.files.sets.add(&path, log.map_err(failed("cannot create", &path))?))
    }

    /// Returns the names by which QEMU opens the UEFI firmware and its variables, if the VM has them.
    fn open_flash(&mut self) -> Result<Option<(String, String)>, Fault> {
        let Some((code, vars)) = firmware::flash(&self.dir, &self.launch)? else { return Ok(None) };
        let sets = &mut self.files.sets;
        Ok(Some((sets.add(&code, open_file(&code, true)?), sets.add(&vars, open_file(&vars, false)?))))
    }

    /// Creates the sockets, and connects to the monitor before QEMU runs. The connection waits in the queue of the
    /// listening socket. So nothing has to be polled, and if QEMU dies early, the connection is closed.
    fn listen(&self) -> Result<(Sockets, UnixStream), Fault> {
        let socket = |name: &str| self.dir.socket(name, &self.anchor);
        let bind = |name: &str| {
            let bound = UnixListener::bind(socket(name));
            bound.map_err(failed("cannot listen on", &self.dir.file(name)))
        };
        let monitor = bind("qmp.sock")?;
        let console = bind("console.sock")?;
        let agent = self.record.agent.then(|| bind("agent.sock")).transpose()?;
        let stream = UnixStream::connect(socket("qmp.sock"));
        let stream = stream.map_err(failed("cannot connect to", &self.dir.file("qmp.sock")))?;
        Ok((Sockets { monitor, console, agent }, stream))
    }

    /// Starts the process, which holds `lock` until it ends.
    fn spawn(&self, host: &HostResources<'_>, devices: &HostDevices, lock: &File) -> Result<Process, Fault> {
        let (log, shared) = (self.dir.file("qemu.log"), SharedFolder::of(&self.dir, &self.record));
        let log = File::create(&log).map_err(failed("cannot create", &log))?;
        let folder = shared.make().and_then(|()| File::open(&shared.path));
        let folder = folder.map_err(failed("cannot create", &shared.path))?;
        let boot_files = self.files.kernel.iter().chain(&self.files.initrd).filter_map(BootFile::grant);
        let grants: Vec<_> = boot_files.chain([Grant::Use(folder.as_fd())]).chain(devices.grants()).collect();
        let mut qemu = std::process::Command::new(&self.program);
        devices.raise_memory_lock(&mut qemu, &self.launch.spec);
        let qemu = self.confinement.confine(qemu, &grants);
        let mut qemu = qemu.map_err(failed("cannot confine", &self.binary))?;
        qemu.arg0(&self.binary).args(command::arguments(&self.launch, host)).current_dir(&shared.path);
        qemu.args(devices.arguments());
        let cpus = &self.launch.spec.cpu_affinity;
        affinity::bind(&mut qemu, cpus);
        let inherit =
            descriptors(host).chain(self.files.sets.descriptors()).chain([lock.as_raw_fd()]).collect();
        Process::spawn(qemu, log, inherit).map_err(|source| {
            if affinity::is_refusal(&source, cpus) {
                return Fault::Refused(format!("VMs are not allowed to use any of CPUs {cpus} on this host"));
            }
            Fault::File { verb: "cannot start", path: self.binary.clone(), source }
        })
    }
}

/// The descriptors that the command line names, outside of sets.
fn descriptors(host: &HostResources<'_>) -> impl Iterator<Item = RawFd> {
    let single = [
        Some(host.qmp_fd),
        Some(host.console_fd),
        host.agent_fd,
        host.tpm_fd,
        host.kernel_fd,
        host.initrd_fd,
    ];
    let files = host.firmware_files.iter().map(|(_, fd)| *fd);
    single
        .into_iter()
        .flatten()
        .chain(host.taps.iter().flat_map(|queues| queues.taps.iter().chain(&queues.vhosts)).copied())
        .chain(files)
        .chain(host.passwords.iter().copied())
}
