//! Copies a disk of a [copy-before-write](super::copy_before_write) snapshot to a new file. `qemu-img` reads it from the guest's process,
//! over an NBD connection that it gets as its standard input.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;

use dunlin_model::VmId;
use tokio::process::Command;

use super::Qemu;
use super::disk_copy::{convert_from, required_bytes};
use super::snapshot_files::run_with;
use crate::DriverError;
use crate::error::DriverErrorKind::NotFound;
use crate::hypervisor::{DriverResult, OnPercent, SnapshotDisk};

/// The disk as a value for `--image-opts`.
const SOURCE: &str = "driver=nbd,server.type=fd,server.str=0";

impl Qemu {
    /// The size of a copy, bytes. What a linked disk has from its image does not count, since QEMU reports it as unallocated.
    pub(super) async fn measure_served(&self, vm: VmId, disk: &SnapshotDisk) -> DriverResult<u64> {
        const VERB: &str = "measure_snapshot_disk";
        let mut command = Command::new("qemu-img");
        command.args(["measure", "--output=json", "-O", "qcow2", "--image-opts", SOURCE]);
        let told = run_with(VERB, command, self.input(vm, disk).await?, &disk.path).await;
        required_bytes(VERB, &told.map_err(lost)?)
    }

    pub(super) async fn copy_served(
        &self,
        vm: VmId,
        disk: &SnapshotDisk,
        file: &Path,
        packed: bool,
        tell: &OnPercent,
    ) -> DriverResult<()> {
        let mut command = Command::new("qemu-img");
        command.args(["convert", "-p", "-O", "qcow2"]).args(packed.then_some("-c"));
        command.args(["--image-opts", SOURCE]).arg(file);
        let input = self.input(vm, disk).await?;
        convert_from("copy_snapshot_disk", command, input, tell).await.map_err(lost)
    }

    async fn input(&self, vm: VmId, disk: &SnapshotDisk) -> DriverResult<Stdio> {
        Ok(OwnedFd::from(self.connect_to_snapshot(vm, disk).await.map_err(lost)?).into())
    }
}

/// Any failure counts as the loss of the snapshot: to its reader that is an I/O error like any other.
fn lost(mut error: DriverError) -> DriverError {
    error.message.insert_str(0, "the snapshot cannot be read any more: ");
    DriverError { kind: NotFound, ..error }
}
