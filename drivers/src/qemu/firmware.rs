//! UEFI firmware and TPMs of VMs, and files that the firmware hands to the guest.
//!
//! ```text
//! <dir>/nvram/<vm uid>.fd   the UEFI variables of a VM, unless its spec names a file for them
//! <dir>/tpm/<vm uid>/       the data of its TPM
//! ```
//! Both are kept when a process of the VM ends. The firmware is found by the descriptions in its package, as other programs
//! that start QEMU do (QEMU's docs/interop/firmware.json). A TPM is a process of its own, swtpm, which ends with QEMU.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, fchown, lchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use dunlin_model::vm::ignition::IGNITION_FILES;
use dunlin_model::vm::{Arch, MachineType, VmSpec};
use rustix::process::geteuid;
use serde::Deserialize;

use super::boot_file::{self, BootFile};
use super::confinement::{Confinement, Grant};
use super::fault::Fault;
use super::process::{KillOnDrop, Process};
use super::{command, firmware_changes, firmware_state, first_variables, program};
use crate::files::{ThisMachine, rename_durably};
use crate::hypervisor::{Launch, LaunchMode};
use crate::run_dir::RunDir;

/// Folders with descriptions of firmware. The administrator's come before the distribution's.
const DESCRIPTIONS: [&str; 2] = ["/etc/qemu/firmware", "/usr/share/qemu/firmware"];
/// Features of firmware that only machines with secure boot can have. Others would not start with it.
const NEEDS_MORE: [&str; 2] = ["requires-smm", "secure-boot"];
/// Features of firmware for secure boot: it has keys, and the guest's kernel cannot replace them.
const SECURE: [&str; 3] = ["requires-smm", "secure-boot", "enrolled-keys"];
/// How the platform key begins in a file of variables: the GUID of UEFI's global variables, and the name `PK` in UTF-16.
const PLATFORM_KEY: &[u8] = b"\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8cP\0K\0\0\0";

const RESET_ADVICE: &str =
    "`dunlin vm reset-firmware --uefi` gives the VM new variables, without its boot entries";

/// UEFI firmware, as its package describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Firmware {
    pub(super) code: PathBuf,
    /// The UEFI variables of a new machine.
    pub(super) template: PathBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Description {
    interface_types: Vec<String>,
    mapping: Mapping,
    targets: Vec<Target>,
    #[serde(default)]
    features: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Mapping {
    device: String,
    executable: Option<Image>,
    nvram_template: Option<Image>,
}

#[derive(Deserialize)]
struct Image {
    filename: PathBuf,
    format: String,
}

#[derive(Deserialize)]
struct Target {
    architecture: String,
    machines: Vec<String>,
}

/// The firmware that this host prefers for a board, or what to install.
pub(super) fn find(arch: Arch, machine: MachineType, secure_boot: bool) -> Result<Firmware, String> {
    find_in(&DESCRIPTIONS.map(Path::new), arch, machine, secure_boot).ok_or_else(|| {
        let kind = if secure_boot { "UEFI firmware for secure boot" } else { "UEFI firmware" };
        let package = dunlin_program::distribution().package(arch.facts().uefi_package.unwrap_or_default());
        format!("this host has no {kind}: install the package {package}")
    })
}

/// Whether this host has UEFI firmware for the default board of an architecture.
#[must_use]
pub fn has_uefi(arch: Arch, secure_boot: bool) -> bool {
    arch.facts().uefi_package.is_some() && find(arch, arch.facts().boards[0], secure_boot).is_ok()
}

/// A description in an earlier folder replaces those with the same name in later ones. Names also give the order of preference.
fn find_in(folders: &[&Path], arch: Arch, machine: MachineType, secure_boot: bool) -> Option<Firmware> {
    let mut files = BTreeMap::new();
    for folder in folders.iter().rev() {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        files.extend(entries.map(|entry| (entry.file_name(), entry.path())));
    }
    files.values().find_map(|file| described(&fs::read(file).ok()?, arch, machine, secure_boot))
}

fn described(text: &[u8], arch: Arch, machine: MachineType, secure_boot: bool) -> Option<Firmware> {
    let Description { interface_types, mapping, targets, features } = serde_json::from_slice(text).ok()?;
    // The prefix of all versions of the board.
    let versions = command::versioned_board(machine)
        .trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')
        .trim_end_matches('-');
    let is_board = |name: &String| name.starts_with(versions) || name == machine.as_str();
    let fits = |target: &Target| {
        target.architecture == arch.family().as_str() && target.machines.iter().any(is_board)
    };
    let has = |wanted: &&str| features.iter().any(|feature| feature == wanted);
    let has_features = if secure_boot { SECURE.iter().all(has) } else { !NEEDS_MORE.iter().any(has) };
    let is_uefi = interface_types.iter().any(|kind| kind == "uefi") && mapping.device == "flash";
    let file = |image: Option<Image>| image.filter(|image| image.format == "raw").map(|image| image.filename);
    let firmware = Firmware { code: file(mapping.executable)?, template: file(mapping.nvram_template)? };
    let is_there = firmware.code.is_file() && firmware.template.is_file();
    (is_uefi && has_features && is_there && targets.iter().any(fits)).then_some(firmware)
}

/// Prepares the UEFI firmware of a VM. Returns its file and that of its variables; `None` if the VM has none.
pub(super) fn flash(dir: &RunDir, launch: &Launch) -> Result<Option<(PathBuf, PathBuf)>, Fault> {
    let Some(uefi) = &launch.spec.uefi else { return Ok(None) };
    let firmware = find(launch.spec.arch(), launch.spec.machine, uefi.secure_boot).map_err(Fault::Refused)?;
    let vars = vars_file(dir, &uefi.vars);
    let failed = |source| Fault::File { verb: "cannot make", path: vars.clone(), source };
    // Memory that arrives brings its own variables.
    let boots = launch.mode == LaunchMode::Boot;
    if boots {
        firmware_changes::reset_variables(&launch.spec, &vars).map_err(failed)?;
    }
    make_vars(&vars, || first_variables::of(launch, uefi, &firmware.template, &dir.file("")))
        .map_err(failed)?;
    if !is_as_long(&firmware.template, &vars).map_err(failed)? {
        let why = "was written by different UEFI firmware, and this host's firmware cannot read it";
        return Err(Fault::Refused(format!("{} {why}: {RESET_ADVICE}", vars.display())));
    }
    if boots {
        let keyed = find(launch.spec.arch(), MachineType::Q35, true).ok().map(|secure| secure.template);
        firmware_changes::follow_secure_boot(&launch.spec, &vars, &firmware.template, keyed.as_deref())
            .map_err(failed)?;
    }
    if uefi.secure_boot && boots && !has_keys(&vars).map_err(failed)? {
        let why = "cannot take the keys for secure boot, so the firmware would boot anything";
        return Err(Fault::Refused(format!("{} {why}: {RESET_ADVICE}", vars.display())));
    }
    Ok(Some((firmware.code, vars)))
}

/// The file with the UEFI variables of a VM: the one that its spec names, or that of this host.
pub(super) fn vars_file(dir: &RunDir, named: &str) -> PathBuf {
    if named.is_empty() { dir.vars() } else { PathBuf::from(named) }
}

/// The files that the firmware hands to the guest, by their names there: the configuration for Ignition, and others.
pub(super) fn files(spec: &VmSpec) -> io::Result<Vec<(String, BootFile)>> {
    let ignition = spec.ignition.iter().flat_map(|config| IGNITION_FILES.map(|name| (name, config)));
    let all = ignition.chain(spec.fw_cfg.iter().map(|(name, content)| (name.as_str(), content)));
    all.map(|(name, content)| Ok((name.to_owned(), BootFile::with(content.expose().as_bytes())?))).collect()
}

/// Creates the UEFI variables of a VM if there are none. A crash leaves no incomplete file.
fn make_vars(to: &Path, content: impl FnOnce() -> io::Result<Vec<u8>>) -> io::Result<()> {
    if to.exists() {
        return Ok(());
    }
    let content = content()?;
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    let mut name = to.as_os_str().to_owned();
    name.push(".new");
    let fresh = PathBuf::from(name);
    let mut file = File::options().create(true).write(true).truncate(true).mode(0o600).open(&fresh)?;
    file.write_all(firmware_state::without_padding(&content))?;
    file.set_len(content.len() as u64)?;
    rename_durably(&ThisMachine, &fresh, to)
}

/// Whether the variables have the length that this build of the firmware uses. With another length it hangs.
fn is_as_long(template: &Path, vars: &Path) -> io::Result<bool> {
    Ok(fs::metadata(template)?.len() == fs::metadata(vars)?.len())
}

/// Whether a platform key was ever enrolled in the variables. Those of a VM that began without secure boot have none.
fn has_keys(vars: &Path) -> io::Result<bool> {
    Ok(fs::read(vars)?.windows(PLATFORM_KEY.len()).any(|bytes| bytes == PLATFORM_KEY))
}

/// A TPM that runs. It ends by itself only with a QEMU that has connected to it, so until then it is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Tpm {
    /// QEMU's end of the connection.
    pub(super) connection: OwnedFd,
    pub(super) process: KillOnDrop,
}

impl Tpm {
    /// Leaves the process to its QEMU. Returns its pid.
    pub(super) fn detach(self) -> u32 {
        let process = self.process.owned();
        let pid = process.id.pid;
        // The process stays a zombie until it is reaped.
        tokio::spawn(async move { process.gone().await });
        pid
    }
}

/// Starts the TPM of a VM.
pub(super) fn start_tpm(dir: &RunDir, launch: &Launch, confinement: &Confinement) -> io::Result<Tpm> {
    firmware_changes::reset_tpm(dir, launch)?;
    spawn_tpm(dir, confinement)
}

pub(super) fn spawn_tpm(dir: &RunDir, confinement: &Confinement) -> io::Result<Tpm> {
    let state = own_tpm_folder(dir, confinement.uid())?;
    let (ours, its) = UnixStream::pair()?;
    let mut swtpm =
        confinement.command(&program::locate(Path::new("swtpm")), &[Grant::Manage(state.as_fd())])?;
    swtpm.args(["socket", "--tpm2", "--terminate", "--tpmstate"]);
    // By its descriptor: the process may not enter the folders above it.
    swtpm.arg(format!("dir={}", boot_file::path_of(state.as_raw_fd())));
    swtpm.arg("--ctrl").arg(format!("type=unixio,clientfd={}", its.as_raw_fd()));
    let log = File::create(dir.file("swtpm.log"))?;
    let process = Process::spawn(swtpm, log, vec![its.as_raw_fd(), state.as_raw_fd()])?;
    Ok(Tpm { connection: ours.into(), process: KillOnDrop::new(process) })
}

/// Opens the folder with the data of the TPM, and gives it to `uid`, or else to the agent's user.
fn own_tpm_folder(dir: &RunDir, uid: Option<u32>) -> io::Result<File> {
    let (folder, uid) = (dir.tpm(), uid.unwrap_or_else(|| geteuid().as_raw()));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    for entry in fs::read_dir(&folder)? {
        // An earlier process may have left a link.
        lchown(entry?.path(), Some(uid), None)?;
    }
    let folder = File::open(folder)?;
    fchown(&folder, Some(uid), None)?;
    Ok(folder)
}

/// Deletes the UEFI variables of a VM and the data of its TPM.
pub(super) fn erase(dir: &RunDir) -> io::Result<()> {
    let vars =
        [dir.vars(), firmware_state::old(&dir.vars()), firmware_state::tpm_note(dir)].map(fs::remove_file);
    for removed in vars.into_iter().chain([fs::remove_dir_all(dir.tpm())]) {
        match removed {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dunlin_model::Secret;

    use super::*;

    /// The guest's Ignition finds its configuration under both of its names, and all other files are there too.
    #[test]
    fn files_have_their_names_in_the_guest() {
        let fw_cfg = [("opt/b", "two"), ("opt/a", "one")];
        let fw_cfg = fw_cfg.map(|(name, content)| (name.to_owned(), Secret::new(content))).into();
        let spec = VmSpec { ignition: Some(Secret::new("{}")), fw_cfg, ..VmSpec::new(64) };
        let read = |file: &BootFile| fs::read_to_string(boot_file::path_of(file.descriptor())).expect("read");
        let written = files(&spec).expect("written").into_iter().map(|(name, file)| (name, read(&file)));
        let expected =
            [(IGNITION_FILES[0], "{}"), (IGNITION_FILES[1], "{}"), ("opt/a", "one"), ("opt/b", "two")];
        let expected = expected.map(|(name, content)| (name.to_owned(), content.to_owned()));
        assert_eq!(written.collect::<Vec<_>>(), expected);
    }

    /// The first description that fits a plain q35 is used. One of the administrator replaces one with the same name of the distribution.
    #[test]
    fn firmware_is_found_as_it_is_described() {
        let dir = tempfile::tempdir().expect("dir");
        let (etc, usr) = (dir.path().join("etc"), dir.path().join("usr"));
        let file = |name: &str| {
            let path = dir.path().join(name);
            fs::write(&path, "x").expect("write");
            path
        };
        let (code, vars) = (file("code.fd"), file("vars.fd"));
        let describe = |folder: &Path, name: &str, code: &Path, features: &str| {
            fs::create_dir_all(folder).expect("folder");
            let text = format!(
                r#"{{"interface-types":["uefi"],"mapping":{{"device":"flash",
                "executable":{{"filename":{code:?},"format":"raw"}},
                "nvram-template":{{"filename":{vars:?},"format":"raw"}}}},
                "targets":[{{"architecture":"x86_64","machines":["pc-q35-*"]}}],"features":[{features}],"tags":[]}}"#
            );
            fs::write(folder.join(name), text).expect("write");
        };
        let on = |machine| find_in(&[&etc, &usr], Arch::I686, machine, false).map(|firmware| firmware.code);
        let found = || on(MachineType::Q35);
        assert_eq!(found(), None);
        describe(&usr, "40-secure.json", &code, r#""secure-boot","requires-smm""#);
        fs::write(usr.join("50-broken.json"), "{").expect("write");
        assert_eq!(found(), None);
        let secure = || find_in(&[&etc, &usr], Arch::I686, MachineType::Q35, true);
        assert_eq!(secure(), None, "without keys it would start anything");
        describe(&usr, "45-keys.json", &code, r#""secure-boot","requires-smm","enrolled-keys""#);
        assert!(secure().is_some() && found().is_none());
        describe(&usr, "60-plain.json", &code, r#""acpi-s3""#);
        assert_eq!(found(), Some(code.clone()));
        let own = file("own.fd");
        describe(&etc, "60-plain.json", &own, "");
        assert_eq!((found(), on(MachineType::Pc)), (Some(own), None), "it says nothing of the older board");
        // An empty file disables a description of the distribution.
        fs::write(etc.join("60-plain.json"), "").expect("write");
        assert_eq!(found(), None);
        make_vars(&dir.path().join("a/b.fd"), || fs::read(&vars)).expect("made");
        assert_eq!(fs::read(dir.path().join("a/b.fd")).expect("read"), b"x");
        fs::write(dir.path().join("long.fd"), "of another build").expect("write");
        let fits = ["a/b.fd", "long.fd"].map(|name| is_as_long(&vars, &dir.path().join(name)).expect("both"));
        assert_eq!(fits, [true, false]);
    }
}
