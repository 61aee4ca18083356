//! The firmware state of a VM: its UEFI variables and the data of its TPM, in one document that is stored and moved with the disks.
//!
//! ```text
//!  {"version":1,"uefi":"<the variables in Base64>","tpm":"<the file of swtpm in Base64>","vars":"<SnapshotFirmware::vars>"}
//! ```
//! The variables of aarch64 fill less than 1 MiB of their 64. Version 2 leaves out the zeros at their end, and has their length in
//! `uefi_bytes`. Smaller ones stay in version 1, which older releases read.
//!
//! This file owns the format. Who has both the document and a disk that is encrypted with the TPM can read the
//! disk, so only root can read the document.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_appliance::uefi::Variables;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::access;
use super::fault::Fault;
use super::firmware::vars_file;
use super::save::{failed, part};
use crate::files::{Files as _, ThisMachine, rename_durably};
use crate::hypervisor::SnapshotFirmware;
use crate::run_dir::RunDir;

/// Version of the document. One with a higher version is refused.
const VERSION: u32 = 2;
/// Most of the variables that a document has, bytes. Storage pools and backups read documents of up to 16 MiB.
const VARIABLES_BYTES_MAX: usize = 8 << 20;
/// The largest flash chip of any board, bytes.
const FLASH_BYTES_MAX: usize = 64 << 20;
/// The file in which swtpm keeps everything of a TPM 2.0 that is off, in the folder of the TPM.
const TPM_FILE: &str = "tpm2-00.permall";
/// How much of that file is read, bytes. The memory of a TPM has less than 200 KiB.
const TPM_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Document {
    version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uefi: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uefi_bytes: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tpm: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    vars: String,
    /// The last reset that the TPM has had, ms since the epoch. The variables note theirs themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tpm_reset_ms: Option<u64>,
}

/// The UEFI boot entries in a document, in the form of `uefi.initial_variables`. Empty if it has none, or cannot be read.
#[must_use]
pub fn boot_entries(state: &[u8]) -> BTreeMap<String, String> {
    let read =
        || Variables::read(&STANDARD.decode(serde_json::from_slice::<Document>(state).ok()?.uefi?).ok()?);
    read().map(|variables| variables.entries_for_copy()).unwrap_or_default()
}

pub(super) fn tpm_file(dir: &RunDir) -> PathBuf {
    dir.tpm().join(TPM_FILE)
}

/// The file with the time of the last reset. It is beside the folder that swtpm owns.
pub(super) fn tpm_note(dir: &RunDir) -> PathBuf {
    dir.tpm().with_extension("reset")
}

/// 0: the TPM was never reset.
pub(super) fn tpm_reset_ms(dir: &RunDir) -> io::Result<u64> {
    match fs::read_to_string(tpm_note(dir)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        text => text?.parse().map_err(io::Error::other),
    }
}

pub(super) fn note_tpm_reset(dir: &RunDir, time_ms: u64) -> io::Result<()> {
    if tpm_reset_ms(dir)? == time_ms {
        Ok(())
    } else {
        settle(&tpm_note(dir), time_ms.to_string().as_bytes())
    }
}

/// Takes a file away, and keeps it as the old one.
pub(super) fn set_aside(file: &Path) -> io::Result<()> {
    refuse_open(file)?;
    rename_durably(&ThisMachine, file, &old(file))
}

/// The file with the UEFI variables of a VM, and that with the data of its TPM.
fn places(dir: &RunDir, vars: &str) -> [PathBuf; 2] {
    [vars_file(dir, vars), tpm_file(dir)]
}

/// Path at which the old content of a replaced file is kept.
pub(super) fn old(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".old");
    name.into()
}

/// Fails if the UEFI variables are on a network share that does not answer. Otherwise the guest would be stopped until that is noticed.
pub(super) async fn reach(dir: &RunDir, firmware: &SnapshotFirmware) -> Result<(), Fault> {
    let (file, own, vars) = (vars_file(dir, &firmware.vars), dir.clone(), firmware.vars.clone());
    // Any other error is reported by `keep`.
    access::in_time(&file, move || drop(read(&own, &vars))).await
}

/// Writes the firmware state of a VM to the file of a snapshot, durably.
pub(super) async fn keep(dir: &RunDir, firmware: &SnapshotFirmware) -> Result<(), Fault> {
    let (own, to) = (dir.clone(), firmware.clone());
    let work = move || match read(&own, &to.vars)? {
        Some(state) => settle(&to.file, &state),
        None => Ok(()),
    };
    access::in_time(&firmware.file, work).await?.map_err(failed("cannot write", &firmware.file))
}

/// Reverts a VM without a process to the firmware state in a snapshot. The variables go to the file that the spec named then,
/// since the spec is reverted too. Succeeds if the snapshot has no firmware state here: the VM may have been on another host then.
pub(super) async fn put_back(dir: &RunDir, firmware: &SnapshotFirmware) -> Result<(), Fault> {
    let (own, from) = (dir.clone(), firmware.file.clone());
    let work = move || match fs::read(&from) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        state => write(&own, None, &state?),
    };
    access::in_time(&firmware.file, work).await?.map_err(failed("cannot put back", &firmware.file))
}

/// Replaces the firmware state of a VM by `state`.
pub(super) async fn give(dir: RunDir, vars: String, state: Vec<u8>) -> Result<(), Fault> {
    let file = vars_file(&dir, &vars);
    let given = access::in_time(&file, move || write(&dir, Some(&vars), &state)).await?;
    given.map_err(failed("cannot restore", &file))
}

/// The firmware state that this host has of a VM. The guest may be writing to it, block by block, so it is read
/// twice, and must be the same both times.
pub(super) async fn own(dir: RunDir) -> Result<Option<Vec<u8>>, Fault> {
    let file = dir.vars();
    let looks = access::in_time(&file, move || io::Result::Ok((read(&dir, "")?, read(&dir, "")?))).await?;
    let (before, now) = looks.map_err(failed("cannot read", &file))?;
    if before != now {
        return Err(Fault::Busy("its guest is writing UEFI variables or to its TPM".to_owned()));
    }
    Ok(now)
}

/// When the state that [`own`] reads was last written.
pub(super) async fn modified(dir: RunDir) -> Option<SystemTime> {
    let of_file = |file: PathBuf| fs::symlink_metadata(file).ok()?.modified().ok();
    tokio::task::spawn_blocking(move || places(&dir, "").into_iter().filter_map(of_file).max()).await.ok()?
}

/// Reads one of the two files. That of the TPM is in a folder of swtpm's, which must not make the agent read another one by a link.
fn read_file(file: &Path) -> io::Result<Vec<u8>> {
    if !file.ends_with(TPM_FILE) {
        return fs::read(file);
    }
    let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(file)?;
    let mut content = Vec::new();
    file.take(TPM_BYTES_MAX).read_to_end(&mut content)?;
    Ok(content)
}

/// Reads the firmware state of a VM. `None` if it has neither UEFI variables nor a TPM.
fn read(dir: &RunDir, vars: &str) -> io::Result<Option<Vec<u8>>> {
    let [uefi, tpm] = places(dir, vars).map(|file| match read_file(&file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content.map(Some),
    });
    let (uefi, tpm) = (uefi?, tpm?);
    if uefi.is_none() && tpm.is_none() {
        return Ok(None);
    }
    let used = uefi.as_deref().map(without_padding);
    if used.is_some_and(|used| used.len() > VARIABLES_BYTES_MAX) {
        return Err(io::Error::other(format!(
            "its UEFI variables take more than {} MiB",
            VARIABLES_BYTES_MAX >> 20
        )));
    }
    let uefi_bytes = uefi.as_ref().map(Vec::len).filter(|bytes| *bytes > VARIABLES_BYTES_MAX);
    let [uefi, tpm] = [used, tpm.as_deref()].map(|content| Some(STANDARD.encode(content?)));
    let version = if uefi_bytes.is_some() { VERSION } else { 1 };
    let tpm_reset_ms = Some(tpm_reset_ms(dir)?).filter(|time_ms| *time_ms > 0);
    Ok(Some(serde_json::to_vec(&Document {
        version,
        uefi,
        uefi_bytes,
        tpm,
        vars: vars.to_owned(),
        tpm_reset_ms,
    })?))
}

/// The content of a large flash chip without the blocks of zeros at its end. That of a small one as it is.
pub(super) fn without_padding(flash: &[u8]) -> &[u8] {
    let mut used = flash;
    while let Some(rest) = used.strip_suffix(&[0; 4096]).filter(|_| flash.len() > VARIABLES_BYTES_MAX) {
        used = rest;
    }
    used
}

/// Writes the firmware state of a VM. `vars` is the file that the spec names for its UEFI variables; `None`: the
/// one that it named when `state` was read.
fn write(dir: &RunDir, vars: Option<&str>, state: &[u8]) -> io::Result<()> {
    let Document { version, uefi, uefi_bytes, tpm, vars: then, tpm_reset_ms } =
        serde_json::from_slice(state)?;
    if version > VERSION {
        return Err(io::Error::other("a newer version of Dunlin wrote it"));
    }
    if tpm.is_some() {
        note_tpm_reset(dir, tpm_reset_ms.unwrap_or(0))?;
    }
    for (file, (content, bytes)) in
        places(dir, vars.unwrap_or(&then)).iter().zip([(uefi, uefi_bytes), (tpm, None)])
    {
        if let Some(content) = content {
            let content = STANDARD.decode(content).map_err(io::Error::other)?;
            let padding = vec![0; bytes.unwrap_or(0).min(FLASH_BYTES_MAX).saturating_sub(content.len())];
            replace(file, &[content, padding].concat())?;
        }
    }
    Ok(())
}

/// Replaces a file and keeps the old one beside it, since disks that the VM had may be encrypted with the old TPM.
pub(super) fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    match read_file(file) {
        Ok(now) if now == content => return Ok(()),
        Ok(now) => {
            refuse_open(file)?;
            settle(&old(file), &now)?;
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(e),
    }
    settle(file, content)
}

/// Fails if a guest has the file open, on any host, since it would go on writing to the replaced file. QEMU locks
/// bytes of each file that it has open ("Disk image file locking" in its manual).
fn refuse_open(file: &Path) -> io::Result<()> {
    let open = File::options().read(true).write(true).open(file)?;
    match fcntl_lock(&open, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::ACCESS | Errno::AGAIN) => Err(io::Error::other("a guest has it open")),
        free => Ok(free?),
    }
}

/// Writes a file durably. After a crash it has either the old or the new content.
fn settle(file: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(folder) = file.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }
    let fresh = part(file);
    // It may be a link that swtpm has left. Any other problem shows in the next step.
    let _ = fs::remove_file(&fresh);
    let used = without_padding(content);
    ThisMachine.write(&fresh, used)?;
    if used.len() < content.len() {
        File::options()
            .write(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(&fresh)?
            .set_len(content.len() as u64)?;
    }
    rename_durably(&ThisMachine, &fresh, file)
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::super::firmware::erase;
    use super::*;

    /// Links that swtpm has left in its folder make the agent neither read nor write another file.
    #[test]
    fn links_of_a_tpm_are_not_followed() {
        let dir = tempfile::tempdir().expect("dir");
        let (key, file) = (dir.path().join("key"), dir.path().join(TPM_FILE));
        fs::write(&key, "secret").expect("write");
        std::os::unix::fs::symlink(&key, part(&file)).expect("a link");
        replace(&file, b"state").expect("replace");
        assert_eq!(
            [read_file(&file), fs::read(&key)].map(Result::ok),
            [Some("state".into()), Some("secret".into())]
        );
        fs::remove_file(&file).expect("remove");
        std::os::unix::fs::symlink(&key, &file).expect("a link");
        assert!(read_file(&file).is_err() && replace(&file, b"state").is_err());
    }

    /// A VM that gets the state of another has the same variables and TPM, wherever its spec keeps the variables.
    /// Reverted to a snapshot, it has them where its spec kept them then. The old state is kept until the VM is deleted.
    #[test]
    fn state_goes_from_vm_to_vm() {
        let dir = tempfile::tempdir().expect("dir");
        let vm = |host: &str| {
            let uid = "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid");
            RunDir::new(&dir.path().join(host), uid)
        };
        let (from, to) = (vm("a"), vm("b"));
        assert_eq!(read(&from, "").expect("read"), None);
        for (file, content) in places(&from, "").iter().zip(["variables", "seeds"]) {
            settle(file, content.as_bytes()).expect("write");
        }
        let state = read(&from, "").expect("read").expect("it has both");
        settle(&to.vars(), b"others").expect("write");
        let content = |file: &Path| fs::read_to_string(file).unwrap_or_default();
        for _ in 0..2 {
            write(&to, Some(""), &state).expect("write");
            let [vars, tpm] = places(&to, "");
            let found = [&vars, &tpm, &old(&vars), &old(&tpm)].map(|file| content(file));
            assert_eq!(found, ["variables", "seeds", "others", ""]);
        }
        let named = dir.path().join("web.vars");
        let its = named.to_str().expect("text");
        write(&to, Some(its), &state).expect("write");
        assert_eq!(content(&named), "variables");
        let then = read(&to, its).expect("read").expect("it has both");
        settle(&named, b"later ones").expect("write");
        write(&to, None, &then).expect("write");
        assert_eq!((content(&named), content(&old(&named))), ("variables".into(), "later ones".into()));
        erase(&to).expect("erase");
        assert!(!to.vars().exists() && !old(&to.vars()).exists() && !to.tpm().exists());

        let refused = write(&to, None, br#"{"version":3}"#).expect_err("nobody knows what it says");
        assert!(refused.to_string().contains("newer"), "{refused}");
    }

    /// If variables are on a share that does not answer, this is reported before the guest has to be stopped.
    #[tokio::test(start_paused = true)]
    async fn silent_variables_are_noticed() {
        let dir = tempfile::tempdir().expect("dir");
        let run = RunDir::new(dir.path(), "6ecd1b2e-0000-4000-8000-000000000001".parse().expect("uid"));
        let vars = dir.path().join("web.vars");
        mkfifoat(CWD, &vars, Mode::RUSR | Mode::WUSR).expect("a pipe");
        let named = vars.to_str().expect("text").to_owned();
        let firmware = SnapshotFirmware { file: dir.path().join("one.firmware"), vars: named };
        let refused = reach(&run, &firmware).await.expect_err("nobody writes to it");
        assert!(refused.to_string().contains("web.vars does not answer"), "{refused}");
        // Ends the thread that was left behind.
        fs::OpenOptions::new().write(true).open(&vars).expect("it is being opened");
    }
}
