//! Finds what is on the disks of an appliance, including the partitions that libguestfs leaves out.

use super::GuestfsError;
use super::output::{self, PHYSICAL_VOLUME};
use super::shell::Shell;

/// Lists every file system, and every other partition or disk without partitions, in the format of `list-filesystems`.
pub(super) async fn list(shell: &mut Shell) -> Result<Vec<u8>, GuestfsError> {
    let mut listed = shell.run("list-filesystems", &[]).await?;
    let (disks, partitions) =
        (shell.run("list-devices", &[]).await?, shell.run("list-partitions", &[]).await?);
    let (mut others, mut has_lvm) = (Vec::new(), false);
    for device in output::unlisted(&listed, &disks, &partitions) {
        let kind = unless_failed(shell.run("vfs-type", &[device.as_bytes()]).await)?;
        has_lvm |= kind == PHYSICAL_VOLUME.as_bytes();
        others.extend([b"\n", device.as_bytes(), b": ", &kind].concat());
    }
    if has_lvm && rename_equal_groups(shell).await? {
        listed = shell.run("list-filesystems", &[]).await?;
    }
    Ok([listed, others].concat())
}

/// LVM activates no volume group whose name another one has too. The new names go to the temporary overlay. Returns whether there were any.
async fn rename_equal_groups(shell: &mut Shell) -> Result<bool, GuestfsError> {
    let equal = output::equal_groups(&unless_failed(shell.run("vgs-full", &[]).await)?);
    for (name, uuid) in &equal {
        unless_failed(
            shell.run("vgrename", &[uuid.as_bytes(), format!("{name}_{uuid:.6}").as_bytes()]).await,
        )?;
    }
    if !equal.is_empty() {
        unless_failed(shell.run("vg-activate-all true", &[]).await)?;
    }
    Ok(!equal.is_empty())
}

/// The output of a command, or nothing if it fails: one unreadable entry must not hide the others.
pub(super) fn unless_failed(result: Result<Vec<u8>, GuestfsError>) -> Result<Vec<u8>, GuestfsError> {
    result.or_else(|error| if error.is_fatal() { Err(error) } else { Ok(Vec::new()) })
}
