//! Uploads a file to a new volume, and downloads a volume to a file. Images for storage pools are uploaded in the same way.
//!
//! ```text
//!  file --import--> its hash and size --> the volume, which waits for it --> a host that has the pool, which makes the volume
//!                                                      ^-- interrupted: the host says how much it has --+
//! ```

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_client::idempotency_key;
use dunlin_drivers::disk_file::{HEADER_BYTES, disk_bytes_of};
use dunlin_drivers::import::LocalFile;
use dunlin_model::image::ImageSpec;
use dunlin_model::vm::device::DISK_MIB;
use dunlin_model::volume::{Volume, VolumeSpec, VolumeUpload};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Level, Name, Object};
use dunlin_proto::v1;

use super::size_mib;
use crate::args::{key_value, once, whole};
use crate::failure::Failure;
use crate::output;
use crate::output::progress::Progress;
use crate::verbs::shared::flags::word;
use crate::verbs::shared::objects::{self, create, new_volume};
use crate::verbs::shared::snapshot_disk::{Ask, to_file};
use crate::verbs::shared::upload::send;
use crate::verbs::{Session, image};

#[derive(Debug, Args)]
pub struct VolumeUploadArgs {
    name: Name,
    /// File, or http:// or https:// URL; may be compressed, an OVA, or any other format that qemu-img can convert. Run an
    /// interrupted upload again to resume it
    source: String,
    /// Storage pool for the volume
    #[arg(long)]
    pool: Name,
    /// Host for the volume, in the local pool
    #[arg(long)]
    host: Option<Name>,
    /// Size, e.g. 20G; a plain number means MiB [default: the size of the source disk]
    #[arg(long, value_parser = size_mib)]
    size: Option<u64>,
    /// Format of the volume's file: qcow2 or raw; only VMs with qcow2 disks can have snapshots
    #[arg(long, default_value = "qcow2")]
    format: String,
    /// Sector size presented to guests, in bytes; use 4096 if the source disk had 4K sectors [default: 512]
    #[arg(long, value_name = "BYTES", value_parser = whole::<u32>("512 or 4096"))]
    sector: Option<u32>,
    /// Project for the volume; only VMs in the same project can use it
    #[arg(long, default_value = "default")]
    project: Name,
    /// Description
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Label to set on the volume
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct VolumeDownloadArgs {
    /// Name of the volume, or POOL/NAME if the name is ambiguous
    name: String,
    /// File to write, or - for standard output; run an interrupted download again to resume it
    file: PathBuf,
}

pub async fn download(session: &Session, args: &VolumeDownloadArgs) -> Result<(), Failure> {
    let request = v1::DownloadVolumeRequest { volume: args.name.clone(), ..Default::default() };
    let progress = Progress::new(&format!("volume {}", args.name));
    to_file(session, Ask::Volume(request), &args.file, progress).await
}

pub async fn upload(session: &Session, args: &VolumeUploadArgs) -> Result<(), Failure> {
    let name = &args.name;
    let labels = once("--label", &args.labels)?;
    rehearse(session, args).await?;
    let mut progress = Progress::new(&format!("volume {name}"));
    let found = image::find(&args.source, Path::new(&args.source), None, &mut progress).await?;
    let disk_mib = disk_mib(&found.given, &found.spec)?;
    let (volume, is_new) = begin(session, (labels, spec(args, found.spec, disk_mib)?), args).await?;
    let uid = volume.metadata.uid.to_string();
    if let Some(upload) = volume.spec.upload.filter(|_| volume.status.uploading) {
        let mut received_bytes = 0;
        let file = (&found.given, upload.size_bytes);
        let asked = v1::UploadVolumeRequest { volume: uid.clone(), ..Default::default() };
        let sent = send(session, &asked, file, &mut progress, &mut received_bytes).await;
        if sent.is_err() && is_new && received_bytes == 0 {
            // The upload cannot be continued. The uid is used because the volume may be gone, and another one may have its name.
            let _ = objects::delete(session, Kind::Volume, &uid, false).await;
        }
        sent?;
    }
    drop(progress);
    output::done(session.format, "uploaded", &session.fleet.get(Kind::Volume, &uid).await?)
}

/// The volume in the given storage pool. Another pool may have a volume of the same name.
async fn stored(session: &Session, args: &VolumeUploadArgs) -> Result<Object, Fault> {
    let path = format!("{}/{}", args.pool, args.name);
    objects::in_pool(session.fleet.get_in(&args.project, Kind::Volume, &path).await, &path)
}

/// Finds problems that do not depend on the file, such as a missing pool, before a large file is fetched and read.
async fn rehearse(session: &Session, args: &VolumeUploadArgs) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::VOLUMES).await?;
    match stored(session, args).await {
        Err(fault) if fault.code == ErrorCode::NotFound => {}
        Ok(Object::Volume(known)) if known.spec.upload.is_none() => return Err(taken(&args.name)),
        // The volume may be waiting for this file.
        known => return Ok(known.map(drop)?),
    }
    let volume = new_volume(args.name.clone(), Labels::new(), settings(args)?);
    let request = v1::CreateRequest {
        idempotency_key: idempotency_key(),
        object: Some(Object::from(volume).into()),
        dry_run: true,
    };
    session.fleet.object(async |mut client| client.create(request.clone()).await).await?;
    Ok(())
}

fn taken(name: &Name) -> Failure {
    let message =
        format!("a volume called {name} exists, and was not created from this file with these options");
    Fault::new(ErrorCode::AlreadyExists, message).into()
}

/// The size of the disk in a file, as stated in its header.
fn disk_mib(given: &LocalFile, file: &ImageSpec) -> Result<u64, Failure> {
    let mut head = Vec::new();
    let read = std::fs::File::open(&given.path).and_then(|opened| {
        let head_bytes = HEADER_BYTES as u64;
        opened.take(head_bytes).read_to_end(&mut head)
    });
    read.map_err(Failure::io(format!("reading {}", file.source)))?;
    Ok(disk_bytes_of(&head, file.format).unwrap_or(file.size_bytes).div_ceil(1 << 20))
}

/// The volume without its file.
fn settings(args: &VolumeUploadArgs) -> Result<VolumeSpec, Invalid> {
    Ok(VolumeSpec {
        project: args.project.clone(),
        description: args.description.clone(),
        pool: args.pool.clone(),
        host: args.host.clone(),
        size_mib: args.size.unwrap_or(*DISK_MIB.start()),
        format: word("--format", Some(&args.format), "qcow2 or raw")?.unwrap_or_default(),
        image: None,
        lun: None,
        upload: None,
        linked: false,
        sector_bytes: args.sector,
        shareable: false,
    })
}

/// The volume that will contain the file.
fn spec(args: &VolumeUploadArgs, file: ImageSpec, disk_mib: u64) -> Result<VolumeSpec, Invalid> {
    if let Some(size_mib) = args.size.filter(|size_mib| *size_mib < disk_mib) {
        let problem =
            format!("{size_mib} MiB is less than the {disk_mib} MiB of the disk in {}", file.source);
        return Err(Invalid::new("--size", problem, format!("at least {disk_mib}, or omit it")));
    }
    let ImageSpec { format: said, sha256, size_bytes, source, .. } = file;
    let upload = Some(VolumeUpload { sha256, size_bytes, format: said.into(), source });
    let spec = VolumeSpec { size_mib: args.size.unwrap_or(disk_mib), upload, ..settings(args)? };
    spec.validate()?;
    Ok(spec)
}

/// Creates the volume, or finds the one that an earlier command created for the same file. Also returns whether it is new.
async fn begin(
    session: &Session,
    (labels, spec): (Labels, VolumeSpec),
    args: &VolumeUploadArgs,
) -> Result<(Volume, bool), Failure> {
    let (known, is_new) = match stored(session, args).await {
        Err(fault) if fault.code == ErrorCode::NotFound => {
            (create(session, new_volume(args.name.clone(), labels, spec.clone())).await?, true)
        }
        known => (known?, false),
    };
    match known {
        Object::Volume(known) if is_new || is_for(&known.spec, &spec) => Ok((known, is_new)),
        _ => Err(taken(&args.name)),
    }
}

/// Was the volume created for the same file, from any source, and with the same settings? It may have grown since.
fn is_for(known: &VolumeSpec, asked: &VolumeSpec) -> bool {
    let file = |spec: &VolumeSpec| spec.upload.as_ref().map(|upload| upload.sha256.clone());
    let kept = |spec: &VolumeSpec| (spec.pool.clone(), spec.host.clone(), spec.format);
    let is_same = file(known) == file(asked) && kept(known) == kept(asked);
    is_same
        && (known.project == asked.project || dunlin_model::project::is_default(&asked.project))
        && known.sectors() == asked.sectors()
        && known.size_mib >= asked.size_mib
}

#[cfg(test)]
mod tests {
    use dunlin_model::image::ImageFormat;
    use dunlin_model::vm::DiskFormat;

    use super::*;

    fn args(size: Option<u64>) -> VolumeUploadArgs {
        VolumeUploadArgs {
            name: "data".parse().unwrap(),
            source: "disk.img".to_owned(),
            pool: "share".parse().unwrap(),
            host: None,
            size,
            format: "qcow2".to_owned(),
            sector: None,
            project: "default".parse().unwrap(),
            description: String::new(),
            labels: Vec::new(),
        }
    }

    /// A volume has the size of the disk, or the larger one that was requested.
    #[test]
    fn the_size_of_a_volume() {
        let check = |size: Option<u64>, expected: Result<u64, &str>| {
            let (sha256, source) = ("0f".repeat(32), "disk.img".to_owned());
            let file = ImageSpec {
                cloned_from: None,
                project: None,
                pool: None,
                format: ImageFormat::Raw,
                sha256,
                size_bytes: 8 << 20,
                source,
                arch: None,
            };
            let made = spec(&args(size), file, 8).map(|spec| spec.size_mib).map_err(|e| e.allowed);
            assert_eq!(made.as_ref().copied().map_err(String::as_str), expected);
        };
        check(None, Ok(8));
        check(Some(9), Ok(9));
        check(Some(7), Err("at least 8, or omit it"));
    }

    /// An upload continues only with the same settings. Otherwise the volume would not be where the user expects it.
    #[test]
    fn an_upload_goes_on() {
        let made_from = |digit: &str| {
            let (sha256, source) = (digit.repeat(64), "disk.img".to_owned());
            let upload = VolumeUpload { sha256, size_bytes: 8 << 20, format: DiskFormat::Raw, source };
            VolumeSpec { size_mib: 8, upload: Some(upload), ..settings(&args(None)).unwrap() }
        };
        let begun = made_from("0");
        let check = |change: fn(&mut VolumeSpec), expected: bool| {
            let mut asked = begun.clone();
            change(&mut asked);
            assert_eq!(is_for(&begun, &asked), expected, "{asked:?}");
        };
        check(|_| {}, true);
        check(|asked| asked.description = "again".to_owned(), true);
        check(|asked| asked.pool = "fast".parse().unwrap(), false);
        check(|asked| asked.format = DiskFormat::Raw, false);
        check(|asked| asked.size_mib = 9, false);
        check(|asked| asked.sector_bytes = Some(4_096), false);
        assert!(!is_for(&begun, &made_from("1")));
    }
}
