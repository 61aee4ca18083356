//! `vm export`: writes a VM to an OVA. The disks of a running VM are read from a snapshot, which is deleted afterwards.

mod archive;
mod source_snapshot;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use dunlin_appliance::ovf::{self, ExportedDisk};
use dunlin_drivers::disk_file::{HEADER_BYTES, disk_bytes_of};
use dunlin_drivers::import::to_streamed_vmdk;
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::{Disk, DiskFormat, DiskSource, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Invalid, Object};
use dunlin_proto::v1;

use self::archive::Staging;
use self::source_snapshot::SourceSnapshot;
use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;
use crate::verbs::Session;
use crate::verbs::shared::snapshot_disk::{self, Ask};
use crate::verbs::shared::vms::fetch;
use crate::verbs::shared::vms::volume_of;
use crate::verbs::shared::workflow;

#[derive(Debug, Args)]
pub struct VmExportArgs {
    /// Name of the VM
    vm: String,
    /// The OVA to write [default: NAME.ova]
    file: Option<PathBuf>,
    /// Disk format inside the OVA
    #[arg(long, value_enum, ignore_case = true, default_value_t = ExportFormat::Vmdk)]
    format: ExportFormat,
    /// Briefly freeze the guest's file systems through the guest agent so that they are consistent in the copy
    #[arg(long)]
    quiesce: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// For every hypervisor; needs qemu-img on this machine
    Vmdk,
    /// For oVirt, Proxmox VE and Dunlin
    Qcow2,
}

pub async fn run(session: &Session, args: &VmExportArgs) -> Result<(), Failure> {
    let vm = fetch(session, &args.vm).await?;
    if matches!(vm.spec.driver, DriverName::Lxc | DriverName::Uml) {
        return Err(Fault::new(
            ErrorCode::Unsupported,
            format!("a guest using the {} driver cannot be exported as an OVA", vm.spec.driver),
        )
        .into());
    }
    ovf::left_out(&vm.spec).iter().for_each(|remark| output::remark(&remark.to_string()));
    let file = args.file.clone().unwrap_or_else(|| format!("{}.ova", vm.metadata.name).into());
    if file.exists() {
        output::remark(&format!(
            "warning: {} exists and will be replaced when the export is complete",
            file.display()
        ));
    }
    let mut snapshot = SourceSnapshot::new(session, args.quiesce).await;
    let downloaded = tokio::select! {
        downloaded = Box::pin(download_anew(session, vm, args, &file, &mut snapshot)) => downloaded,
        () = workflow::interrupted() => Err(Failure::Local("interrupted; the VM was not exported".to_owned())),
    };
    snapshot.delete().await;
    let (vm, staging, disks) = downloaded?;
    let files: Vec<&str> = disks.iter().filter_map(|disk| Some(disk.file.as_ref()?.0.as_str())).collect();
    let bytes = staging.pack(&vm.metadata.name, &ovf::write(&vm, &disks), &files, &file)?;
    output::line(&format!(
        "vm {} exported to {}: {}",
        vm.metadata.name,
        file.display(),
        output::table::bytes(bytes)
    ))
}

/// Downloads the disks, and begins again if their snapshot is lost. Also returns the VM as it was then.
async fn download_anew(
    session: &Session,
    mut vm: Vm,
    args: &VmExportArgs,
    file: &Path,
    source: &mut SourceSnapshot<'_>,
) -> Result<(Vm, Staging, Vec<ExportedDisk>), Failure> {
    loop {
        let staging = Staging::beside(file)?;
        vm = source.await_backups(vm).await?;
        match download(session, &vm, args, &staging, source).await {
            Ok(disks) => return Ok((vm, staging, disks)),
            Err(failure) => vm = source.begin_again(&vm, failure).await?,
        }
    }
}

async fn download(
    session: &Session,
    vm: &Vm,
    args: &VmExportArgs,
    staging: &Staging,
    source: &mut SourceSnapshot<'_>,
) -> Result<Vec<ExportedDisk>, Failure> {
    let mut disks = Vec::new();
    for (disk, number) in vm.spec.disks.iter().zip(1..) {
        let request = match origin(session, vm, disk).await? {
            Origin::Empty(mib) => {
                disks.push(ExportedDisk { capacity_bytes: mib << 20, file: None });
                continue;
            }
            Origin::Volume(volume) => Ask::Volume(v1::DownloadVolumeRequest { volume, ..Default::default() }),
            Origin::Snapshot => {
                let snapshot = source.name(vm).await?.to_string();
                Ask::SnapshotDisk(v1::DownloadSnapshotDiskRequest {
                    snapshot,
                    disk: disk.name.to_string(),
                    ..Default::default()
                })
            }
        };
        let name = format!("{}-disk{number}", vm.metadata.name);
        let qcow2 = staging.path(&format!("{name}.qcow2"));
        snapshot_disk::receive(session, request, &qcow2, Progress::new(&format!("disk {}", disk.name)))
            .await?;
        disks.push(convert(staging, &name, args.format).await?);
    }
    Ok(disks)
}

/// Where the data of a disk are read from.
enum Origin {
    /// It has none yet, and this size in MiB.
    Empty(u64),
    /// The volume with this uid, to which no guest writes. It may be raw, and so keep no snapshots.
    Volume(String),
    Snapshot,
}

async fn origin(session: &Session, vm: &Vm, disk: &Disk) -> Result<Origin, Failure> {
    match &disk.source {
        DiskSource::Volume(_) if vm.status.phase == VmPhase::Stopped => {
            match volume_of(session, vm, disk).await? {
                Object::Volume(volume) if volume.status.made => {
                    Ok(Origin::Volume(volume.metadata.uid.to_string()))
                }
                Object::Volume(volume) if volume.spec.image.is_none() && volume.spec.lun.is_none() => {
                    Ok(Origin::Empty(volume.spec.size_mib))
                }
                _ => Ok(Origin::Snapshot),
            }
        }
        DiskSource::EmptyMib(mib)
            if vm.status.is_new() && !vm.status.disk_copies.contains_key(&disk.name) =>
        {
            Ok(Origin::Empty(*mib))
        }
        _ => Ok(Origin::Snapshot),
    }
}

/// Gives the downloaded `NAME.qcow2` the format that is wanted.
async fn convert(staging: &Staging, name: &str, format: ExportFormat) -> Result<ExportedDisk, Failure> {
    let qcow2 = staging.path(&format!("{name}.qcow2"));
    let capacity_bytes = capacity_bytes(&qcow2)?;
    let format = if format == ExportFormat::Vmdk { DiskFormat::Vmdk } else { DiskFormat::Qcow2 };
    let name = format!("{name}.{}", format.as_str());
    let path = staging.path(&name);
    if format == DiskFormat::Vmdk {
        Progress::new(&name).at(0, "converting");
        to_streamed_vmdk(&qcow2, &path).await?;
        std::fs::remove_file(&qcow2).map_err(Failure::io(format!("deleting {}", qcow2.display())))?;
    }
    let bytes = path.metadata().map_err(Failure::io(format!("reading {}", path.display())))?.len();
    Ok(ExportedDisk { capacity_bytes, file: Some((name, format, bytes)) })
}

fn capacity_bytes(qcow2: &Path) -> Result<u64, Failure> {
    let mut head = [0; HEADER_BYTES];
    let read = std::fs::File::open(qcow2).and_then(|mut file| file.read_exact(&mut head));
    read.map_err(Failure::io(format!("reading {}", qcow2.display())))?;
    Ok(disk_bytes_of(&head, ImageFormat::Qcow2)
        .ok_or_else(|| Invalid::new(qcow2.display().to_string(), "is not a qcow2 file", "a disk"))?)
}
