//! Uploads the disks of a backup while it comes through a pipe. That cannot be continued, so any failure deletes the volumes.

use std::cell::RefCell;

use dunlin_appliance::{DiskData, Plan};
use dunlin_drivers::import::{Piped, ReadPercent};
use dunlin_model::vm::DiskFormat;
use dunlin_model::volume::{Volume, VolumeUpload};
use dunlin_model::{Invalid, Level};

use super::storage::Storage;
use super::transfer::{self, Reported};
use super::volumes;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::verbs::Session;

/// Returns the volumes, and the disk with the UEFI variables.
pub(super) async fn upload(
    session: &Session,
    plan: &Plan,
    storage: &Storage,
    (name, backup): (&str, &Piped),
    progress: &mut Progress,
) -> Result<(Vec<Volume>, Option<Vec<u8>>), Failure> {
    session.fleet.refuse_newer(Level::STREAMED_UPLOADS).await?;
    let (mut created, percent, reported) =
        (Vec::new(), ReadPercent::default(), RefCell::new(Reported::default()));
    let sent = async {
        let (mut sinks, mut calls) = (Vec::new(), Vec::new());
        for disk in &plan.disks {
            let DiskData::Device(device) = &disk.data else {
                return Err(Invalid::new(name, "does not contain its disks", "a complete backup").into());
            };
            let (number, disk_bytes) = backup.device(device)?;
            let source = "a vzdump backup in a pipe".to_owned();
            let file =
                VolumeUpload { sha256: String::new(), size_bytes: 0, format: DiskFormat::Qcow2, source };
            let volume =
                volumes::create(session, (plan, disk), storage, (file, disk_bytes), &created).await?;
            created.push(volume.clone());
            let (responses, sink) = transfer::open(session, &volume, 0).await?;
            sinks.push((number, sink));
            calls.push(transfer::follow(responses, 0, &reported));
        }
        let backup = backup.clone();
        transfer::complete(
            transfer::on_thread(&percent, move |percent| backup.produce(sinks, percent)),
            calls,
        )
        .await
    };
    match transfer::showing(progress, || (percent.get(), format!("uploading {name}")), Box::pin(sent)).await {
        Ok(efi_disk) => Ok((created, efi_disk)),
        Err(failure) => {
            volumes::delete(session, &created).await;
            Err(failure)
        }
    }
}
