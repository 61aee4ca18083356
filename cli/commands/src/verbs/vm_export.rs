//! `vm export`: writes a VM to an OVA. The disks of a running VM are read from a snapshot, which is deleted afterwards.

mod archive;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use dunlin_appliance::ovf::{self, ExportedDisk};
use dunlin_client::idempotency_key;
use dunlin_drivers::disk_file::{HEADER_BYTES, disk_bytes_of};
use dunlin_drivers::import::to_streamed_vmdk;
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageFormat;
use dunlin_model::snapshot::SnapshotSpec;
use dunlin_model::vm::{Boot, Disk, DiskFormat, DiskSource, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Name, Object};
use dunlin_proto::v1;

use self::archive::Staging;
use super::snapshot_disk::{self, Ask};
use super::vm::{derived_name, fetch};
use super::{Session, snapshot, vm_clone, workflow};
use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::output::{self, progress::Progress};
use crate::wait;

/// Limit for the snapshot, s. It has no memory, and takes a moment.
const SNAPSHOT_WAIT_S: u64 = 300;

#[derive(Debug, Args)]
pub struct VmExportArgs {
    /// Name of the VM
    vm: String,
    /// The OVA to write [default: NAME.ova]
    file: Option<PathBuf>,
    /// Format of the disks in it
    #[arg(long, value_enum, ignore_case = true, default_value_t = ExportFormat::Vmdk)]
    format: ExportFormat,
    /// Freeze the guest's file systems through the guest agent for a moment, so that they are consistent in the copy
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
            format!("a guest of the driver {} cannot be an OVA", vm.spec.driver),
        )
        .into());
    }
    if matches!(vm.spec.boot, Boot::Kernel { .. }) {
        output::remark(
            "left out: the kernel that the VM boots from; elsewhere it needs a boot loader on its disk",
        );
    }
    let file = args.file.clone().unwrap_or_else(|| format!("{}.ova", vm.metadata.name).into());
    let (staging, mut taken) = (Staging::beside(&file)?, None);
    let disks = tokio::select! {
        disks = Box::pin(download(session, &vm, args, &staging, &mut taken)) => disks,
        () = workflow::interrupted() => Err(Failure::Local("interrupted; the VM was not exported".to_owned())),
    };
    if let Some(name) = taken {
        vm_clone::remove(session, Kind::Snapshot, &name).await;
    }
    let disks = disks?;
    let files: Vec<&str> = disks.iter().filter_map(|disk| Some(disk.file.as_ref()?.0.as_str())).collect();
    let bytes = staging.pack(&vm.metadata.name, &ovf::write(&vm, &disks), &files, &file)?;
    output::line(&format!(
        "vm {} exported to {}: {}",
        vm.metadata.name,
        file.display(),
        output::table::bytes(bytes)
    ))
}

/// `taken` gets the name of the snapshot before that is created, because it may exist even if no response arrives.
async fn download(
    session: &Session,
    vm: &Vm,
    args: &VmExportArgs,
    staging: &Staging,
    taken: &mut Option<Name>,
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
                let snapshot = match taken {
                    Some(name) => name.to_string(),
                    None => take_snapshot(session, vm, args.quiesce, taken).await?,
                };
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
    let unstarted = || {
        Fault::new(
            ErrorCode::WrongState,
            format!("disk {} has no data before the VM has started once", disk.name),
        )
    };
    match &disk.source {
        DiskSource::Volume(name) if vm.status.phase == VmPhase::Stopped => {
            match session.fleet.get(Kind::Volume, name.as_str()).await? {
                Object::Volume(volume) if volume.status.made => {
                    Ok(Origin::Volume(volume.metadata.uid.to_string()))
                }
                Object::Volume(volume) if volume.spec.image.is_none() && volume.spec.lun.is_none() => {
                    Ok(Origin::Empty(volume.spec.size_mib))
                }
                _ => Err(unstarted().into()),
            }
        }
        DiskSource::EmptyMib(mib) if vm.status.is_new() => Ok(Origin::Empty(*mib)),
        _ if vm.status.is_new() => Err(unstarted().into()),
        _ => Ok(Origin::Snapshot),
    }
}

async fn take_snapshot(
    session: &Session,
    vm: &Vm,
    quiesce: bool,
    taken: &mut Option<Name>,
) -> Result<String, Failure> {
    let name = taken.insert(derived_name(&format!("export-{}", vm.metadata.name), uuid::Uuid::new_v4())?);
    let description = "made to export the VM, and deleted afterwards".to_owned();
    let spec = SnapshotSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        memory: false,
        quiesce,
        description,
    };
    let created = session
        .fleet
        .create(snapshot::new_snapshot(name.clone(), Labels::new(), spec), &idempotency_key())
        .await;
    let created = created.map_err(|fault| Fault {
        message: format!("exporting takes a snapshot of the VM: {}", fault.message),
        ..fault
    })?;
    let wait = WaitArgs { wait: true, wait_s: SNAPSHOT_WAIT_S, since: None };
    wait::until(&session.fleet, wait, created, wait::snapshot_taken).await?;
    Ok(name.to_string())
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
