//! Refuses the disks of a VM that still runs. What it writes later would be lost, and two VMs would have one MAC address.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use dunlin_model::Invalid;

use super::package::{Package, folder_of};

/// The byte of a file that QEMU locks while it may write to it.
const QEMU_WRITE_LOCK: libc::off_t = 101;
pub(super) const SHUT_DOWN: &str = "the disk of a VM that is shut down";

/// Refuses a file that QEMU has open for writing.
pub(super) fn refuse_locked(name: &str, path: &Path) -> Result<(), Invalid> {
    if is_locked(path).unwrap_or_default() {
        return Err(Invalid::new(name, "is in use: another process has locked it for writing", SHUT_DOWN));
    }
    Ok(())
}

fn is_locked(path: &Path) -> Option<bool> {
    let file = File::open(path).ok()?;
    let l_type = libc::F_WRLCK.try_into().ok()?;
    let mut lock = libc::flock { l_type, l_whence: 0, l_start: QEMU_WRITE_LOCK, l_len: 1, l_pid: 0 };
    // SAFETY: the descriptor is open, and `lock` is the structure that this command reads and writes.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    Some(result == 0 && libc::c_int::from(lock.l_type) != libc::F_UNLCK)
}

/// Refuses a disk if VMware's lock of it or of its VM is there, or the VM's swap file.
pub(super) fn refuse_vmware_locks(package: &Package, name: &str, disk: &str) -> Result<(), Invalid> {
    let vmx = package.descriptor_name[folder_of(&package.descriptor_name).len()..].to_lowercase();
    let Some(vm) = vmx.strip_suffix(".vmx") else { return Ok(()) };
    let locks = [&vmx, &disk[folder_of(disk).len()..].to_lowercase()].map(|file| format!("{file}.lck"));
    let is_sign = |file: &String| {
        let file = file.to_lowercase();
        // ESXi names it `web-1a2b3c4d.vswp`.
        let swap = file.strip_suffix(".vswp").map(|stem| stem.rsplit_once('-').map_or(stem, |(vm, _)| vm));
        locks.contains(&file) || swap == Some(vm)
    };
    package.names_beside().into_iter().find(is_sign).map_or(Ok(()), |sign| {
        let allowed = format!("{SHUT_DOWN}, and closed in VMware; if a crash has left {sign}, delete it");
        Err(Invalid::new(name, format!("is in use, or was when it was copied: {sign} exists"), allowed))
    })
}
