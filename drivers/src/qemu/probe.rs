//! Finds out what QEMU and KVM can do on this host, by using them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;

use dunlin_model::VmId;
use dunlin_model::capabilities::{Accel, AccelProbe, DriverCapabilities, DriverName, DriverPower};
use dunlin_model::vm::{Arch, CpuLevel};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::confinement::{self, Confinement, Support};
use super::pci::PCI_PANIC;
use super::qmp::{Qmp, QmpError};
use super::{Site, command, cpu, emulator, fast_path, findings, firmware, gaps, network_disk, tls};

/// Deadline of a probe. QEMU starts within 0.1 s, and without KVM its firmware needs as long again for its first output.
const PROBE_DEADLINE: Duration = Duration::from_secs(20);
/// How much output of the firmware proves that a vCPU runs, bytes.
const WORDS_BYTES: usize = 8;

/// The QMP commands that each power of the driver needs.
const COMMANDS: &[(DriverPower, &[&str])] = &[
    (DriverPower::Pause, &["stop", "cont"]),
    (DriverPower::Shutdown, &["system_powerdown"]),
    (DriverPower::Reset, &["system_reset"]),
    (DriverPower::Save, &["migrate", "migrate-incoming", "getfd"]),
    (DriverPower::Migrate, &["migrate", "migrate-incoming", "migrate-continue", "migrate_cancel"]),
    (
        DriverPower::MigrateStorage,
        &["nbd-server-start", "block-export-add", "blockdev-mirror", "block-job-cancel", "migrate-continue"],
    ),
    (DriverPower::MigrateTls, &["migrate", "migrate-incoming", "object-add", "object-del"]),
    (
        DriverPower::Snapshot,
        &[
            "transaction",
            "blockdev-snapshot-internal-sync",
            "blockdev-snapshot-delete-internal-sync",
            "migrate",
        ],
    ),
    (DriverPower::Console, &["query-chardev"]),
    (DriverPower::Vnc, &["query-vnc", "set_password"]),
    (DriverPower::GuestAgent, &["query-chardev"]),
    (DriverPower::Screenshot, &["screendump"]),
    (
        DriverPower::HotPlug,
        &["device_add", "device_del", "blockdev-add", "blockdev-del", "netdev_add", "netdev_del", "qom-list"],
    ),
    (DriverPower::ChangeMedium, &["blockdev-change-medium", "eject", "query-block"]),
    (DriverPower::LimitDisk, &["block_set_io_throttle", "query-block"]),
    (DriverPower::GrowDisk, &["block_resize", "query-named-block-nodes"]),
    (DriverPower::Iscsi, &["blockdev-add"]),
    (DriverPower::Rbd, &["blockdev-add"]),
    (DriverPower::PostCopy, &["migrate-start-postcopy"]),
];

/// Probes everything. What does not work is reported, never returned as an error.
pub(super) async fn probe(site: &Site) -> DriverCapabilities {
    // Before the rest, which is kept: what a broken QEMU shows would outlast its repair.
    let offers = match offers(site).await {
        Ok(offers) => offers,
        Err(why) => {
            let evidence = format!("{} does not answer: {why}", site.config.binary.display());
            let accels = [Accel::Kvm, Accel::Tcg].map(|accel| AccelProbe {
                accel,
                usable: false,
                evidence: evidence.clone(),
            });
            return DriverCapabilities {
                name: DriverName::Qemu,
                accels: accels.into(),
                ..Default::default()
            };
        }
    };
    let (kvm, support, emulators) =
        tokio::join!(findings::kvm(site), confinement::support(site), emulator::all(site));
    let tcg = match support.boot.clone().filter(|boot| boot.accel == Accel::Tcg) {
        Some(boot) => boot,
        None => boots(site, Accel::Tcg).await,
    };
    let mut found =
        DriverCapabilities { name: DriverName::Qemu, accels: vec![kvm, tcg], ..Default::default() };
    found.version = offers.version;
    found.machines = offers.machines;
    found.cpu_features.clone_from(&offers.hardware.cpu_features);
    // An error means that the hardware is known from an earlier call.
    let _ = findings::of(site).await.hardware.set(offers.hardware.clone());
    found.fallbacks.clone_from(&fast_path::of(site).await.fallbacks);
    if !offers.hardware.exports_from_threads {
        found
            .fallbacks
            .push(format!("no I/O thread for SCSI disks (it needs QEMU {EXPORTS_FROM_THREADS_FROM})"));
    }
    found.cpu_models = offers.cpu_models;
    found.powers = offers.powers;
    found.gaps = offers.gaps;
    found.emulators = emulators.iter().map(|emulator| emulator.report.clone()).collect();
    found.cpu_tune_problem.clone_from(&support.cpu_tune_problem);
    found.unconfined = support.gaps.join("; ");
    // Snapshots of disks that no process has open need `qemu-img`, and a TPM needs `swtpm`.
    let tpm = super::tpm_probe::try_tpm(&site.config.dir, support).await;
    if let Some(error) = tpm.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(%error, "swtpm does not work");
        found.gaps.insert(dunlin_model::host_gap::Gap::Swtpm.as_str().to_owned());
    }
    for (works, power) in [(runs("qemu-img").await, DriverPower::Snapshot), (tpm.is_ok(), DriverPower::Tpm)] {
        if !works {
            found.powers.remove(&power);
            found.emulators.iter_mut().for_each(|emulator| emulator.powers.retain(|has| *has != power));
        }
    }
    found
}

async fn runs(program: &str) -> bool {
    let deadline = dunlin_program::Deadline::After(PROBE_DEADLINE);
    dunlin_program::run(dunlin_program::command(program).arg("--version"), deadline).await.is_ok()
}

/// The virtual hardware in which builds of QEMU differ.
#[derive(Clone, Debug, Default)]
pub(super) struct Hardware {
    /// The names of all boards.
    pub(super) boards: BTreeSet<String>,
    /// The build has no [`PCI_PANIC`], like that of RHEL 9.
    pub(super) lacks_pci_panic: bool,
    /// Its I/O threads can lose the interrupt of a finished request when an emulated guest is stopped, and that disk hangs for good.
    pub(super) loses_interrupts: bool,
    /// It survives an [NBD export](super::serving) of a disk that is in an I/O thread, which a SCSI disk never leaves.
    pub(super) exports_from_threads: bool,
    /// See [`has_reliable_io_uring`].
    pub(super) has_reliable_io_uring: bool,
    /// Its virtio devices have the property `queue_reset`.
    pub(super) has_queue_reset: bool,
    /// The CPU features that guests can have: with KVM if that works, else emulated.
    pub(super) cpu_features: BTreeSet<String>,
}

/// The first major release of QEMU that is taken to lose interrupts: 10.0.2 was seen to, and 7.2 was not. No question to QEMU shows it.
const LOSES_INTERRUPTS_FROM: u64 = 8;
/// The first one whose NBD server closes its clients in the main thread. A probe would crash the others at each start of the agent.
const EXPORTS_FROM_THREADS_FROM: u64 = 9;

/// Earlier releases can forget a request that io_uring has to repeat, such as a short read at the end of a qcow2. A migration then freezes
/// its guest for good. The fix is "block/io_uring: avoid potentially getting stuck after resubmit at the end of ioq_submit()".
fn has_reliable_io_uring(version: [u64; 3]) -> bool {
    version >= [10, 1, 3] || ([10, 0, 7]..[10, 1, 0]).contains(&version)
}

/// The hardware of this host's QEMU. Its first response is kept, since the agent is restarted after an update of QEMU. A failure is not,
/// because a busy host lets the probe time out.
pub(super) async fn hardware(site: &Site) -> &Hardware {
    static UNKNOWN: LazyLock<Hardware> = LazyLock::new(Hardware::default);
    let probe = || async { offers(site).await.map(|offers| offers.hardware) };
    findings::of(site).await.hardware.get_or_try_init(probe).await.unwrap_or(&UNKNOWN)
}

/// What one program of QEMU can do.
#[derive(Default)]
pub(super) struct Offers {
    pub(super) version: String,
    pub(super) machines: BTreeSet<String>,
    pub(super) hardware: Hardware,
    pub(super) cpu_models: BTreeSet<String>,
    pub(super) powers: BTreeSet<DriverPower>,
    pub(super) gaps: BTreeSet<String>,
}

async fn offers(site: &Site) -> Result<Offers, String> {
    let (on_kvm, arch) = (findings::kvm(site).await.usable, site.config.arch);
    query(&site.config.binary, on_kvm, |qmp| async move {
        let mut offers = machine_offers(&qmp, arch, on_kvm).await?;
        offers.powers.extend(functions(&qmp).await?);
        offers.gaps = gaps::find(&qmp, arch, &offers.hardware.boards).await;
        Ok(offers)
    })
    .await
}

pub(super) async fn emulated_offers(program: &Path, arch: Arch) -> Result<Offers, String> {
    query(program, false, |qmp| async move { machine_offers(&qmp, arch, false).await }).await
}

/// Asks a QEMU without a machine what it can do.
async fn query<F>(program: &Path, on_kvm: bool, requests: impl FnOnce(Qmp) -> F) -> Result<Offers, String>
where
    F: Future<Output = Result<Offers, QmpError>>,
{
    let (mut qemu, stream) = start_without_machine(program, on_kvm).map_err(|e| e.to_string())?;
    let asked = async { requests(Qmp::over(stream, Instant::now() + PROBE_DEADLINE).await?.0).await }.await;
    let _ = qemu.start_kill();
    let error = match asked {
        Ok(offers) => return Ok(offers),
        Err(error) => error,
    };
    let mut words = String::new();
    if let Some(stderr) = &mut qemu.stderr {
        let _ = timeout(Duration::from_secs(1), stderr.read_to_string(&mut words)).await;
    }
    let words = words.trim();
    Err(if words.is_empty() { error.to_string() } else { words.to_owned() })
}

/// The command for a QEMU that ends with its probe, and with the agent. It never ends by itself.
fn short_lived(qemu: impl Into<Command>) -> Command {
    let mut qemu = qemu.into();
    qemu.args(["-nodefaults", "-no-user-config", "-display", "none"]).kill_on_drop(true);
    crate::process::end_with_this_process(qemu.as_std_mut());
    qemu
}

/// Starts a QEMU without a machine, and returns the connection to its monitor.
pub(super) fn start_without_machine(program: &Path, on_kvm: bool) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    // Its monitor is on its standard input, which is a socket that only we can use.
    let mut qemu = short_lived(Command::new(program));
    qemu.args([
        "-S",
        "-machine",
        "none",
        "-accel",
        if on_kvm { "kvm" } else { "tcg" },
        // Only a process that waits for a migration tells whether it supports post-copy.
        "-incoming",
        "defer",
    ]);
    qemu.args(["-chardev", "socket,id=qmp,fd=0", "-mon", "chardev=qmp,mode=control"]);
    qemu.stdin(Stdio::from(std::os::fd::OwnedFd::from(theirs))).stdout(Stdio::null()).stderr(Stdio::piped());
    let child = qemu.spawn()?;
    // The command keeps QEMU's end of the socket open. Without this the stream would never end.
    drop(qemu);
    ours.set_nonblocking(true)?;
    Ok((child, UnixStream::from_std(ours)?))
}

/// The powers that are the same for all architectures.
async fn functions(qmp: &Qmp) -> Result<BTreeSet<DriverPower>, QmpError> {
    let commands = qmp.run("query-commands", json!({})).await?;
    let fetch = json!({ "capabilities": [{ "capability": "postcopy-ram", "state": true }] });
    let has = [
        (DriverPower::HotPlug, has_devices(qmp, &["pcie-root-port"]).await),
        (DriverPower::MigrateTls, tls::is_offered(qmp).await),
        (DriverPower::PostCopy, qmp.run("migrate-set-capabilities", fetch).await.is_ok()),
        (DriverPower::Iscsi, network_disk::is_offered(qmp, "iscsi://127.0.0.1/none/0").await),
        (DriverPower::Rbd, network_disk::is_offered(qmp, "rbd:none/none").await),
    ];
    Ok(powers(&commands, &has))
}

/// The others: firmware and devices.
async fn parts(qmp: &Qmp, arch: Arch) -> BTreeSet<DriverPower> {
    let tpm = arch.facts().tpm;
    let has = [
        (DriverPower::Uefi, firmware::has_uefi(arch, false)),
        (DriverPower::SecureBoot, firmware::has_uefi(arch, true)),
        (DriverPower::Tpm, tpm.is_some() && has_devices(qmp, tpm.as_slice()).await),
        (
            DriverPower::VmwareDevices,
            arch.is_x86() && has_devices(qmp, &["pvscsi", "mptsas1068", "vmxnet3"]).await,
        ),
    ];
    has.into_iter().filter_map(|(part, has)| has.then_some(part)).collect()
}

async fn machine_offers(qmp: &Qmp, arch: Arch, on_kvm: bool) -> Result<Offers, QmpError> {
    let machines = qmp.run("query-machines", json!({})).await?;
    // Not every architecture has these two.
    let models = qmp.run("query-cpu-definitions", json!({})).await.unwrap_or_default();
    let widest = qmp.run("query-cpu-model-expansion", cpu::expansion_request("max")).await;
    let cpu_features = cpu::features(&widest.unwrap_or_default());
    let mut cpu_models = known_models(&models, on_kvm);
    cpu_models.retain(|model| arch.has_cpu(model));
    cpu_models.extend(cpu_levels(&cpu_features));
    let panic = qmp.run("device-list-properties", json!({ "typename": PCI_PANIC })).await;
    let nic = qmp
        .run("device-list-properties", json!({ "typename": "virtio-net-device" }))
        .await
        .unwrap_or_default();
    let version @ [major, ..] =
        ["major", "minor", "micro"].map(|part| qmp.greeting["qemu"][part].as_u64().unwrap_or_default());
    let hardware = Hardware {
        cpu_features,
        boards: machines.as_array().into_iter().flatten().filter_map(|m| text(&m["name"])).collect(),
        lacks_pci_panic: matches!(panic, Err(QmpError::Refused { .. })),
        loses_interrupts: major >= LOSES_INTERRUPTS_FROM,
        exports_from_threads: major >= EXPORTS_FROM_THREADS_FROM,
        has_reliable_io_uring: has_reliable_io_uring(version),
        has_queue_reset: nic
            .as_array()
            .into_iter()
            .flatten()
            .any(|property| property["name"] == "queue_reset"),
    };
    Ok(Offers {
        version: version_text(&qmp.greeting),
        machines: known_machines(&machines, arch),
        hardware,
        cpu_models,
        powers: parts(qmp, arch).await,
        gaps: BTreeSet::new(),
    })
}

/// A question about one type loads only that module. A list of types would load all modules.
pub(super) async fn has_devices(qmp: &Qmp, devices: &[&str]) -> bool {
    for device in devices {
        if qmp.run("device-list-properties", json!({ "typename": device })).await.is_err() {
            return false;
        }
    }
    true
}

/// The levels of x86-64 for which the accelerator has all features.
fn cpu_levels(features: &BTreeSet<String>) -> impl Iterator<Item = String> {
    let runs = |level: &CpuLevel| level.features().all(|feature| features.contains(feature));
    CpuLevel::ALL.into_iter().filter(runs).map(|level| level.name().to_owned())
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn version_text(version: &Value) -> String {
    let part = |key: &str| version["qemu"][key].as_u64().unwrap_or(0);
    format!("{}.{}.{}", part("major"), part("minor"), part("micro"))
}

/// The boards that Dunlin supports and this QEMU has, by name or alias.
fn known_machines(machines: &Value, arch: Arch) -> BTreeSet<String> {
    let all = machines.as_array().into_iter().flatten();
    let names = all.flat_map(|machine| [text(&machine["name"]), text(&machine["alias"])]).flatten();
    names.filter(|name| arch.facts().boards.iter().any(|board| board.as_str() == name)).collect()
}

/// The CPU models of this QEMU. With KVM only those whose features the host's CPU has.
fn known_models(models: &Value, on_kvm: bool) -> BTreeSet<String> {
    let lacks_nothing = |model: &&Value| {
        !on_kvm || model["unavailable-features"].as_array().is_none_or(std::vec::Vec::is_empty)
    };
    let all = models.as_array().into_iter().flatten().filter(lacks_nothing);
    all.filter_map(|model| text(&model["name"])).collect()
}

/// The powers for which QEMU has all commands. `has_else` has what else was found out about some of them.
fn powers(commands: &Value, has_else: &[(DriverPower, bool)]) -> BTreeSet<DriverPower> {
    let has: BTreeSet<&str> =
        commands.as_array().into_iter().flatten().filter_map(|command| command["name"].as_str()).collect();
    let complete = COMMANDS.iter().filter(|(_, needed)| needed.iter().all(|command| has.contains(command)));
    let complete = complete.map(|(power, _)| *power);
    complete.filter(|power| !has_else.contains(&(*power, false))).collect()
}

/// Why the firmware has printed nothing.
#[derive(Debug)]
pub(super) enum BootFailure {
    Failed(String),
    TimedOut(String),
}

pub(super) async fn boots(site: &Site, accel: Accel) -> AccelProbe {
    let failed = |(BootFailure::Failed(evidence) | BootFailure::TimedOut(evidence))| AccelProbe {
        accel,
        usable: false,
        evidence,
    };
    boot(short_lived(Command::new(&site.config.binary)), site.config.arch, accel).await.unwrap_or_else(failed)
}

/// Whether a vCPU also runs in a QEMU that is confined like this, and has these options.
pub(super) async fn boots_confined(
    accel: Accel,
    support: &Support,
    options: &[&str],
) -> Result<AccelProbe, BootFailure> {
    let failed = |error: io::Error| BootFailure::Failed(error.to_string());
    let confinement = Confinement::new(support, VmId(Uuid::new_v4())).map_err(failed)?;
    let mut qemu = short_lived(confinement.command(&support.program, &[]).map_err(failed)?);
    qemu.args(options);
    boot(qemu, support.arch, accel).await
}

/// Waits for the first output of the firmware, which proves that a vCPU runs.
async fn boot(mut qemu: Command, arch: Arch, accel: Accel) -> Result<AccelProbe, BootFailure> {
    let name = if accel == Accel::Kvm { "kvm" } else { "tcg" };
    qemu.args(["-accel", name, "-chardev", "stdio,id=words,signal=off"]);
    add_board(&mut qemu, arch, accel).map_err(BootFailure::Failed)?;
    qemu.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let told = timeout(PROBE_DEADLINE, first_words(qemu)).await;
    match told {
        Ok(Ok(words)) => {
            let evidence = format!("QEMU's firmware ran under {name} and printed {words:?}");
            Ok(AccelProbe { accel, usable: true, evidence })
        }
        Ok(Err(why)) => Err(BootFailure::Failed(format!("QEMU does not run under {name}: {why}"))),
        Err(_) => Err(BootFailure::TimedOut(format!(
            "QEMU's firmware printed nothing under {name} within {PROBE_DEADLINE:?}"
        ))),
    }
}

/// The default board of VMs, with firmware that writes to the character device `words`.
fn add_board(qemu: &mut Command, arch: Arch, accel: Accel) -> Result<(), String> {
    if arch.is_x86() {
        // SeaBIOS writes its log to this port if the machine has one.
        qemu.args(["-machine", "q35", "-m", "16", "-device", "isa-debugcon,iobase=0x402,chardev=words"]);
        return Ok(());
    }
    let board = arch.facts().boards[0];
    let code = command::escaped(&firmware::find(arch, board, false)?.code);
    qemu.args([
        "-machine",
        board.as_str(),
        "-m",
        "128",
        "-cpu",
        arch.default_cpu(accel),
        "-serial",
        "chardev:words",
    ]);
    qemu.args([
        "-machine",
        command::arm_interrupts(accel),
        "-drive",
        &format!("if=pflash,format=raw,readonly=on,file={code}"),
    ]);
    Ok(())
}

async fn first_words(mut qemu: Command) -> Result<String, String> {
    let mut child = qemu.spawn().map_err(|e| e.to_string())?;
    let mut words = Vec::new();
    let stdout = child.stdout.take().ok_or("no output")?;
    stdout.take(WORDS_BYTES as u64).read_to_end(&mut words).await.map_err(|e| e.to_string())?;
    if words.len() == WORDS_BYTES {
        let _ = child.kill().await;
        return Ok(String::from_utf8_lossy(&words).into_owned());
    }
    let mut complaint = String::new();
    if let Some(stderr) = &mut child.stderr {
        let _ = stderr.read_to_string(&mut complaint).await;
    }
    let status = child.wait().await.map_err(|e| e.to_string())?;
    Err(format!("{} ({status})", complaint.trim()))
}
